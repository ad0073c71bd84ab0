//! Acquires of a resource that has budgets.

use serde_json::{Value, json};

use crate::api::requests::{acquire_with_key, start_long_poll, wait_for_state};
use crate::harness::billing::cap;
use crate::harness::{Node, concurrency, rate};

/// Starts a node with a resource `r`. Each lane of `r` is a tenant, with a budget of 10 load units.
/// A request without a lane belongs to the tenant `default`.
async fn node_with_tenants(limits: Value) -> Node {
    let node = Node::start().await;
    node.client.define("tenants", json!({"match": "tenant:*", "limits": cap(10, "load")})).await;
    node.client.define("r", json!({"limits": limits, "budgets": ["tenant:{lane=default}"]})).await;
    node
}

#[tokio::test]
async fn a_grant_charges_its_budget_once_and_a_rejection_charges_nothing() {
    let node = node_with_tenants(cap(100, "load")).await;
    let client = &node.client;
    // The second iteration is a retry with the same idempotency key.
    for _ in 0..2 {
        let lease = acquire_with_key(client, "same", json!({"lane": "acme", "load": 8})).await;
        assert_eq!(lease.is(200).body["budgets"], json!({"tenant:acme": {"cap": 8}}));
        assert_eq!(client.lease(&lease.id()).await.body["budgets"], lease.body["budgets"]);
    }
    let over = client.acquire("r", json!({"lane": "acme", "load": 3, "wait_ms": 60_000})).await;
    over.assert_budget_problem("tenant:acme", 429, "limit-exceeded");
    assert_eq!((over.str("resource"), &over.body["violated"]), ("r", &json!(["cap"])));
    // The budget's window is one hour, and most of it remains.
    assert!(over.u64("retry_after_ms") > 3_000_000);

    client.granted("r", json!({"lane": "acme", "load": 2})).await;
    client.granted("r", json!({})).await;
    // `acme` was granted 8 + 2, the request without a lane 1, and `r` counts all three.
    for (name, used) in [("r", 11), ("tenant:acme", 10), ("tenant:default", 1)] {
        assert_eq!(client.cap_used(name).await, used, "{name}");
    }
}

#[tokio::test]
async fn budget_errors_are_the_same_for_single_batch_and_pool_acquires() {
    let node = Node::start().await;
    let client = &node.client;
    for name in ["r", "other"] {
        client
            .define(name, json!({"limits": cap(100, "load"), "budgets": ["b:{metadata.b}"]}))
            .await;
    }
    for (name, limits) in [
        ("b:spent", cap(5, "load")),
        ("b:queued", cap(10, "load")),
        ("b:paused", cap(5, "load")),
        ("b:small", cap(4, "load")),
        ("b:slots", concurrency(9)),
        ("b:money", cap(5, "spend")),
        ("b:input", cap(5, "input")),
    ] {
        client.create(name, limits).await;
    }
    client.granted("b:spent", json!({})).await;
    client.granted("b:queued", json!({})).await;
    client.waiting("b:queued", json!({"load": 10})).await;
    client.post("/v1/resources/b:paused/pause", json!({})).await.is(200);

    // Each request has a load of 5. `value` is its `metadata.b`, which selects the budget. The
    // other columns are the expected error: the budget that it names, its status, its code and a
    // part of its detail.
    for (value, budget, status, code, expected) in [
        ("queued", "b:queued", 429, "limit-exceeded", "Blocked by: queue"),
        ("spent", "b:spent", 429, "limit-exceeded", "Blocked by: cap"),
        ("paused", "b:paused", 429, "paused", "is paused"),
        ("small", "b:small", 422, "load-exceeds-capacity", "cap"),
        // The value is percent-encoded in the budget's name, and no such budget exists.
        ("a|b", "b:a%7Cb", 404, "resource-not-found", "placement local"),
        ("slots", "b:slots", 422, "invalid-resource", "concurrency"),
        ("money", "b:money", 422, "invalid-resource", "no prices"),
        ("input", "b:input", 400, "bad-request", "dimension"),
        ("", "b:{metadata.b}", 400, "bad-request", "empty"),
        // Percent-encoded, this value has 270 characters, and a name may have at most 256.
        (&"|".repeat(90), "b:{metadata.b}", 400, "bad-request", "256"),
    ] {
        let body = json!({"load": 5, "metadata": {"b": value}, "wait_ms": 60_000});
        let (mut item, mut pool) = (body.clone(), body.clone());
        (item["resource"], pool["any_of"]) = (json!("r"), json!(["r", "other"]));
        let single = client.acquire("r", body).await;
        single.assert_budget_problem(budget, status, code).assert_detail(&[expected]);
        client
            .post("/v1/acquire", pool)
            .await
            .assert_budget_problem(budget, status, code)
            .assert_detail(&[expected]);
        let batch = client.post("/v1/acquire:batch", json!({"items": [item]})).await;
        for field in ["status", "code", "budget", "violated", "resource"] {
            assert_eq!(batch.body["items"][0][field], single.body[field], "{}", batch.text);
        }
    }
    assert_eq!([client.cap_used("r").await, client.cap_used("other").await], [0, 0]);
}

#[tokio::test]
async fn a_waiter_gets_the_error_of_the_budget_that_rejects_it_at_its_turn() {
    let node = node_with_tenants(concurrency(1)).await;
    let client = &node.client;
    let held = client.granted("r", json!({})).await;
    let body = json!({"lane": "acme", "wait_ms": 60_000, "hold_ms": 0});
    let polled = acquire_with_key(client, "polled", body.clone()).await.is(202).id();
    let long_poll = start_long_poll(client, json!({"lane": "acme"})).await;
    // Exhaust the budget while both requests wait, and then let them reach their turn.
    client.granted("tenant:acme", json!({"load": 10})).await;
    client.release(&held.id()).await.is(200);

    wait_for_state(client, &polled, "rejected").await;
    for rejected in [long_poll.await.unwrap(), acquire_with_key(client, "polled", body).await] {
        rejected.assert_budget_problem("tenant:acme", 429, "limit-exceeded");
        // The budget's window is one hour, and most of it remains.
        assert!(rejected.u64("retry_after_ms") > 3_000_000);
    }

    // A waiter is also rejected if the resource has been given a budget that does not exist.
    let held = client.granted("r", json!({})).await;
    let long_poll = start_long_poll(client, json!({})).await;
    client.patch("/v1/resources/r", json!({"budgets": ["gone"]})).await.is(200);
    client.release(&held.id()).await.is(200);
    long_poll
        .await
        .unwrap()
        .assert_budget_problem("gone", 404, "resource-not-found")
        .assert_detail(&["placement local"]);
}

#[tokio::test]
async fn an_exhausted_tenant_with_1000_waiters_blocks_no_other_tenant() {
    let node = node_with_tenants(concurrency(1)).await;
    let client = &node.client;
    let held = client.granted("r", json!({})).await;
    let items = vec![json!({"resource": "r", "lane": "acme", "wait_ms": 60_000}); 250];
    for _ in 0..4 {
        client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
    }
    assert_eq!(client.stats("r").await["queue_depth"], 1_000);
    let other = start_long_poll(client, json!({"lane": "other"})).await;
    client.granted("tenant:acme", json!({"load": 10})).await;
    client.release(&held.id()).await.is(200);

    client.release(&other.await.unwrap().is(200).id()).await.is(200);
    client.granted("r", json!({"lane": "other", "wait_ms": 10_000})).await;
    assert_eq!(client.cap_used("tenant:acme").await, 10);
}

#[tokio::test]
async fn rejections_by_a_paused_resource_charge_no_budget() {
    let node = node_with_tenants(rate(100, 60_000)).await;
    let client = &node.client;
    client.post("/v1/resources/r/pause", json!({})).await.is(200);
    for wait_ms in 0..5 {
        let rejected = client.acquire("r", json!({"load": 2, "wait_ms": wait_ms})).await;
        assert!(rejected.is(429).body["budget"].is_null());
    }
    client.post("/v1/resources/r/resume", json!({})).await.is(200);
    // The whole budget of 10 is still available.
    client.granted("r", json!({"load": 10})).await;
}

#[tokio::test]
async fn a_shadow_budget_counts_and_can_then_be_enforced() {
    let node = node_with_tenants(rate(100, 60_000)).await;
    let client = &node.client;
    let shadow = json!({"budgets": null, "shadow_budgets": ["tenant:{lane=default}"]});
    client.patch("/v1/resources/r", shadow).await.is(200);
    // Two loads of 6: the second exceeds the shadow budget of 10, but is granted and counted.
    for over in [Value::Null, json!(["tenant:default"])] {
        assert_eq!(client.granted("r", json!({"load": 6})).await.body["over_budget"], over);
    }
    client.patch("/v1/resources/r", json!({"budgets": ["tenant:{lane=default}"]})).await.is(200);
    client.acquire("r", json!({})).await.assert_budget_problem(
        "tenant:default",
        429,
        "limit-exceeded",
    );
    assert_eq!(client.cap_used("tenant:default").await, 12);
}
