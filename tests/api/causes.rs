//! The causes of a wait, in errors, lists and statistics.

use std::time::Duration;

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::harness::{Client, Node, concurrency, eventually, rate};

/// Returns the `blocked_by` field of each lease of `r` that is in this state.
async fn blocked_by(client: &Client, state: &str) -> Vec<Value> {
    client.leases("r", state).await.iter().map(|lease| lease["blocked_by"].clone()).collect()
}

#[tokio::test]
async fn a_wait_timeout_and_a_waiter_report_a_pause_as_the_cause() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let held = client.granted("r", json!({})).await;
    let time_out = async || client.acquire("r", json!({"wait_ms": 20})).await;

    let release = format!("/v1/leases/{}/release", held.id());
    client.post(&release, json!({"outcome": "throttled", "retry_after_ms": 60_000})).await.is(200);
    let throttled = time_out().await;
    throttled.problem(429, "wait-timeout").assert_detail(&["429 from the provider"]);
    assert_eq!(throttled.body["violated"], json!(["pause:throttled"]));

    client.post("/v1/resources/r/pause", json!({})).await.is(200);
    let manual = time_out().await;
    assert_eq!(manual.assert_detail(&["is paused"]).body["violated"], json!(["pause:manual"]));
    client.waiting("r", json!({})).await;
    assert_eq!(blocked_by(client, "waiting").await, [json!(["pause:manual"])]);
}

#[tokio::test]
async fn each_listed_waiter_has_its_own_cause() {
    let node = Node::start().await;
    let client = &node.client;
    let resource =
        json!({"limits": rate(100, 3_600_000), "lanes": {"trial": {"max": {"tpm": 10}}}});
    client.put("/v1/resources/r", resource).await.is(201);
    client.granted("r", json!({"lane": "trial", "load": 10})).await;
    for (lane, load) in [("trial", 1), ("chat", 95), ("chat", 1)] {
        client.waiting("r", json!({"lane": lane, "load": load})).await;
    }
    // In the order above: `trial` is at its lane's ceiling, 95 exceeds the 90 units that are left,
    // and the last request would fit but is behind that one.
    let causes = [json!(["lane:tpm"]), json!(["tpm"]), json!(["queue"])];
    assert_eq!(blocked_by(client, "waiting").await, causes);
    assert_eq!(blocked_by(client, "held").await, [Value::Null]);
    // The queue skips a lane that is at its ceiling, so its head is in `chat`.
    assert_eq!(client.stats("r").await["head_lane"], "chat");

    let capped = client.acquire("r", json!({"lane": "trial", "wait_ms": 20})).await;
    capped.problem(429, "wait-timeout").assert_detail(&["lane has reached its max", "lane:tpm"]);
}

#[tokio::test]
async fn a_wait_timeout_and_a_waiter_report_other_lanes_reserves_as_the_cause() {
    let node = Node::start().await;
    let client = &node.client;
    let resource =
        json!({"limits": rate(100, 3_600_000), "lanes": {"vip": {"reserve": {"tpm": 50}}}});
    client.put("/v1/resources/r", resource).await.is(201);
    // After this grant, all 50 remaining units are reserved for `vip`.
    client.granted("r", json!({"load": 50})).await;
    let timeout = client.acquire("r", json!({"wait_ms": 20})).await;
    assert_eq!(
        timeout.assert_detail(&["reserved for other lanes"]).body["violated"],
        json!(["tpm"])
    );

    client.waiting("r", json!({})).await;
    assert_eq!(blocked_by(client, "waiting").await, [json!(["tpm", "queue:reserved"])]);
    // Once `vip` has used its reserve, the limit itself is exhausted.
    client.granted("r", json!({"lane": "vip", "load": 50})).await;
    assert_eq!(blocked_by(client, "waiting").await, [json!(["tpm"])]);
}

#[tokio::test]
async fn a_deferred_lease_is_counted_and_reported_as_a_cause() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", rate(100, 1_000)).await;
    let retry = async || {
        client
            .post_idempotent(
                "/v1/resources/r/acquire",
                "late",
                json!({"wait_ms": 60_000, "hold_ms": 0}),
            )
            .await
    };
    retry().await.is(200);
    // After the sleep, a retry counts as a late delivery of the grant, which must be charged again.
    // The pause prevents that charge, so the lease is deferred.
    client.post("/v1/resources/r/pause", json!({})).await.is(200);
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    assert_eq!(retry().await.is(202).body["deferred"], true);

    let stats = client.stats("r").await;
    assert_eq!((&stats["deferred"], &stats["head_deferred"]), (&json!(1), &json!(true)));
    assert_eq!(client.leases("r", "held").await[0]["deferred"], true);
    assert_eq!(blocked_by(client, "held").await, [json!(["pause:manual"])]);
    client.waiting("r", json!({})).await;
    assert_eq!(blocked_by(client, "waiting").await, [json!(["pause:manual", "queue:deferred"])]);
}

#[tokio::test]
async fn the_total_queue_depth_counts_a_pool_request_once() {
    let node = Node::start().await;
    let client = &node.client;
    for name in ["a", "b", "c"] {
        client.create(name, concurrency(1)).await;
        client.granted(name, json!({})).await;
    }
    let pool = json!({"any_of": ["a", "b", "c"], "wait_ms": 60_000, "hold_ms": 0});
    client.post("/v1/acquire", pool).await.is(202);
    client.waiting("c", json!({})).await;

    // Waits for a sample in which `a` has the queue depth `of_a`, and the total has both requests.
    let sampled = async |of_a: Value| {
        let newest = |series: &Value| series["queue_depth"].as_array()?.last().cloned();
        eventually("the queues are sampled", || async {
            let stats = client.get("/v1/stats?range=1m").await.body;
            let depth = |name: &str| newest(&stats["resources"][name]).unwrap_or_default();
            (depth("a") == of_a && depth("c") == 2 && newest(&stats["total"])? == 2)
                .then_some(stats)
        })
        .await
    };
    // The pool request waits in all three queues. After the first, `a`, it counts as a duplicate.
    assert_eq!(sampled(json!(1)).await["resources"]["b"]["queue_duplicates"], 1);

    // Once `a` is deleted, the pool request counts in `b`, where it is no longer a duplicate.
    client.delete("/v1/resources/a").await.is(204);
    eventually("the request counts in b", || async {
        let stats = sampled(Value::Null).await;
        stats["resources"]["b"].get("queue_duplicates").is_none().then_some(())
    })
    .await;
}
