//! Early rejection of a wait that cannot succeed.

use serde_json::json;

use crate::harness::billing::rest_of_day;
use crate::harness::{Node, concurrency, eventually};

#[tokio::test]
async fn a_spent_daily_quota_rejects_a_wait_that_ends_before_its_reset() {
    let node = Node::start().await;
    let client = &node.client;
    // Choose a time zone in which the day does not end during the test.
    let zone = if rest_of_day().as_secs() > 3_600 { "UTC" } else { "Asia/Tokyo" };
    let limits = json!({"day": {"kind": "rate", "quota": 100, "period": "day", "time_zone": zone}});
    client
        .define(
            "r",
            json!({"limits": limits, "queue": {"fail_fast": true, "max_wait_ms": 600_000}}),
        )
        .await;
    eventually("the leader reports the day", || async {
        client.stats("r").await["resets_in_ms"]["day"].as_u64().filter(|ms| *ms > 600_000)
    })
    .await;

    let body = json!({"load": 60, "wait_ms": 600_000});
    // The lease has ended, so no refund can free the quota before the next day.
    client.release(&client.granted("r", json!({"load": 100})).await.id()).await.is(200);
    let rejected = client.acquire("r", body.clone()).await;
    rejected.problem(429, "limit-exceeded").assert_detail(&["within its wait", "day"]);
    assert!(rejected.u64("retry_after_ms") > 600_000);
    // Without `fail_fast`, the same request is queued.
    client.patch("/v1/resources/r", json!({"queue": {"fail_fast": false}})).await.is(200);
    client.waiting("r", body).await;
}

#[tokio::test]
async fn a_pause_rejects_only_the_waits_that_it_outlasts() {
    let node = Node::start().await;
    let client = &node.client;
    client
        .define(
            "r",
            json!({"limits": concurrency(1), "queue": {"fail_fast": true, "max_wait_ms": 600_000}}),
        )
        .await;
    client.post("/v1/resources/r/pause", json!({"for_ms": 120_000})).await.is(200);
    client
        .acquire("r", json!({"wait_ms": 60_000}))
        .await
        .problem(429, "paused")
        .assert_detail(&["longer than"]);
    client.acquire("r", json!({})).await.problem(429, "paused").assert_detail(&["wait_ms is 0"]);
    client.waiting("r", json!({"wait_ms": 180_000})).await;
}
