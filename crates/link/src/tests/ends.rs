//! The outcome of requests when a peer restarts, fails or moves, and at shutdown.

use futures::future::join_all;
use ratequeue_test_clock::{bound, simulate};

use super::raw::{Raw, listener};
use super::*;
use crate::Lost;

/// Asserts that a request was lost, so that its outcome is unknown, and returns the reason.
fn lost_reason(result: Result<Bytes, CallError>) -> Lost {
    match result {
        Err(CallError::Lost(reason)) => reason,
        other => panic!("expected lost, got {other:?}"),
    }
}

#[tokio::test]
async fn requests_resume_after_the_peer_restarts_or_is_replaced() {
    let (node1, node2) = start_pair(echo()).await;
    assert!(call(&node1, Channel::Log, "x").await.is_ok());
    let listen = node2.address();
    node2.shutdown().await;
    // The same node restarts, and is then replaced by a new incarnation with another data
    // directory.
    for incarnation in [1, 2] {
        let listen = ListenAddress::At(listen);
        let restarted =
            Link::start(LinkOptions { incarnation, listen, ..options(2) }, echo()).await.unwrap();
        call_until_ok(&node1, Channel::Log).await;
        assert_eq!(node1.peers()[0].met.unwrap().incarnation, incarnation);
        restarted.shutdown().await;
    }
}

#[tokio::test]
async fn requests_to_a_dead_peer_fail_fast_with_a_known_outcome() {
    simulate!();
    let (node1, node2) = start_pair(echo()).await;
    assert!(call(&node1, Channel::Forward, "x").await.is_ok());
    node2.shutdown().await;
    wait_until("the disconnect is detected", || {
        channel_state(&node1, Channel::Forward) != ChannelState::Connected
    })
    .await;
    let started = Instant::now();
    // `is_certain` means that the request certainly had no effect on the peer.
    let results = join_all((0..100).map(|_| call(&node1, Channel::Forward, "y"))).await;
    assert!(
        results.iter().all(|result| result.as_ref().is_err_and(CallError::is_certain)),
        "{results:?}"
    );
    assert!(
        started.elapsed() < bound(Duration::from_millis(500)),
        "requests to a dead peer must fail fast"
    );
}

#[tokio::test]
async fn the_outcome_is_unknown_once_the_peer_has_the_request() {
    let (silent, mut arrivals, mut cancellations) = silent();
    let (node1, node2) = start_pair(silent).await;
    let pending = tokio::spawn(node1.call(2, Channel::Forward, GROUP, "x".into(), DEADLINE));
    within_deadline(arrivals.recv()).await.unwrap();
    node2.shutdown().await;
    within_deadline(cancellations.recv()).await.unwrap();
    assert!(matches!(lost_reason(within_deadline(pending).await.unwrap()), Lost::Broken(_)));
}

#[tokio::test]
async fn a_request_that_times_out_before_connecting_is_not_sent() {
    let (node1, listener) = (start(1, echo()).await, listener().await);
    node1.set_peer(2, listener.local_addr().unwrap().to_string());
    // The listener never responds to the handshake.
    let request = node1.call(2, Channel::Log, GROUP, "x".into(), Duration::from_millis(50));
    assert_eq!(within_deadline(request).await, Err(CallError::NotSent(NotSent::TimedOut)));
}

#[tokio::test]
async fn a_request_is_not_sent_if_the_handshake_fails() {
    let (node1, listener) = (start(1, echo()).await, listener().await);
    node1.set_peer(2, listener.local_addr().unwrap().to_string());
    let pending = tokio::spawn(node1.call(2, Channel::Log, GROUP, "x".into(), DEADLINE));
    drop(within_deadline(listener.accept()).await.unwrap());
    let result = within_deadline(pending).await.unwrap();
    assert!(matches!(result, Err(CallError::NotSent(NotSent::Down(_)))), "{result:?}");
}

#[tokio::test]
async fn an_unknown_peer_is_not_called() {
    let (node1, _node2) = start_pair(echo()).await;
    let unknown = node1.call(3, Channel::Log, GROUP, "x".into(), DEADLINE);
    assert_eq!(within_deadline(unknown).await, Err(CallError::NotSent(NotSent::NoPeer)));
}

#[tokio::test]
async fn requests_to_a_moved_peer_fail() {
    let (silent, mut arrivals, mut cancellations) = silent();
    let (node1, _node2) = start_pair(silent).await;
    let moved_node2 = start(2, echo()).await;

    let pending = tokio::spawn(node1.call(2, Channel::Forward, GROUP, "x".into(), DEADLINE));
    within_deadline(arrivals.recv()).await.unwrap();
    node1.set_peer(2, moved_node2.address().to_string());
    assert_eq!(call(&node1, Channel::Forward, "moved").await.unwrap(), "moved");
    assert_eq!(lost_reason(within_deadline(pending).await.unwrap()), Lost::Removed);
    within_deadline(cancellations.recv()).await.unwrap();
}

#[tokio::test]
async fn setting_the_same_peer_again_changes_nothing() {
    let (silent, mut arrivals, _cancellations) = silent();
    let (node1, node2) = start_pair(silent).await;
    let mut pending = node1.call(2, Channel::Forward, GROUP, "x".into(), DEADLINE).boxed();
    within_deadline(arrivals.recv()).await.unwrap();
    node1.set_peer(2, node2.address().to_string());
    assert!((&mut pending).now_or_never().is_none());
    assert_eq!(channel_state(&node1, Channel::Forward), ChannelState::Connected);
}

#[tokio::test]
async fn a_shutdown_ends_every_task_and_call() {
    let (silent, mut arrivals, mut cancellations) = silent();
    let (node1, node2) = start_pair(silent).await;
    node2.set_peer(1, node1.address().to_string());
    let channels = Channel::ALL
        .map(|channel| tokio::spawn(node1.call(2, channel, GROUP, "x".into(), DEADLINE)));
    for _ in &channels {
        within_deadline(arrivals.recv()).await.unwrap();
    }

    assert!(
        within_deadline(node2.call(1, Channel::Log, GROUP, "x".into(), DEADLINE)).await.is_ok()
    );
    let _idle_connection = Raw::open(&node1).await;
    // One task per channel (five), one for the listener, and one for the pending handshake.
    wait_until("seven tasks are running", || node1.tasks() == 7).await;
    within_deadline(node1.shutdown()).await;
    assert_eq!((node1.tasks(), node1.connections()), (0, 0));

    for pending in channels {
        assert_eq!(lost_reason(within_deadline(pending).await.unwrap()), Lost::Shutdown);
        within_deadline(cancellations.recv()).await.unwrap();
    }

    assert_eq!(call(&node1, Channel::Log, "x").await, Err(CallError::NotSent(NotSent::Shutdown)));
    node1.set_peer(2, node2.address().to_string());
    assert_eq!(call(&node1, Channel::Log, "x").await, Err(CallError::NotSent(NotSent::Shutdown)));
    assert!(tokio::net::TcpStream::connect(node1.address()).await.is_err());
    wait_until("the peer detects the disconnect", || node2.connections() == 0).await;
    within_deadline(node2.shutdown()).await;
    assert_eq!(node2.tasks(), 0);
}

#[tokio::test]
async fn dropping_the_last_handle_ends_the_link() {
    simulate!();
    let (node1, node2) = start_pair(echo()).await;
    let clone = node1.clone();
    assert!(call(&node1, Channel::Log, "x").await.is_ok());
    drop(node1);
    assert!(call(&clone, Channel::Log, "x").await.is_ok());
    let address = clone.address();
    drop(clone);
    wait_until("the peer detects the disconnect", || node2.connections() == 0).await;
    let started = Instant::now();
    // The listener must close too.
    while tokio::net::TcpStream::connect(address).await.is_ok() {
        assert!(started.elapsed() < DEADLINE);
    }
}

#[tokio::test]
async fn a_link_connects_to_a_peer_that_starts_after_many_failed_requests() {
    let node1 = start(1, echo()).await;
    let closed_listener = listener().await;
    let listen = closed_listener.local_addr().unwrap();
    drop(closed_listener);
    node1.set_peer(2, listen.to_string());
    for _ in 0..50 {
        down_reason(&node1, Channel::Control).await;
    }
    wait_until("the channel is down", || {
        channel_state(&node1, Channel::Control) == ChannelState::Down
    })
    .await;
    let listen = ListenAddress::At(listen);
    let _node2 = Link::start(LinkOptions { listen, ..options(2) }, echo()).await.unwrap();
    call_until_ok(&node1, Channel::Control).await;
}
