//! The measured and the estimated part of a bill, and the items of a usage row.

use serde_json::{Value, json};

use crate::harness::billing::{cap, stable_day};
use crate::harness::{Client, Node, concurrency, eventually};

/// A request costs 1,000, a unit of `input` 1, and one of `output` 10.
fn prices() -> Value {
    json!({"one": 1_000_000_000, "input": 1_000_000, "output": 10_000_000, "cache_read": 0})
}

/// Starts a node on which each lane of `r` has its own budget.
async fn node_with(prices: Value) -> Node {
    stable_day().await;
    let node = Node::start().await;
    node.client.define("tenants", json!({"match": "t:*", "limits": cap(1_000_000, "spend")})).await;
    let body = json!({"limits": concurrency(9), "budgets": ["t:{lane}"], "prices": prices});
    node.client.define("r", body).await;
    node
}

/// Returns `[spend, estimated_spend, estimated, billed, unpriced]` of a lane's only row, which must
/// be the same for the day and for the month.
async fn row(client: &Client, lane: &str) -> Value {
    let read = async |period: &str| {
        let query = format!("lane={lane}&period={period}");
        let row =
            eventually("the row has its date", async || client.daily_usage(&query).await.pop());
        let row = row.await;
        json!(["spend", "estimated_spend", "estimated", "billed", "unpriced"].map(|it| &row[it]))
    };
    let month = read("month").await;
    assert_eq!(read("day").await, month);
    month
}

/// Each case is a release of a lease that was charged 1,600, and the resulting [`row`].
fn cases() -> Vec<(Value, Value)> {
    let tokens = json!({"input": 20, "output": 5});
    let all = json!({"one": 1, "input": 20, "output": 5});
    let known = json!({"one": 1, "input": 20, "output": 1});
    vec![
        (json!({"billed": tokens}), json!([1_070, 0, 0, all, null])),
        (json!({"used": tokens}), json!([1_070, 0, 0, all, null])),
        (json!({"billed": tokens, "estimated": true}), json!([1_070, 1_070, 1, null, null])),
        (
            json!({"billed": tokens, "estimated_part": {"output": 4}}),
            json!([1_070, 40, 1, known, null]),
        ),
        // Without a report only the fee is known, and after a failure not even that.
        (json!({}), json!([1_600, 600, 1, {"one": 1}, null])),
        (json!({"outcome": "failed"}), json!([1_600, 1_600, 1, null, null])),
        (json!({"used": {"input": 20}}), json!([1_520, 500, 1, {"one": 1, "input": 20}, null])),
        // A fallback price is an estimate.
        (
            json!({"billed": {"output": 5, "flex_cache_write": 7}}),
            json!([1_057, 7, 1, {"one": 1, "output": 5, "flex_cache_write": 7}, ["flex_cache_write"]]),
        ),
        (
            json!({"billed": {"input": 20, "searches": 2}}),
            json!([1_020, 0, 0, {"one": 1, "input": 20, "searches": 2}, ["searches"]]),
        ),
        // A dimension without even a fallback leaves the reservation, of which the rest is known.
        (
            json!({"billed": {"input": 20, "images": 1}}),
            json!([1_600, 580, 1, {"one": 1, "input": 20, "images": 1}, ["images"]]),
        ),
        (
            json!({"billed": {"input": 700, "images": 1}}),
            json!([1_700, 0, 1, {"one": 1, "input": 700, "images": 1}, ["images"]]),
        ),
        // A stated spend replaces the prices, including the fee.
        (json!({"billed": tokens, "spend": 77}), json!([77, 0, 0, tokens, null])),
        (json!({"billed": tokens, "spend": "0.25"}), json!([250_000, 0, 0, tokens, null])),
        (
            json!({"billed": tokens, "spend": 77, "estimated_part": {"output": 4}}),
            json!([77, 77, 1, {"input": 20, "output": 1}, null]),
        ),
        (
            json!({"billed": tokens, "spend": 77, "estimated_part": {"output": 4}, "estimated_spend": 7}),
            json!([77, 7, 1, {"input": 20, "output": 1}, null]),
        ),
    ]
}

fn request(lane: &str, ttl_ms: u64) -> Value {
    json!({"lane": lane, "load": {"input": 100, "output": 50}, "ttl_ms": ttl_ms})
}

#[tokio::test]
async fn only_the_unknown_part_of_a_bill_is_an_estimate() {
    let node = node_with(prices()).await;
    let client = &node.client;
    for (number, (report, expected)) in cases().into_iter().enumerate() {
        let lane = number.to_string();
        let lease = client.granted("r", request(&lane, 60_000)).await;
        // The second release is a retry.
        for _ in 0..2 {
            let released = client.release_with(&lease, report.clone()).await;
            let estimate = Some(&expected[1]).filter(|estimate| **estimate != 0);
            assert_eq!(released.is(200).body["spend"], expected[0], "{report}");
            assert_eq!(released.body.get("estimated_spend"), estimate, "{report}");
        }
        assert_eq!(row(client, &lane).await, expected, "{report}");
        assert_eq!(client.cap_used(&format!("t:{lane}")).await, expected[0], "{report}");
    }
}

#[tokio::test]
async fn an_expired_lease_is_an_estimate_until_its_late_release() {
    let node = node_with(prices()).await;
    let client = &node.client;
    let mut leases = Vec::new();
    for number in 0..cases().len() {
        leases.push(client.granted("r", request(&number.to_string(), 50)).await);
        assert_eq!(row(client, &number.to_string()).await, json!([1_600, 1_600, 1, null, null]));
    }
    for (number, (report, expected)) in cases().into_iter().enumerate() {
        client.release_with(&leases[number], report.clone()).await.problem(410, "lease-expired");
        assert_eq!(row(client, &number.to_string()).await, expected, "{report}");
        assert_eq!(client.cap_used(&format!("t:{number}")).await, expected[0], "{report}");
    }
}

#[tokio::test]
async fn the_fee_of_a_plain_api_is_measured_without_a_report() {
    let node = node_with(json!({"one": 1_000_000_000})).await;
    let client = &node.client;
    for _ in 0..2 {
        let lease = client.granted("r", json!({"lane": "acme"})).await;
        client.release_with(&lease, json!({})).await.is(200);
    }
    assert_eq!(row(client, "acme").await, json!([2_000, 0, 0, {"one": 2}, null]));
}

#[tokio::test]
async fn the_fee_is_measured_although_the_reported_tokens_have_no_price() {
    let node = node_with(json!({"one": 1_000_000_000})).await;
    let client = &node.client;
    let lease = client.granted("r", json!({"lane": "acme"})).await;
    client.release_with(&lease, json!({"billed": {"audio_input": 9}})).await.is(200);
    let expected = json!([1_000, 0, 0, {"one": 1, "audio_input": 9}, ["audio_input"]]);
    assert_eq!(row(client, "acme").await, expected);
}

#[tokio::test]
async fn a_guess_counts_as_estimated_on_a_resource_without_prices() {
    let node = node_with(prices()).await;
    let client = &node.client;
    client.define("plain", json!({"limits": concurrency(1), "usage_days": 1})).await;
    for guess in [Value::Null, json!({"output": 4})] {
        let lease = client.granted("plain", json!({})).await;
        let report =
            json!({"used": {"output": 5}, "billed": {"output": 5}, "estimated_part": guess});
        client.release_with(&lease, report).await.is(200);
    }
    let row = eventually("the row has its date", async || client.daily_usage("").await.pop()).await;
    assert_eq!([&row["leases"], &row["estimated"]], [2, 1]);
}

#[tokio::test]
async fn a_stated_spend_is_billed_on_a_resource_without_prices() {
    let node = node_with(prices()).await;
    let client = &node.client;
    client.define("plain", json!({"limits": concurrency(1), "usage_days": 1})).await;
    let lease = client.granted("plain", json!({"lane": "acme"})).await;
    let item = json!({"id": lease.id(), "billed": {"input": 3}, "spend": 9, "estimated_spend": 2});
    let batch = client.post("/v1/release:batch", json!({"items": [item]})).await;
    assert_eq!(["spend", "estimated_spend"].map(|it| &batch.body["items"][0][it]), [9, 2]);
    assert_eq!(row(client, "acme").await, json!([9, 2, 1, {"input": 3}, null]));
}

#[tokio::test]
async fn a_late_release_brings_the_first_spend_of_a_day_into_its_month() {
    let node = node_with(prices()).await;
    let client = &node.client;
    client.define("plain", json!({"limits": concurrency(1), "usage_days": 1})).await;
    let lease = client.granted("plain", json!({"lane": "acme", "ttl_ms": 50})).await;
    eventually("the lease has expired", async || client.daily_usage("").await.pop()).await;
    client.release_with(&lease, json!({"spend": 9})).await.problem(410, "lease-expired");
    assert_eq!(row(client, "acme").await, json!([9, 0, 0, null, null]));
}

#[tokio::test]
async fn output_of_another_tier_in_an_extend_is_billed_although_the_request_is_throttled() {
    let node = node_with(prices()).await;
    for (output, spend) in [(0, 0), (1, 1_610)] {
        let lease = node.client.granted("r", request("acme", 60_000)).await;
        node.client.extend(&lease.id(), json!({"used": {"flex_output": output}})).await.is(200);
        let throttled = json!({"outcome": "throttled", "retry_after_ms": 0});
        let released = node.client.release_with(&lease, throttled).await;
        assert_eq!(released.u64("spend"), spend, "{}", released.text);
    }
}

#[tokio::test]
async fn a_contradictory_release_is_rejected_and_leaves_the_lease_held() {
    let node = node_with(prices()).await;
    let lease = node.client.granted("r", request("acme", 60_000)).await;
    for (report, field) in [
        (json!({"estimated_part": {"output": 1}}), "estimated_part"),
        (json!({"billed": {"output": 1}, "estimated_part": {"output": 2}}), "estimated_part"),
        (json!({"billed": {"output": 1}, "estimated_part": {"input": 1}}), "estimated_part"),
        (json!({"estimated_spend": 1}), "estimated_spend"),
        (json!({"spend": 1, "estimated_spend": 2}), "estimated_spend"),
        (json!({"spend": -1}), "spend"),
        (json!({"spend": 0.25}), "spend"),
        (json!({"spend": "25"}), "spend"),
        (json!({"spend": 1, "unused": true}), "spend"),
    ] {
        let rejected = node.client.release_with(&lease, report).await;
        rejected.problem(400, "bad-request").assert_detail(&[field]);
    }
    assert_eq!(node.client.lease(&lease.id()).await.str("state"), "held");
}
