//! A surge at a node that relays acquires to another region.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use futures::future::join_all;
use ratequeue_test_clock::simulate;
use serde_json::json;

use super::{AP, EU, US};
use crate::cluster::Cluster;
use crate::harness::{Client, concurrency, eventually, slowdown};

const CALLERS: usize = 300;

#[tokio::test]
async fn relayed_polls_go_ahead_of_a_surge_in_their_own_lane() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[(EU, 1), (US, 1), (AP, 1)]);
    let env = slowdown(cluster.test_dir().path());
    cluster.node_mut(1).env.extend(env);
    cluster.start().await;
    cluster.init().await;
    let resource = json!({"placement": US, "limits": concurrency(1)});
    cluster.at(1).put("/v1/resources/r", resource).await.is(201);
    cluster.at(2).granted("r", json!({"ttl_ms": 600_000})).await;
    let item = |nth| json!({"resource": "r", "key": format!("waiter-{nth}"), "wait_ms": 300_000});
    let polls = json!({"items": (0..64).map(item).collect::<Vec<_>>()});
    let poll = async || {
        let response = cluster.at(1).post("/v1/acquire:batch", polls.clone()).await;
        let items = response.body["items"].as_array().unwrap().iter();
        items.map(|item| (item["status"].clone(), item["id"].clone())).collect::<Vec<_>>()
    };
    let waiting = poll().await;
    assert!(waiting.iter().all(|(status, _)| status == 202), "{waiting:?}");

    let (heavy, served, has_ended) =
        (Client::new(cluster.at(1).url()), AtomicUsize::new(0), AtomicBool::new(false));
    let surge = join_all((0..CALLERS).map(async |_| {
        while !has_ended.load(Relaxed) {
            heavy.acquire("r", json!({})).await;
            served.fetch_add(1, Relaxed);
        }
    }));
    let waiters = async {
        eventually("each caller waits for a turn", async || {
            let metrics = cluster.at(1).get("/metrics").await.text;
            let is_overloaded = metrics.contains("\nratequeue_overloaded 1");
            (is_overloaded && served.load(Relaxed) > CALLERS).then_some(())
        })
        .await;
        let before = served.load(Relaxed);
        assert_eq!(poll().await, waiting);
        has_ended.store(true, Relaxed);
        served.load(Relaxed) - before
    };
    let (overtaking, _) = tokio::join!(waiters, surge);
    assert!(overtaking < CALLERS / 2, "{overtaking} acquires were served during the poll");
}
