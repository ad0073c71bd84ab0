//! Resource definitions with invalid or inconsistent values.

use reqwest::Method;
use serde_json::{Value, json};

use super::requests::{MONTH_MS, assert_unchanged, node};
use crate::harness::concurrency;

/// An invalid body, and the words that its error must contain.
type InvalidCase = (Value, &'static [&'static str]);

/// Returns a valid definition with one token bucket, and then sets `field` of that limit.
fn limit_with(field: &str, value: Value) -> Value {
    let mut limit =
        json!({"kind": "rate", "algorithm": "token_bucket", "quota": 5, "window_ms": 1000});
    limit[field] = value;
    json!({"limits": {"tpm": limit}})
}

/// Returns a valid definition, and then sets its top-level `field`.
fn resource_with(field: &str, value: Value) -> Value {
    let mut resource = json!({"limits": concurrency(1)});
    resource[field] = value;
    resource
}

/// Bodies with one invalid field in a limit.
fn invalid_limits() -> Vec<InvalidCase> {
    vec![
        (limit_with("quota", json!(0)), &["limits.tpm.quota", "1 to 9007199254740992"]),
        (limit_with("quota", json!(-5)), &["limits.tpm.quota", "1 to 9007199254740992"]),
        (limit_with("quota", json!(1.5)), &["limits.tpm.quota", "whole number"]),
        (limit_with("quota", json!("5")), &["limits.tpm.quota", "whole number"]),
        (
            limit_with("quota", json!(9_007_199_254_740_993_u64)),
            &["limits.tpm.quota", "9007199254740992"],
        ),
        (limit_with("window_ms", json!(0)), &["limits.tpm.window_ms", "1 to 2678400000"]),
        (
            limit_with("window_ms", json!(MONTH_MS + 1)),
            &["limits.tpm.window_ms", "1 to 2678400000"],
        ),
        (limit_with("burst", json!(0)), &["limits.tpm.burst", "1 to 9007199254740992"]),
        (limit_with("kind", json!("speed")), &["limits.tpm.kind", "rate", "concurrency"]),
        (
            limit_with("algorithm", json!("leaky")),
            &["limits.tpm.algorithm", "sliding_window", "token_bucket"],
        ),
        (limit_with("true_up", json!("never")), &["limits.tpm.true_up", "debit_only"]),
        (limit_with("cost", json!("Load")), &["limits.tpm.cost", "one, load"]),
        (limit_with("cost", json!("line")), &["limits.tpm.cost", "one, load"]),
        (limit_with("cost", json!(1)), &["limits.tpm.cost", "string"]),
        (limit_with("qouta", json!(1)), &["qouta", "quota", "window_ms"]),
    ]
}

/// Bodies with an invalid limit name, or one invalid field outside the limits.
fn invalid_resources() -> Vec<InvalidCase> {
    vec![
        (resource_with("limit", json!({})), &["limit", "limits", "queue", "lease"]),
        (
            resource_with("limits", json!({"TPM": concurrency(1)["slots"]})),
            &["limits.TPM", "a-z 0-9 _"],
        ),
        (
            resource_with("limits", json!({"one": concurrency(1)["slots"]})),
            &["limits.one", "not be one"],
        ),
        (
            resource_with("limits", json!({"x".repeat(33): concurrency(1)["slots"]})),
            &["limits.xxx", "1 to 32"],
        ),
        (resource_with("limits", json!([])), &["limits", "an object"]),
        (resource_with("placement", json!(1)), &["placement", "string"]),
        (
            resource_with("queue", json!({"max_waiting": 1_000_001})),
            &["queue.max_waiting", "0 to 1000000"],
        ),
        (
            resource_with("queue", json!({"max_waiting": -1})),
            &["queue.max_waiting", "0 to 1000000"],
        ),
        (
            resource_with("queue", json!({"max_wait_ms": MONTH_MS + 1})),
            &["queue.max_wait_ms", "0 to 2678400000"],
        ),
        (resource_with("queue", json!({"max": 1})), &["max", "max_waiting"]),
        (
            resource_with("lease", json!({"max_ttl_ms": 0})),
            &["lease.max_ttl_ms", "1 to 2678400000"],
        ),
        (
            resource_with("lease", json!({"max_ttl_ms": MONTH_MS + 1})),
            &["lease.max_ttl_ms", "1 to 2678400000"],
        ),
        (
            resource_with("lease", json!({"default_ttl_ms": 0})),
            &["lease.default_ttl_ms", "1 to 2678400000"],
        ),
    ]
}

/// Bodies that are valid in a patch, but not in a put.
fn incomplete_resources() -> [InvalidCase; 3] {
    [
        (json!({"limits": {"a": {"quota": 5}}}), &["limits.a", "kind"]),
        (json!({"limits": {"a": {"kind": "concurrency"}}}), &["limits.a", "quota"]),
        (json!({"limits": {"a": null}}), &["limits.a"]),
    ]
}

#[tokio::test]
async fn rejects_resources_with_invalid_types_or_values() {
    let (node, before) = node().await;
    let client = &node.client;
    let put_and_patch = &[Method::PUT, Method::PATCH][..];
    let invalid = invalid_limits().into_iter().chain(invalid_resources());
    let invalid = invalid.map(|(body, expected)| (put_and_patch, body, expected));
    let incomplete =
        incomplete_resources().map(|(body, expected)| (&put_and_patch[..1], body, expected));

    for (methods, body, expected) in invalid.chain(incomplete) {
        for method in methods {
            let response =
                client.request(method.clone(), "/v1/resources/r", &[], Some(body.clone())).await;
            response.problem(400, "bad-request").assert_detail(expected);
        }
    }

    assert_unchanged(client, &before).await;
}

#[tokio::test]
async fn rejects_inconsistent_resource_definitions() {
    let (node, _) = node().await;
    let client = &node.client;
    let defined = client.get("/v1/resources/r").await.body;
    let limits = |count: usize| {
        let limits =
            (0..count).map(|n| (format!("l{n}"), json!({"kind": "concurrency", "quota": 1})));
        json!({"limits": limits.collect::<serde_json::Map<_, _>>()})
    };

    let single_limit = |limit: Value| json!({"limits": {"a": limit}});
    for (body, expected) in [
        (limits(0), &["limits", "1 to 16"][..]),
        (limits(17), &["limits", "1 to 16"]),
        (single_limit(json!({"kind": "rate", "quota": 5})), &["limits.a.window_ms", "required"]),
        (
            single_limit(json!({"kind": "concurrency", "quota": 5, "window_ms": 5})),
            &["limits.a.window_ms", "rate"],
        ),
        (
            single_limit(json!({"kind": "concurrency", "quota": 5, "burst": 5})),
            &["limits.a.burst", "rate"],
        ),
        (
            single_limit(json!({"kind": "concurrency", "quota": 5, "true_up": "both"})),
            &["limits.a.true_up", "rate"],
        ),
        (
            single_limit(json!({"kind": "concurrency", "quota": 5, "algorithm": "token_bucket"})),
            &["limits.a.algorithm", "rate"],
        ),
        (
            single_limit(json!({"kind": "rate", "quota": 5, "window_ms": 5, "burst": 5})),
            &["limits.a.burst", "token_bucket"],
        ),
        (
            json!({"limits": concurrency(1), "lease": {"default_ttl_ms": 10, "max_ttl_ms": 5}}),
            &["lease.default_ttl_ms"],
        ),
    ] {
        client
            .put("/v1/resources/r", body.clone())
            .await
            .problem(422, "invalid-resource")
            .assert_detail(expected);
        let new = client.put("/v1/resources/new", body).await;
        assert_eq!(new.problem(422, "invalid-resource").body["resource"], "new");
    }
    // A put can keep or inherit fields, so these are decided in the log. They change no definition.
    assert_eq!(client.get("/v1/resources/r").await.body, defined);
    client.get("/v1/resources/new").await.is(404);

    let before = client.group().await;
    let elsewhere = json!({"placement": "nowhere", "limits": concurrency(1)});
    client
        .put("/v1/resources/new", elsewhere)
        .await
        .problem(422, "invalid-resource")
        .assert_detail(&["placement", "local"]);

    assert_unchanged(client, &before).await;
    // 16 limits are allowed, but a patch cannot add a 17th.
    client.put("/v1/resources/new", limits(16)).await.is(201);
    let more = json!({"limits": {"l16": {"kind": "concurrency", "quota": 1}}});

    client
        .patch("/v1/resources/new", more)
        .await
        .problem(422, "invalid-resource")
        .assert_detail(&["limits", "1 to 16"]);
}
