//! Limits on frame sizes, queues, connections and handshake time.

use ratequeue_test_clock::{bound, simulate};

use super::super::hello::{Message, RefusalCode};
use super::raw::{Raw, hello_from, requests};
use super::*;
use crate::caps;

fn not_sent_reason(result: Result<Bytes, CallError>) -> NotSent {
    match result {
        Err(CallError::NotSent(reason)) => reason,
        other => panic!("expected not sent, got {other:?}"),
    }
}

#[tokio::test]
async fn an_oversized_request_is_rejected_before_it_is_sent() {
    let (node1, node2) = start_pair(echo()).await;
    // The largest payload: a frame minus its 29-byte header, the length byte of the group name, and
    // the name itself.
    let max = Channel::Control.caps().frame_bytes_max - 29 - 1 - GROUP.len();
    let request = Bytes::from(vec![0; max + 1]);
    let response = within_deadline(node1.call(2, Channel::Control, GROUP, request, DEADLINE)).await;
    assert_eq!(not_sent_reason(response), NotSent::TooLarge { bytes: max + 1, max });
    assert_eq!(node2.connections(), 0);
}

#[tokio::test]
async fn an_oversized_response_becomes_a_rejection() {
    let (node1, _node2) =
        start_pair(service(|_| async { Ok(Bytes::from(vec![0; 300 * 1024])) }.boxed())).await;
    let Err(CallError::Refused { reason }) = call(&node1, Channel::Forward, "x").await else {
        panic!("expected a rejection")
    };
    // The response is 300 KiB. The limit is a frame of 256 KiB minus its 29-byte header.
    assert_eq!(reason, "the response has 307200 bytes, 262115 are allowed");
    assert_eq!(channel_state(&node1, Channel::Forward), ChannelState::Connected);
}

#[tokio::test]
async fn names_of_groups_are_bounded() {
    let (node1, _node2) = start_pair(echo()).await;
    for name in [String::new(), "x".repeat(caps::GROUP_NAME_BYTES_MAX + 1)] {
        assert_eq!(
            not_sent_reason(
                within_deadline(node1.call(2, Channel::Log, &name, "x".into(), DEADLINE)).await
            ),
            NotSent::GroupName
        );
    }
    let name = "x".repeat(caps::GROUP_NAME_BYTES_MAX);
    assert!(
        within_deadline(node1.call(2, Channel::Log, &name, "x".into(), DEADLINE)).await.is_ok()
    );
}

#[tokio::test]
async fn a_request_is_not_sent_if_the_queue_is_full() {
    let (silent, mut arrivals, _cancellations) = silent();
    let (node1, _node2) = start_pair(silent).await;
    for channel in Channel::ALL {
        let max = channel.caps().calls_max;
        let open: Vec<_> =
            (0..max).map(|_| node1.call(2, channel, GROUP, "x".into(), DEADLINE)).collect();
        assert_eq!(not_sent_reason(call(&node1, channel, "one more").await), NotSent::QueueFull);
        within_deadline(arrivals.recv()).await.unwrap();
        drop(open);
        let mut again = node1.call(2, channel, GROUP, "again".into(), DEADLINE).boxed();
        assert!((&mut again).now_or_never().is_none(), "the queue must accept requests again");
        while within_deadline(arrivals.recv()).await.unwrap() != "again" {}
    }
}

#[tokio::test]
async fn bytes_in_flight_are_bounded() {
    let (silent, mut arrivals, _cancellations) = silent();
    let (node1, _node2) = start_pair(silent).await;
    // The bulk channel allows 8 MiB of open requests, and the peer handles four at a time.
    let large = Bytes::from(vec![0; 1024 * 1024]);
    let open: Vec<_> =
        (0..8).map(|_| node1.call(2, Channel::Bulk, GROUP, large.clone(), DEADLINE)).collect();

    for _ in 0..4 {
        within_deadline(arrivals.recv()).await.unwrap();
    }

    assert_eq!(not_sent_reason(call(&node1, Channel::Bulk, "x").await), NotSent::QueueFull);
    // Cancelling the requests frees the whole 8 MiB again.
    drop(open);
    let _again: Vec<_> =
        (0..8).map(|_| node1.call(2, Channel::Bulk, GROUP, large.clone(), DEADLINE)).collect();

    for _ in 0..4 {
        within_deadline(arrivals.recv()).await.unwrap();
    }

    assert_eq!(not_sent_reason(call(&node1, Channel::Bulk, "x").await), NotSent::QueueFull);
}

#[tokio::test]
async fn responses_to_a_peer_that_does_not_read_are_bounded() {
    simulate!();
    let handled = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let count = Arc::clone(&handled);
    let large = Bytes::from(vec![0; 256 * 1024 - 100]);

    let node2 = start(
        2,
        service(move |_| {
            count.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
            let large = large.clone();
            async move { Ok(large) }.boxed()
        }),
    )
    .await;

    let mut raw = Raw::established(&node2, 1, Channel::Forward).await;
    raw.send(&requests(raw.session, &["x"; 8_000])).await;
    // The server buffers up to 16 MiB of unwritten responses, which is about 64 of this size.
    wait_until("over 60 requests are handled", || {
        handled.load(std::sync::atomic::Ordering::SeqCst) > 60
    })
    .await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let produced = handled.load(std::sync::atomic::Ordering::SeqCst);

    // The server starts no more handlers once that buffer and the socket buffers are full. It may
    // already have started up to 4,096, the concurrency of this channel, but not all 8,000.
    assert!(produced < 4_500, "the server produced {produced} responses");
}

#[tokio::test]
async fn connections_are_bounded_in_number() {
    let node2 = start(2, echo()).await;
    let mut open = Vec::new();
    let nodes = u64::try_from(caps::CONNECTIONS_MAX / Channel::ALL.len()).unwrap();

    for node in 100..100 + nodes {
        for channel in Channel::ALL {
            open.push(Raw::established(&node2, node, channel).await);
        }
    }

    wait_until("all connections are admitted", || node2.connections() == caps::CONNECTIONS_MAX)
        .await;
    let Message::Refusal(refusal) =
        Raw::open(&node2).await.exchange(hello_from(1, 2, Channel::Control)).await
    else {
        panic!("expected a rejection")
    };

    assert_eq!(refusal.code, RefusalCode::Busy);
    // Closing connections makes space for new ones.
    open.truncate(1);
    wait_until("the dropped connections are closed", || node2.connections() == 1).await;
    Raw::established(&node2, 1, Channel::Control).await;
}

#[tokio::test]
async fn a_node_has_one_connection_per_channel() {
    let node2 = start(2, echo()).await;
    let mut old = Raw::established(&node2, 1, Channel::Log).await;
    let mut new = Raw::established(&node2, 1, Channel::Log).await;
    old.closed().await;
    wait_until("one connection remains", || node2.connections() == 1).await;
    new.send(&requests(new.session, &["x"])).await;
    assert!(new.read_frame().await.ends_with(b"x"));
}

#[tokio::test]
async fn a_connection_without_a_handshake_is_evicted_or_times_out() {
    simulate!();
    let (node1, node2) = start_pair(echo()).await;
    let mut idle_connections = Vec::new();
    let started = Instant::now();
    for _ in 0..caps::PENDING_HANDSHAKES_MAX + 10 {
        idle_connections.push(Raw::open(&node2).await);
    }

    // The oldest pending handshakes are evicted to admit a legitimate peer.
    assert!(call(&node1, Channel::Control, "x").await.is_ok());
    for raw in &mut idle_connections[..10] {
        raw.closed().await;
    }

    assert!(
        started.elapsed() < bound(caps::HANDSHAKE_TIME_MAX / 2),
        "the oldest connections must be evicted before they time out"
    );

    // The remaining ones time out.
    for raw in &mut idle_connections {
        raw.closed().await;
    }

    assert!(started.elapsed() < bound(caps::HANDSHAKE_TIME_MAX + Duration::from_secs(1)));
    assert_eq!(node2.connections(), 1);
}

#[tokio::test]
async fn a_trickled_handshake_times_out() {
    simulate!();
    let node2 = start(2, echo()).await;
    let hello = super::super::hello::encode(&Message::Hello(hello_from(1, 2, Channel::Log)));
    let mut raw = Raw::open(&node2).await;
    let started = Instant::now();
    // Send one byte every 100 ms, until the server closes the connection.
    for byte in hello.iter().cycle() {
        let slow = timeout(Duration::from_millis(100), raw.closed()).await;
        if slow.is_ok()
            || tokio::io::AsyncWriteExt::write_all(&mut raw.stream, &[*byte]).await.is_err()
        {
            break;
        }
        assert!(started.elapsed() < bound(caps::HANDSHAKE_TIME_MAX + Duration::from_secs(1)));
    }
    assert_eq!(node2.connections(), 0);
}
