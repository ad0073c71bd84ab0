//! Thousands of waiters in one client.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use ratequeue_api::client::{Client, Report};
use ratequeue_test_clock::{bound, simulate};
use serde_json::json;
use tokio::time::sleep;

use crate::harness::{Node, Proxy, concurrency, eventually};

const WAITERS: u64 = 2_000;
/// This is longer than the 15 s for which the server keeps a position without a poll.
const MEASURED: Duration = Duration::from_secs(17);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_keeps_its_order_with_few_requests_and_drains_promptly() {
    simulate!();
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let holder = node.client.granted("r", json!({"ttl_ms": 600_000})).await.id();
    let proxy = Proxy::start(&node.url()).await;
    let client = Client::new(&proxy.url(), None, Duration::from_secs(20)).unwrap();
    let waiters: Vec<_> = (0..WAITERS)
        .map(|_| {
            let request = client.request("r").wait(Duration::from_secs(300));
            let request = request.outage_after(Duration::from_secs(3)).start();
            tokio::spawn(async move {
                let held = { request }.hold(|_| {}).await.unwrap();
                let (lease, seen) = (held.detail().clone(), Instant::now());
                held.release_with(&Report::default()).await.unwrap();
                (seen, lease)
            })
        })
        .collect();
    let is_queued = async || (node.client.stats("r").await["queue_depth"] == WAITERS).then_some(());
    eventually("all are queued", is_queued).await;

    let before = proxy.calls();
    sleep(MEASURED).await;
    let per_second = (proxy.calls() - before) / usize::try_from(MEASURED.as_secs()).unwrap();
    assert!(per_second <= 20, "{per_second} requests a second");

    node.client.release(&holder).await.is(200);
    let mut grants = try_join_all(waiters).await.unwrap();
    grants.sort_by_key(|(seen, _)| *seen);
    let kept = u64::try_from(MEASURED.as_millis()).unwrap();
    assert!(grants.iter().all(|(_, lease)| lease.waited_ms >= Some(kept)), "a position was lost");
    assert!(grants.is_sorted_by_key(|(_, lease)| &lease.id));
    let longest = grants.windows(2).map(|pair| pair[1].0 - pair[0].0).max().unwrap();
    assert!(longest < bound(Duration::from_secs(2)), "a grant went unnoticed for {longest:?}");
}
