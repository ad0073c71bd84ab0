//! Feedback and grants that travel between nodes: relayed, batched, and during an upgrade.

use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_test_clock::simulate;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::sleep;

use super::{AP, EU, US, local_regions};
use crate::cluster::Cluster;
use crate::harness::{concurrency, eventually, rate};

#[tokio::test]
async fn feedback_and_pauses_are_relayed_to_the_owning_region() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    cluster.at(1).create_in("far", EU, rate(1000, 3_600_000)).await;
    let client = cluster.at(2);
    let held = client.granted("far", json!({"load": 10})).await;
    assert!(held.body["granted_ago_ms"].is_u64());

    let observed = json!({"tpm": {"remaining": 7}});
    let item = json!({"id": held.id(), "outcome": "throttled", "retry_after_ms": 50_000, "observed": observed});
    let released = client.post("/v1/release:batch", json!({"items": [item, item]})).await;
    assert_eq!(released.body["items"][1]["status"], 200, "{}", released.text);
    client.acquire("far", json!({})).await.problem(429, "paused");
    assert_eq!(client.get("/v1/resources").await.body["items"][0]["paused"]["cause"], "throttled");
    assert_eq!(client.stats("far").await["limits"]["tpm"]["remaining"], 7);

    client.post("/v1/resources/far/resume", json!({})).await.is(200);
    // The resume clears the provider's report, which leaves the quota minus the load of 10.
    assert_eq!(client.stats("far").await["limits"]["tpm"]["remaining"], 990);
    client.granted("far", json!({})).await;
}

#[tokio::test]
async fn a_batch_does_not_return_a_lease_that_expired_while_another_region_stalled() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    for (node, name) in [(1, "near"), (2, "stalled"), (3, "far")] {
        cluster.at(node).create_in(name, cluster.region_of(node), concurrency(9)).await;
        cluster.at(1).granted(name, json!({})).await;
    }

    let items = ["near", "far", "stalled"].map(|name| json!({"resource": name, "ttl_ms": 500}));
    cluster.node(2).suspend();
    let resume = async {
        sleep(Duration::from_millis(900)).await;
        cluster.node(2).signal(Signal::CONT);
    };
    let batch = cluster.at(1).post("/v1/acquire:batch", json!({"items": items}));
    let (batch, ()) = tokio::join!(batch, resume);
    // The leases of `near` and `far` expired after 500 ms, while the batch waited for `stalled`.
    for n in 0..2 {
        let item = &batch.body["items"][n];
        assert_eq!(
            (&item["code"], &item["state"]),
            (&json!("lease-ended"), &json!("expired")),
            "{item}"
        );
        assert!(item["lease"].is_string(), "{item}");
    }
}

#[tokio::test]
async fn grants_delayed_by_a_suspended_follower_are_not_delivered_in_a_burst() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.at(leader).create("r", rate(10, 1000)).await;
    cluster.at(leader).post("/v1/resources/r/pause", json!({})).await.is(200);

    let waiters = join_all((0..30).map(async |n| {
        let (client, key) = (cluster.at(follower), format!("waiter-{n}"));
        // Just after it resumes, the follower may fail to reach the leader, so retry on 503.
        let acquire = async || {
            let body = json!({"wait_ms": 60_000});
            let response = client.post_idempotent("/v1/resources/r/acquire", &key, body).await;
            (response.status != 503).then_some(response)
        };
        eventually("the acquire is granted", acquire).await.is(200);
        Instant::now()
    }));
    let stall = async {
        let queued =
            async || (cluster.at(leader).stats("r").await["queue_depth"] == 30).then_some(());
        eventually("all 30 acquires are queued", queued).await;
        cluster.node(follower).suspend();
        cluster.at(leader).post("/v1/resources/r/resume", json!({})).await.is(200);
        sleep(Duration::from_millis(3500)).await;
        cluster.node(follower).signal(Signal::CONT);
    };
    let (mut delivered, ()) = tokio::join!(waiters, stall);
    delivered.sort();
    // The limit is 10 per second. The client's own scheduling may compress the deliveries a
    // little, so require only that any 16 of them span more than 400 ms.
    for sixteen in delivered.windows(16) {
        assert!(sixteen[15] - sixteen[0] > Duration::from_millis(400), "{delivered:?}");
    }
}
