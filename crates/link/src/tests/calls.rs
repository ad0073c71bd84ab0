//! Requests and responses between two links: ordering, concurrency, cancellation and size.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::*;

#[tokio::test]
async fn each_channel_carries_requests_in_both_directions() {
    let (node1, node2) = start_pair(echo()).await;
    node2.set_peer(1, node1.address().to_string());
    for channel in Channel::ALL {
        assert_eq!(call(&node1, channel, "hello").await.unwrap(), "hello");
        assert_eq!(
            within_deadline(node2.call(1, channel, GROUP, "back".into(), DEADLINE)).await.unwrap(),
            "back"
        );
        assert_eq!(call(&node1, channel, "").await.unwrap(), "");
    }

    let channels = Channel::ALL.len();
    assert_eq!((node1.connections(), node2.connections()), (channels, channels));
    let status = node1.peers();
    // `met` describes the peer as of its last handshake. `options` sets feature level 3.
    assert_eq!(status[0].met.unwrap().feature_level, 3);
    assert!(
        status[0]
            .channels
            .iter()
            .all(|channel| channel.state == ChannelState::Connected && channel.rtt.is_some())
    );
}

#[tokio::test]
async fn the_service_receives_the_sender_and_the_group() {
    let (node1, _node2) = start_pair(service(|received| {
        let text = format!(
            "{} {} {} {}",
            received.from,
            received.channel,
            received.group,
            received.request.len()
        );
        async move { Ok(text.into()) }.boxed()
    }))
    .await;
    assert_eq!(call(&node1, Channel::Bulk, "abc").await.unwrap(), "1 bulk eu-west-1 3");
}

#[tokio::test]
async fn a_rejection_carries_its_reason() {
    let (node1, _node2) =
        start_pair(service(|_| async { Err(CallRefused("not the leader".to_owned())) }.boxed()))
            .await;
    let rejection = CallError::Refused { reason: "not the leader".to_owned() };
    assert_eq!(call(&node1, Channel::Forward, "x").await.unwrap_err(), rejection);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_pipelined_calls_keep_their_order() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let (node1, _node2) = start_pair(service(move |received| {
        log.lock().push(u32::from_le_bytes(received.request.as_ref().try_into().unwrap()));
        async move { Ok(received.request) }.boxed()
    }))
    .await;

    let mut in_flight = VecDeque::new();
    for number in 0_u32..10_000 {
        if in_flight.len() == 1_000 {
            let (number, call): (u32, BoxFuture<'_, _>) = in_flight.pop_front().unwrap();
            let response: Result<Bytes, CallError> = within_deadline(call).await;
            assert_eq!(response.unwrap(), number.to_le_bytes().as_slice());
        }
        let request = Bytes::copy_from_slice(&number.to_le_bytes());
        in_flight
            .push_back((number, node1.call(2, Channel::Log, GROUP, request, DEADLINE).boxed()));
    }

    for (number, call) in in_flight {
        assert_eq!(within_deadline(call).await.unwrap(), number.to_le_bytes().as_slice());
    }

    assert_eq!(*seen.lock(), (0..10_000).collect::<Vec<u32>>());
}

#[tokio::test]
async fn requests_are_sent_in_creation_order_not_in_poll_order() {
    let (silent, mut arrivals, _cancellations) = silent();
    let (node1, _node2) = start_pair(silent).await;
    let names = ["a", "b", "c", "d"];
    let calls: Vec<_> = names
        .map(|name| node1.call(2, Channel::Log, GROUP, name.into(), DEADLINE))
        .into_iter()
        .collect();
    let polled = tokio::spawn(join_all(calls.into_iter().rev()));
    for name in names {
        assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), name);
    }
    polled.abort();
}

#[tokio::test]
async fn responses_may_arrive_out_of_order() {
    let (node1, _node2) = start_pair(service(|received| {
        async move {
            if received.request == "slow" {
                std::future::pending::<()>().await;
            }
            Ok(received.request)
        }
        .boxed()
    }))
    .await;
    let slow = node1.call(2, Channel::Log, GROUP, "slow".into(), DEADLINE);
    assert_eq!(call(&node1, Channel::Log, "fast").await.unwrap(), "fast");
    assert!(slow.now_or_never().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_handlers_are_bounded_per_channel() {
    for channel in Channel::ALL {
        let limit = channel.caps().concurrency;
        let (running, peak) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let gate = Arc::new(Semaphore::new(0));
        let state = (Arc::clone(&running), Arc::clone(&peak), Arc::clone(&gate));

        let (node1, node2) = start_pair(service(move |received| {
            let (running, peak, gate) = state.clone();
            peak.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            async move {
                gate.acquire().await.unwrap().forget();
                running.fetch_sub(1, Ordering::SeqCst);
                Ok(received.request)
            }
            .boxed()
        }))
        .await;

        // Send more requests than can run at once, but no more than the client may have open.
        let count = (limit + limit / 2).min(channel.caps().calls_max);
        let calls: Vec<_> =
            (0..count).map(|_| node1.call(2, channel, GROUP, "x".into(), DEADLINE)).collect();
        let calls = tokio::spawn(join_all(calls));
        wait_until("the limit is reached", || running.load(Ordering::SeqCst) == limit).await;
        gate.add_permits(count);

        assert!(within_deadline(calls).await.unwrap().iter().all(Result::is_ok));
        assert_eq!(peak.load(Ordering::SeqCst), limit, "{channel}");
        node1.shutdown().await;
        node2.shutdown().await;
    }
}

#[tokio::test]
async fn dropping_a_call_cancels_its_handler_at_the_peer() {
    let (silent, mut arrivals, mut cancellations) = silent();
    let (node1, _node2) = start_pair(silent).await;
    let mut dropped = node1.call(2, Channel::Forward, GROUP, "dropped".into(), DEADLINE).boxed();
    let mut kept = node1.call(2, Channel::Forward, GROUP, "kept".into(), DEADLINE).boxed();
    assert!((&mut dropped).now_or_never().is_none() && (&mut kept).now_or_never().is_none());
    assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), "dropped");
    assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), "kept");
    drop(dropped);
    assert_eq!(within_deadline(cancellations.recv()).await.unwrap(), "dropped");
    assert!(cancellations.try_recv().is_err());
    drop(kept);
    assert_eq!(within_deadline(cancellations.recv()).await.unwrap(), "kept");
    assert_eq!(
        node1.peers()[0].channels.iter().map(|channel| channel.calls_open).sum::<usize>(),
        0
    );
}

#[tokio::test]
async fn a_request_can_be_cancelled_before_its_handler_starts() {
    let (silent, mut arrivals, mut cancellations) = silent();
    let (node1, _node2) = start_pair(silent).await;
    let limit = Channel::Bulk.caps().concurrency;
    // These requests occupy every handler, so the next two must wait at the peer.
    let first: Vec<_> =
        (0..limit).map(|_| node1.call(2, Channel::Bulk, GROUP, "first".into(), DEADLINE)).collect();

    let waiting = node1.call(2, Channel::Bulk, GROUP, "waiting".into(), DEADLINE);
    let last = node1.call(2, Channel::Bulk, GROUP, "last".into(), DEADLINE);
    for _ in 0..limit {
        assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), "first");
    }

    // "waiting" is cancelled before a handler is free, so the service never sees it.
    drop(waiting);
    drop(first);
    assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), "last");
    assert_eq!(within_deadline(cancellations.recv()).await.unwrap(), "first");
    drop(last);
}

#[tokio::test]
async fn a_timed_out_request_is_reported_as_lost_and_cancelled_at_the_peer() {
    let (silent, mut arrivals, mut cancellations) = silent();
    let (node1, _node2) = start_pair(silent).await;
    let request = node1.call(2, Channel::Forward, GROUP, "x".into(), Duration::from_millis(50));
    // A call times out only when it is polled, so it arrives even if connecting takes over 50 ms.
    within_deadline(arrivals.recv()).await.unwrap();
    assert_eq!(within_deadline(request).await.unwrap_err(), CallError::Lost(crate::Lost::TimedOut));
    within_deadline(cancellations.recv()).await.unwrap();
}

#[tokio::test]
async fn large_requests_and_responses_arrive_intact() {
    let (node1, _node2) = start_pair(echo()).await;
    for channel in Channel::ALL {
        // The largest payload: a frame minus its 29-byte header, the length byte of the group name,
        // and the name itself.
        let max = channel.caps().frame_bytes_max - 29 - 1 - GROUP.len();
        // Payloads of up to 4 KiB are copied next to their header, and larger ones are not.
        for bytes in [4 * 1024, 4 * 1024 + 1, max] {
            let request: Bytes = (0..bytes).map(|at| u8::try_from(at % 251).unwrap()).collect();
            let responses =
                (0..3).map(|_| node1.call(2, channel, GROUP, request.clone(), DEADLINE));
            for response in within_deadline(join_all(responses)).await {
                assert!(response.unwrap() == request, "{bytes} bytes over {channel}");
            }
        }
    }
}
