//! The client batches requests that start at the same time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use futures::{FutureExt, poll};
use parking_lot::Mutex;
use ratequeue_api::client::{Client, Report};
use ratequeue_api::{AcquireRequest, ErrorCode};
use ratequeue_test_clock::simulate;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::harness::{InProcessNode, Proxy, concurrency, eventually};

/// Starts a node whose resource `r` has `slots` slots, and a client that reaches it through a
/// proxy.
async fn start_client(slots: u64) -> (Client, Proxy, InProcessNode) {
    let node = InProcessNode::start().await;
    node.client.create("r", concurrency(slots)).await;
    let proxy = Proxy::start(&node.client.url()).await;
    (Client::new(&proxy.url(), None, Duration::from_secs(30)).unwrap(), proxy, node)
}

#[tokio::test]
async fn concurrent_requests_are_batched() {
    let (client, proxy, node) = start_client(100).await;
    let mut request = AcquireRequest::default();
    request.ttl_ms = Some(600_000);
    let keys: Vec<_> = (0..300).map(|_| Client::new_key()).collect();
    let acquires =
        keys.iter().map(|key| client.request("r").options(request.clone()).key(key).acquire());
    let (held, rejected): (Vec<_>, Vec<_>) =
        join_all(acquires).await.into_iter().partition(Result::is_ok);

    let held: BTreeSet<_> = held.into_iter().map(|lease| lease.unwrap().id).collect();
    assert_eq!((held.len(), rejected.len()), (100, 200));
    for result in rejected {
        assert_eq!(result.unwrap_err().code(), Some(ErrorCode::LimitExceeded));
    }
    // A batch holds at most 256 items, so the 300 acquires need two HTTP requests.
    assert_eq!(proxy.calls(), 2);

    let report = Report::default();
    for released in join_all(held.iter().map(|id| client.release_with(id, &report))).await {
        released.unwrap();
    }
    // The 100 releases need only one more.
    assert_eq!((proxy.calls(), node.client.stats("r").await["held"].as_u64()), (3, Some(0)));
}

#[tokio::test]
async fn a_batch_is_sent_even_if_its_first_request_is_dropped() {
    let (client, proxy, _node) = start_client(3).await;
    let mut first = client.request("r").key("first").acquire().boxed();
    let mut second = client.request("r").key("second").acquire().boxed();
    let mut third = client.request("r").key("third").acquire().boxed();
    for acquire in [&mut first, &mut second, &mut third] {
        assert!(poll!(acquire).is_pending());
    }
    drop(first);
    let (second, third) = join(second, third).await;
    assert_ne!(second.unwrap().id, third.unwrap().id);
    assert!(proxy.calls() > 0);
}

/// The client retries a dropped acquire in order to release its lease. A retry that arrives before
/// the batch is decided would find no lease.
#[tokio::test]
async fn a_dropped_request_is_not_retried_while_its_batch_is_in_flight() {
    simulate!();
    // The fake node logs `asked` when a request arrives, and `answered` when it responds 100 ms
    // later.
    let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", node.local_addr().unwrap());
    let log = Arc::new(Mutex::new(Vec::new()));
    let server_log = Arc::clone(&log);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = node.accept().await {
            let server_log = Arc::clone(&server_log);
            tokio::spawn(async move {
                let _ = stream.read(&mut [0; 4096]).await;
                server_log.lock().push("asked");
                tokio::time::sleep(Duration::from_millis(100)).await;
                server_log.lock().push("answered");
                let _ = stream.write_all(b"HTTP/1.1 404 X\r\ncontent-length: 0\r\n\r\n").await;
            });
        }
    });

    let client = Client::new(&url, None, Duration::from_secs(30)).unwrap();
    let both = join_all(["a", "b"].map(|key| client.request("r").key(key).acquire()));
    let batch_arrived =
        eventually("the batch arrives", || async { (!log.lock().is_empty()).then_some(()) });
    // Drop both acquires as soon as their batch has arrived.
    tokio::select! {
        results = both => panic!("{results:?}"),
        () = batch_arrived => {}
    }
    eventually("a retry arrives", || async { (log.lock().len() > 2).then_some(()) }).await;
    assert_eq!(log.lock()[..3], ["asked", "answered", "asked"]);
}

#[tokio::test]
async fn leases_and_rejections_have_the_remaining_quota_alone_and_in_a_batch() {
    let (client, proxy, _node) = start_client(3).await;
    let acquire = async || {
        let mut acquisition = client.request("r").start();
        let held = acquisition.hold(|_| ()).await.ok();
        assert!(held.as_ref().is_none_or(|held| held.detail().limits() == acquisition.limits()));
        (held, acquisition.limits()["slots"].remaining)
    };
    let mut results = Vec::new();
    for count in [1, 3, 1] {
        results.extend(join_all((0..count).map(|_| acquire())).await);
    }
    let seen: Vec<_> = results.iter().map(|(held, left)| (held.is_some(), *left)).collect();
    assert_eq!(seen, [(true, 2), (true, 0), (true, 0), (false, 0), (false, 0)]);
    assert_eq!(proxy.calls(), 3);
}
