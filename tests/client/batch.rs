//! The client batches requests that start at the same time.

use std::time::Duration;

use futures::future::{join, join_all};
use futures::{FutureExt, poll};
use ratequeue_api::client::Client;

use crate::harness::{Node, Proxy, concurrency};

/// Starts a node whose resource `r` has `slots` slots, and a client that reaches it through a
/// proxy.
async fn start_client(slots: u64) -> (Client, Proxy, Node) {
    let node = Node::start().await;
    node.client.create("r", concurrency(slots)).await;
    let proxy = Proxy::start(&node.client.url()).await;
    (Client::new(&proxy.url(), None, Duration::from_secs(30)).unwrap(), proxy, node)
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
