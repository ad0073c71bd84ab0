//! Calendar windows. The limiter's tests cover the reset itself.

use serde_json::{Value, json};

use crate::harness::Node;

/// The longest month: 31 days, plus the hour that the end of daylight saving time adds.
const MONTH_MS_MAX: u64 = (31 * 24 + 1) * 3_600_000;

/// Returns a definition whose only limit, `calls`, allows 2 requests and has these extra fields.
fn limits(fields: Value) -> Value {
    let mut limit = json!({"kind": "rate", "quota": 2, "cost": "one"});
    limit.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    json!({"limits": {"calls": limit}})
}

#[tokio::test]
async fn a_calendar_limit_is_enforced_and_reports_its_reset() {
    let node = Node::start().await;
    let client = &node.client;
    let created = client.put("/v1/resources/r", limits(json!({"period": "month"}))).await;
    let expected = json!({
        "kind": "rate", "algorithm": "fixed_window", "quota": 2, "cost": "one", "true_up": "both",
        "period": "month", "time_zone": "UTC",
    });
    assert_eq!(created.is(201).body["limits"]["calls"], expected);

    let granted = client.granted("r", json!({})).await;
    client.granted("r", json!({})).await;
    let rejected = client.acquire("r", json!({})).await;
    assert_eq!(rejected.problem(429, "limit-exceeded").body["violated"], json!(["calls"]));

    let resets_in_ms = client.stats("r").await["resets_in_ms"]["calls"].as_u64().unwrap();
    assert!((1..=MONTH_MS_MAX).contains(&resets_in_ms), "{resets_in_ms}");
    // The error and the header must give the same time until the reset, to within a minute.
    let is_reset = |ms: u64| ms.abs_diff(resets_in_ms) < 60_000;
    assert!(is_reset(rejected.u64("retry_after_ms")), "{} for {resets_in_ms}", rejected.text);
    let (remaining, reset_s) = granted.header("ratelimit").unwrap().split_once(";t=").unwrap();
    assert!(remaining == "\"calls\";r=1" && is_reset(reset_s.parse::<u64>().unwrap() * 1_000));
    assert!(granted.header("ratelimit-policy").unwrap().contains(";w="));

    let patch = json!({"limits": {"calls": {"quota": 3, "time_zone": "America/Los_Angeles"}}});
    client.patch("/v1/resources/r", patch.clone()).await.problem(409, "usage-would-be-lost");
    let patched = client.patch("/v1/resources/r?discard_usage=true", patch).await;
    assert_eq!(patched.is(200).body["limits"]["calls"]["time_zone"], "America/Los_Angeles");
}

#[tokio::test]
async fn the_error_for_an_invalid_calendar_limit_names_the_field() {
    let node = Node::start().await;
    let client = &node.client;
    let mars = json!({"period": "day", "time_zone": "Mars/Olympus"});
    // Each case is the limit's fields, the status, and the field path that the error must contain.
    for (fields, status, field) in [
        (mars.clone(), 422, "limits.calls.time_zone"),
        (json!({"period": "day", "time_zone": "../etc/passwd"}), 422, "limits.calls.time_zone"),
        (json!({"period": "year"}), 400, "limits.calls.period"),
        (json!({"algorithm": "fixed_window"}), 422, "limits.calls.period"),
        (json!({"period": "day", "window_ms": 1_000}), 422, "limits.calls."),
        (json!({"period": "day", "algorithm": "token_bucket"}), 422, "limits.calls."),
        (json!({"window_ms": 1_000, "time_zone": "UTC"}), 422, "limits.calls.time_zone"),
    ] {
        client.put("/v1/resources/r", limits(fields)).await.is(status).assert_detail(&[field]);
    }
    client.get("/v1/resources/r").await.problem(404, "resource-not-found");

    client.put("/v1/resources/r", limits(json!({"period": "day"}))).await.is(201);
    let patched = client.patch("/v1/resources/r", json!({"limits": {"calls": mars}})).await;
    patched
        .problem(422, "invalid-resource")
        .assert_detail(&["limits.calls.time_zone", "Mars/Olympus"]);
}
