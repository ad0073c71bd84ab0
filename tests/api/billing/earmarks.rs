//! Earmarks, which keep a burst of requests with small loads from exceeding a cap.

use futures::future::join_all;
use serde_json::{Value, json};

use crate::api::requests::{acquire_with_key, start_long_poll};
use crate::harness::billing::{cap, prices};
use crate::harness::{ApiResponse, Node, concurrency, eventually};

/// Starts a node on which `r` has this many slots, and the budget `money` this cap.
async fn node_with(slots: u64, quota: u64) -> Node {
    let node = Node::start().await;
    node.client.create("money", cap(quota, "spend")).await;
    let body = json!({"limits": concurrency(slots), "budgets": ["money"], "prices": prices()});
    node.client.define("r", body).await;
    node
}

/// Returns an acquire that is charged 100, and can cost up to 10,000.
fn chat() -> Value {
    json!({"load": {"output": 10}, "earmark": {"output": 1_000}, "wait_ms": 60_000})
}

#[track_caller]
fn assert_earmarked(response: &ApiResponse) {
    response.problem(429, "limit-exceeded");
    let shown = ["budget", "violated", "retry_after_ms"].map(|field| &response.body[field]);
    assert_eq!(json!(shown), json!(["money", ["earmark:cap"], 100]));
}

#[tokio::test]
async fn a_burst_starts_requests_only_while_usage_and_earmarks_are_below_the_cap() {
    for (quota, admitted) in [(100, 1), (30_000, 3), (30_001, 4)] {
        let node = node_with(100, quota).await;
        let client = &node.client;
        let responses = join_all((0..20).map(|_| client.acquire("r", chat()))).await;
        let (granted, rejected): (Vec<_>, Vec<_>) =
            responses.iter().partition(|it| it.is_success());
        assert_eq!(granted.len(), admitted, "{quota}");
        // An earmark is not usage.
        assert_eq!(client.cap_used("money").await, 100 * u64::try_from(admitted).unwrap());
        for response in rejected {
            if quota == 100 {
                // The load does not fit either, so a retry would be in vain.
                assert_eq!(response.is(429).body["violated"], json!(["cap"]));
            } else {
                assert_earmarked(response);
            }
        }
    }
}

#[tokio::test]
async fn an_earmark_stops_every_kind_of_acquire_that_has_one_and_no_other() {
    let node = node_with(100, 10_000).await;
    let client = &node.client;
    client.granted("r", chat()).await;
    let other = json!({"limits": concurrency(1), "budgets": ["money"], "prices": prices()});
    client.define("other", other).await;
    let (mut item, mut pool) = (chat(), chat());
    (item["resource"], pool["any_of"]) = (json!("r"), json!(["r", "other"]));
    assert_earmarked(&client.post("/v1/acquire", pool).await);
    let batch = client.post("/v1/acquire:batch", json!({"items": [item]})).await;
    assert_eq!(batch.body["items"][0]["violated"], json!(["earmark:cap"]), "{}", batch.text);
    client.granted("r", json!({"load": {"output": 10}})).await;
}

#[tokio::test]
async fn an_earmark_ends_with_its_lease() {
    let node = node_with(100, 10_000).await;
    let client = &node.client;
    for report in [json!({"used": {"output": 5}}), json!({"unused": true})] {
        let lease = client.granted("r", chat()).await;
        assert_earmarked(&client.acquire("r", chat()).await);
        client.release_with(&lease, report).await.is(200);
    }
    let mut short = chat();
    short["ttl_ms"] = json!(200);
    client.granted("r", short).await;
    let is_granted = async || client.acquire("r", chat()).await.is_success().then_some(());
    eventually("the earmark has expired", is_granted).await;
    // The released, the expired and the held lease were charged.
    assert_eq!(client.cap_used("money").await, 50 + 100 + 100);
}

#[tokio::test]
async fn a_waiter_is_rejected_at_its_turn_and_needs_a_new_key() {
    let node = node_with(2, 10_000).await;
    let client = &node.client;
    client.post("/v1/resources/r/pause", json!({})).await.is(200);
    let first = client.waiting("r", chat()).await;
    let mut polled = chat();
    polled["hold_ms"] = json!(0);
    acquire_with_key(client, "k", polled.clone()).await.is(202);
    let long_poll = start_long_poll(client, chat()).await;
    client.post("/v1/resources/r/resume", json!({})).await.is(200);

    assert_earmarked(&long_poll.await.unwrap());
    client.release_with(&first, json!({})).await.is(200);
    assert_earmarked(&acquire_with_key(client, "k", polled.clone()).await);
    acquire_with_key(client, "new", polled).await.is(200);
}

#[tokio::test]
async fn a_retry_may_have_another_earmark() {
    let node = node_with(100, 10_000).await;
    let first = acquire_with_key(&node.client, "k", chat()).await;
    let mut retry = chat();
    retry["earmark"]["output"] = json!(11);
    assert_eq!(acquire_with_key(&node.client, "k", retry).await.is(200).id(), first.id());
    assert_earmarked(&node.client.acquire("r", chat()).await);
}

#[tokio::test]
async fn a_shadow_budget_has_no_earmarks() {
    let node = node_with(100, 10_000).await;
    let shadow = json!({"budgets": null, "shadow_budgets": ["money"]});
    node.client.patch("/v1/resources/r", shadow).await.is(200);
    for _ in 0..3 {
        assert!(node.client.granted("r", chat()).await.body["over_budget"].is_null());
    }
}

#[tokio::test]
async fn a_malformed_earmark_is_rejected() {
    let node = node_with(100, 10_000).await;
    for (load, earmark) in [
        (json!({}), json!(5)),
        (json!({}), json!({"output": -1})),
        (json!({}), json!({"Output": 1})),
        // Neither of these would hold anything back.
        (json!({"output": 1}), json!({"ouput": 1})),
        (json!(0), json!({"output": 1})),
    ] {
        let rejected = node.client.acquire("r", json!({"load": load, "earmark": earmark})).await;
        rejected.problem(400, "bad-request").assert_detail(&["earmark"]);
    }
    let known = json!({"load": {"cache_read": 0}, "earmark": {"cache_read": 1, "output": 1}});
    node.client.granted("r", known).await;
}
