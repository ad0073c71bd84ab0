//! The spend of a lease.
//!
//! With the harness's `prices()`, a token of `input` costs 2.5, one of `output` 10, and one of
//! `cache_read` 1.25.

use serde_json::{Value, json};

use crate::harness::billing::{cap, prices};
use crate::harness::{ApiResponse, Client, Node, rate};

/// A node with a priced resource `r` and its budget `money`.
async fn priced_node(limits: Value) -> Node {
    let node = Node::start().await;
    node.client.create("money", cap(1_000_000, "spend")).await;
    node.client
        .define("r", json!({"limits": limits, "budgets": ["money"], "prices": prices()}))
        .await;
    node
}

/// Acquires a lease whose load is 1,500 tokens and costs 7,500.
async fn acquire_chat(client: &Client) -> ApiResponse {
    client.granted("r", json!({"load": {"input": 1_000, "output": 500}, "wait_ms": 10_000})).await
}

#[tokio::test]
async fn billed_usage_is_charged_at_the_prices_of_the_grant() {
    let node = priced_node(rate(90_000, 60_000)).await;
    let client = &node.client;
    let lease = acquire_chat(client).await;
    assert_eq!((lease.u64("spend"), &lease.body["charged"]), (7_500, &json!({"tpm": 1_500})));
    assert_eq!(lease.body["budgets"], json!({"money": {"cap": 7_500}}));

    // The new price does not apply to the held lease: 200 * 2.5 + 800 * 1.25 + 100 * 10 = 2,500.
    // The second release is a retry.
    client.patch("/v1/resources/r", json!({"prices": {"output": 1_000}})).await.is(200);
    let billed = json!({"input": 200, "cache_read": 800, "output": 100});
    for _ in 0..2 {
        let released = client.release_with(&lease, json!({"billed": billed})).await;
        assert_eq!(released.warns(&[]).u64("spend"), 2_500);
    }
    // `billed` changes only the spend, so the limit still counts the load.
    assert_eq!(client.stats("r").await["limits"]["tpm"]["used"], 1_500);

    // Clients report a provider's 400 as a failure with nothing billed, which adds no spend.
    let item =
        json!({"id": acquire_chat(client).await.id(), "outcome": "failed", "billed": {"input": 0}});
    let batch = client.post("/v1/release:batch", json!({"items": [item]})).await;
    assert_eq!(batch.body["items"][0]["spend"], 0, "{}", batch.text);
    assert_eq!(client.cap_used("money").await, 2_500);
}

#[tokio::test]
async fn a_throttled_lease_is_free_unless_its_retry_succeeds() {
    let node = priced_node(rate(90_000, 60_000)).await;
    let client = &node.client;
    // An extend reports a 429. The release then reports either nothing or a successful retry.
    for (report, spend) in [(json!({}), 0), (json!({"outcome": "ok"}), 7_500)] {
        let lease = acquire_chat(client).await;
        client
            .extend(&lease.id(), json!({"outcome": "throttled", "retry_after_ms": 1}))
            .await
            .is(200);
        assert_eq!(client.release_with(&lease, report).await.u64("spend"), spend);
        assert_eq!(client.cap_used("money").await, spend);
    }
}

#[tokio::test]
async fn an_unpriced_load_is_rejected_and_an_unpriced_report_warns() {
    let node = priced_node(cap(100, "one")).await;
    let client = &node.client;
    for (load, expected) in [
        (json!(5), "prices.load"),
        (json!({"images": 1}), "prices.images"),
        (json!({"spend": 1}), "spend"),
    ] {
        client
            .acquire("r", json!({"load": load}))
            .await
            .problem(400, "bad-request")
            .assert_detail(&["load", expected]);
    }
    // This load is valid, but its price of 10 * 2^52 exceeds the largest amount, 2^53.
    let huge = client.acquire("r", json!({"load": {"output": 1_u64 << 52}})).await;
    huge.problem(422, "load-exceeds-capacity").assert_detail(&["spend"]);

    let lease = acquire_chat(client).await;
    // Invalid: a number, an empty map, a negative amount, a capital letter, and a sum above 2^53.
    for billed in [
        json!(5),
        json!({}),
        json!({"input": -1}),
        json!({"Input": 1}),
        json!({"a": 1_u64 << 53, "b": 1}),
    ] {
        let released = client.release_with(&lease, json!({"billed": billed})).await;
        released.problem(400, "bad-request").assert_detail(&["billed"]);
    }
    // A report with an unpriced dimension gets a warning, and the lease keeps its spend.
    client.extend(&lease.id(), json!({"used": {"images": 1}})).await.warns(&["prices.images"]);
    client.extend(&lease.id(), json!({})).await.warns(&[]);
    let released = client.release_with(&lease, json!({"billed": {"audio": 1}})).await;
    assert_eq!(released.warns(&["prices.audio"]).u64("spend"), 7_500);
    assert_eq!(client.cap_used("money").await, 7_500);
}

#[tokio::test]
async fn spend_and_priced_dimensions_cause_no_warning() {
    let node = priced_node(cap(90_000, "output")).await;
    let client = &node.client;
    // No limit of `r` counts `input`, but it has a price, so it is not taken for a typo.
    let lease = client.granted("r", json!({"load": {"input": 5}})).await;
    client.release_with(lease.warns(&[]), json!({"used": {"input": 4}})).await.warns(&[]);
    // From the tenth load that omits a limit's dimension, a node normally warns. `spend` is exempt,
    // because prices supply it.
    client.patch("/v1/resources/money", json!({"limits": rate(100, 60_000)})).await.warns(&[]);
    for _ in 0..11 {
        client.granted("money", json!({"load": {"input": 1}})).await.warns(&[]);
    }
    assert_eq!(client.stats("r").await["recent"]["usage_warnings"], 0);
}

#[tokio::test]
async fn counts_spend_depends_on_both_the_name_and_the_cost_of_a_limit() {
    let node = priced_node(rate(90_000, 60_000)).await;
    let client = &node.client;
    let limit = |cost| cap(5_000, cost)["cap"].clone();
    let mut limits = json!({"spend_per_hour": limit("spend"), "spend_per_call": limit("one")});
    limits["spend_per_hour"]["quota"] = json!("0.005");
    client.patch("/v1/resources/money", json!({"limits": limits})).await.is(200);
    let stats = client.stats("money").await;
    for (name, is_money) in [("spend_per_hour", true), ("spend_per_call", false), ("cap", false)] {
        assert_eq!(stats["limits"][name]["counts_spend"] == true, is_money, "{name}");
    }
    // 600 output tokens cost 6,000, which can never fit `spend_per_hour`.
    let rejected = client.acquire("r", json!({"load": {"output": 600}})).await;
    rejected
        .assert_budget_problem("money", 422, "load-exceeds-capacity")
        .assert_detail(&["at most 5000", "millionths"]);
}

#[tokio::test]
async fn counted_units_correct_the_limits_but_not_the_spend() {
    let node = priced_node(rate(90_000, 60_000)).await;
    let client = &node.client;
    let lease = acquire_chat(client).await;
    let invalid = client.release_with(&lease, json!({"counted": -1})).await;
    invalid.problem(400, "bad-request").assert_detail(&["counted"]);

    // The limit follows `counted`, so 500 of the 1,500 units are refunded. The spend follows
    // `used`: 1,000 * 2.5 + 800 * 10 = 10,500.
    let report = json!({"used": {"input": 1_000, "output": 800}, "counted": 1_000});
    let released = client.release_with(&lease, report).await;
    assert_eq!(released.warns(&[]).body["refunded"], json!({"tpm": 500}));
    assert_eq!(client.stats("r").await["limits"]["tpm"]["used"], 1_000);
    assert_eq!(client.cap_used("money").await, 10_500);
}

#[tokio::test]
async fn a_misspelled_dimension_in_counted_gets_a_warning() {
    let node = Node::start().await;
    node.client.create("r", cap(90_000, "input")).await;
    let report = json!({"used": {"input": 5}, "counted": {"inptu": 5}});
    let released = node.client.release_with(&acquire_chat(&node.client).await, report).await;
    released.warns(&["counts any dimension in counted (inptu)"]);
}

#[tokio::test]
async fn counted_window_ms_restricts_counted_units_to_limits_up_to_that_window() {
    let node = Node::start().await;
    let client = &node.client;
    let limit_per = |ms: u64| json!({"kind": "rate", "quota": 90_000, "window_ms": ms});
    client.create("r", json!({"tpm": limit_per(60_000), "tpd": limit_per(86_400_000)})).await;

    // Without `counted_window_ms`, both limits follow `counted`, and refund 1,500 - 1,000.
    let mut report = json!({"used": 100, "counted": 1_000});
    let released = client.release_with(&acquire_chat(client).await, report.clone()).await;
    assert_eq!(released.body["refunded"], json!({"tpm": 500, "tpd": 500}));

    let lease = acquire_chat(client).await;
    report["counted_window_ms"] = json!(-1);
    let invalid = client.release_with(&lease, report.clone()).await;
    invalid.problem(400, "bad-request").assert_detail(&["counted_window_ms"]);
    // The daily limit has a longer window, so it follows `used`, and refunds 1,500 - 100.
    report["counted_window_ms"] = json!(60_000);
    let released = client.release_with(&lease, report).await;
    assert_eq!(released.body["refunded"], json!({"tpm": 500, "tpd": 1_400}));
}

#[tokio::test]
async fn spend_beyond_a_cap_counts_in_full() {
    let node = priced_node(cap(100, "one")).await;
    let client = &node.client;
    let report = json!({"used": {"input": 0, "output": 600_000}});
    client.release_with(&acquire_chat(client).await, report).await.is(200);
    assert_eq!(client.cap_used("money").await, 6_000_000);

    client
        .patch("/v1/resources/money", json!({"limits": {"cap": {"quota": 6_007_500}}}))
        .await
        .is(200);
    acquire_chat(client).await;
    let rejected = client.acquire("r", json!({"load": {"output": 1}})).await;
    rejected.assert_budget_problem("money", 429, "limit-exceeded");

    let usage = json!({"used": {"cap": 50_000_000}});
    client.post("/v1/resources/money/usage", usage).await.is(200);
    assert_eq!(client.cap_used("money").await, 50_000_000);
}
