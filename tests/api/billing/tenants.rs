//! The placeholders in the name of a budget, and requests that lack their values.

use serde_json::{Value, json};

use crate::harness::billing::cap;
use crate::harness::{Client, Node};

/// Starts a node on which the resources `r` and `other` have these settings, and every `t:*` is a
/// budget of one request.
async fn node_with(mut settings: Value) -> Node {
    let node = Node::start().await;
    node.client.define("tenants", json!({"match": "t:*", "limits": cap(1, "one")})).await;
    settings["limits"] = cap(100, "one");
    for name in ["r", "other"] {
        node.client.define(name, settings.clone()).await;
    }
    node
}

/// Acquires `r`, and returns the name of the one budget that was charged.
async fn charged(client: &Client, request: Value) -> String {
    let lease = client.granted("r", request).await;
    let names: Vec<_> = lease.body["budgets"].as_object().unwrap().keys().collect();
    assert_eq!(names.len(), 1, "{}", lease.text);
    names[0].clone()
}

#[tokio::test]
async fn a_request_without_its_tenant_is_rejected_and_charges_nothing() {
    let entry = "t:{lane}:{metadata.user}";
    let node = node_with(json!({"budgets": [entry]})).await;
    let client = &node.client;
    for (body, field) in [
        (json!({"metadata": {"user": "ann"}}), "lane"),
        (json!({"lane": "acme", "metadata": {"usr": "ann"}}), "metadata.user"),
    ] {
        let (mut item, mut pool) = (body.clone(), body.clone());
        (item["resource"], pool["any_of"]) = (json!("r"), json!(["r", "other"]));
        for rejected in [client.acquire("r", body).await, client.post("/v1/acquire", pool).await] {
            rejected.assert_budget_problem(entry, 400, "bad-request");
            assert_eq!(rejected.str("field"), field);
        }
        let batch = client.post("/v1/acquire:batch", json!({"items": [item]})).await;
        let shown = ["status", "budget", "field"].map(|name| &batch.body["items"][0][name]);
        assert_eq!(json!(shown), json!([400, entry, field]));
    }
    assert_eq!(client.cap_used("r").await, 0);
}

#[tokio::test]
async fn a_pool_does_not_pass_a_request_without_its_tenant_to_a_member_without_the_budget() {
    let node = node_with(json!({"budgets": ["t:{lane}"]})).await;
    let client = &node.client;
    client.create("free", cap(100, "one")).await;
    let rejected = client.post("/v1/acquire", json!({"any_of": ["r", "free"]})).await;
    rejected.assert_budget_problem("t:{lane}", 400, "bad-request");

    // An exhausted budget still only skips its member.
    for member in ["r", "free"] {
        let lease = client.post("/v1/acquire", json!({"any_of": ["r", "free"], "lane": "a"})).await;
        assert_eq!(lease.is(200).str("resource"), member);
    }
}

#[tokio::test]
async fn the_lane_default_counts_as_given_however_it_is_sent() {
    let node = node_with(json!({"budgets": ["t:{lane}:{metadata.n}"]})).await;
    let client = &node.client;
    let body = |n: &str| json!({"lane": "default", "metadata": {"n": n}});
    assert_eq!(charged(client, body("single")).await, "t:default:single");
    let (mut item, mut pool) = (body("batch"), body("pool"));
    (item["resource"], pool["any_of"]) = (json!("r"), json!(["r", "other"]));
    client.post("/v1/acquire", pool).await.is(200);
    client.post("/v1/acquire:batch", json!({"items": [item]})).await.is(200);

    // A waiter is checked again at its turn.
    client.post("/v1/resources/r/pause", json!({})).await.is(200);
    client.waiting("r", body("waiter")).await;
    client.post("/v1/resources/r/resume", json!({})).await.is(200);
    for n in ["pool", "batch", "waiter"] {
        assert_eq!(client.cap_used(&format!("t:default:{n}")).await, 1, "{n}");
    }
}

#[tokio::test]
async fn a_fallback_replaces_only_a_missing_value() {
    let entry = "t:{lane=internal}:{metadata.user=batch}/day";
    let node = node_with(json!({"budgets": [entry]})).await;
    assert_eq!(node.client.get("/v1/resources/r").await.body["budgets"], json!([entry]));
    for (request, name) in [
        (json!({}), "t:internal:batch/day"),
        (json!({"lane": "default"}), "t:default:batch/day"),
        (json!({"metadata": {"user": "ann"}}), "t:internal:ann/day"),
    ] {
        assert_eq!(charged(&node.client, request).await, name);
    }
}

#[tokio::test]
async fn no_two_tenants_share_a_name() {
    let node = node_with(json!({"budgets": ["t:{metadata.org}:{metadata.user}"]})).await;
    // Each budget admits one request, so a shared one would reject the second.
    for (org, user, name) in [
        ("a:b", "c", "t:a%253Ab:c"),
        ("a", "b:c", "t:a:b:c"),
        ("a%3Ab", "c", "t:a%25253Ab:c"),
        ("a|b", "c%", "t:a%7Cb:c%25"),
    ] {
        let request = json!({"metadata": {"org": org, "user": user}});
        assert_eq!(charged(&node.client, request).await, name);
    }
}

#[tokio::test]
async fn a_shadow_budget_reports_a_missing_tenant_and_lets_it_pass() {
    let node = node_with(json!({"shadow_budgets": ["t:{lane}"]})).await;
    let lease = node.client.granted("r", json!({})).await;
    assert_eq!(lease.body["over_budget"], json!(["t:{lane}"]));
    assert!(lease.body["budgets"].is_null(), "{}", lease.text);
    assert_eq!(charged(&node.client, json!({"lane": "acme"})).await, "t:acme");
}
