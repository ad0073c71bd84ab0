//! A lease ends although its acquire fails, or the future of its release is dropped.

use std::time::Duration;

use futures::FutureExt;
use ratequeue_api::client::{Client, Report};
use serde_json::json;

use crate::harness::{Node, Proxy, concurrency};

#[tokio::test]
async fn a_failed_acquire_has_ended_its_lease_when_it_returns() {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let proxy = Proxy::start(&node.client.url()).await;
    // This is too slow for the acquire, but not for its cleanup.
    proxy.delay_answers(Duration::from_millis(800));
    let client = Client::new(&proxy.url(), None, Duration::from_millis(500)).unwrap();
    client.request("r").acquire().await.unwrap_err();
    assert_eq!(node.client.stats("r").await["held"], 0);
}

#[tokio::test]
async fn a_cancelled_release_keeps_its_report() {
    let node = Node::start().await;
    let limits = json!({"tokens": {"kind": "rate", "quota": 100, "window_ms": 3_600_000}});
    node.client.create("r", limits).await;
    let client = Client::new(&node.client.url(), None, Duration::from_secs(30)).unwrap();
    let held = client.request("r").load(20).hold().await.unwrap();

    // Poll the release once, and then drop it.
    assert!(held.release_with(&Report::default().used(7.into())).now_or_never().is_none());
    client.flush().await;
    let stats = node.client.stats("r").await;
    assert_eq!((&stats["held"], &stats["limits"]["tokens"]["used"]), (&json!(0), &json!(7)));
}
