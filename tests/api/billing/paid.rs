//! Paid work must have a price, and is billed only once.

use serde_json::{Value, json};

use crate::harness::billing::{cap, prices, stable_day};
use crate::harness::{Client, Node, concurrency, eventually};

/// Starts a node on which `r` has the prices of tokens, and charges the budgets `tenant` and `total`.
async fn node() -> Node {
    stable_day().await;
    let node = Node::start().await;
    for name in ["tenant", "total"] {
        node.client.create(name, cap(10_000, "spend")).await;
    }
    let body =
        json!({"limits": concurrency(9), "budgets": ["tenant", "total"], "prices": prices()});
    node.client.define("r", body).await;
    node
}

/// Returns the usage of both budgets, and the leases, the spend and the items of the only row.
async fn books(client: &Client) -> Value {
    let row = eventually("the row has its date", async || client.daily_usage("").await.pop()).await;
    let [tenant, total] = [client.cap_used("tenant").await, client.cap_used("total").await];
    json!([tenant, total, row["leases"], row["spend"], row["billed"]])
}

#[tokio::test]
async fn work_without_a_price_is_rejected_under_a_cap_on_spend() {
    let node = node().await;
    let client = &node.client;
    let speech = json!({"load": {}, "priced_by": ["characters", "one"]});
    let rejected = client.acquire("r", speech.clone()).await;
    rejected.problem(400, "bad-request").assert_detail(&["characters"]);
    assert_eq!(rejected.str("field"), "prices");

    // Any of the prices covers it, even one of 0.
    for prices in [json!({"characters": 0}), json!({"characters": null, "one": 5_000_000})] {
        client.patch("/v1/resources/r", json!({"prices": prices})).await.is(200);
        client.granted("r", speech.clone()).await;
    }
    let rejected = client.acquire("r", json!({"load": {}, "priced_by": []})).await;
    assert_eq!(rejected.problem(400, "bad-request").str("field"), "prices");
}

#[tokio::test]
async fn work_without_a_price_passes_where_no_money_is_capped() {
    let node = node().await;
    node.client.create("requests", cap(9, "one")).await;
    for budgets in
        [json!({"budgets": ["requests"]}), json!({"budgets": [], "shadow_budgets": ["tenant"]})]
    {
        node.client.patch("/v1/resources/r", budgets).await.is(200);
        node.client.granted("r", json!({"load": {}, "priced_by": []})).await;
    }
}

#[tokio::test]
async fn a_paid_lease_charges_only_its_other_budgets_and_is_not_invoiced() {
    let paid = json!({"paid": ["tenant"]});
    for (on_acquire, on_release) in [(paid.clone(), json!({})), (json!({}), paid)] {
        let node = node().await;
        let (mut request, mut report) = (on_acquire, on_release);
        (request["load"], report["billed"]) = (json!({"output": 500}), json!({"output": 100}));
        let lease = node.client.granted("r", request).await;
        // The second release is a retry.
        for _ in 0..2 {
            assert_eq!(node.client.release_with(&lease, report.clone()).await.u64("spend"), 0);
            assert_eq!(books(&node.client).await, json!([0, 1_000, 1, 0, null]), "{report}");
        }
    }
}

#[tokio::test]
async fn a_missing_price_is_reported_before_an_exhausted_budget() {
    let node = node().await;
    node.client.granted("r", json!({"load": {"output": 1_000}})).await;
    let rejected = node.client.acquire("r", json!({"load": {}, "priced_by": ["seconds"]})).await;
    assert_eq!(rejected.problem(400, "bad-request").str("field"), "prices");
}

#[tokio::test]
async fn a_paid_lease_without_prices_is_not_billed_for_its_stated_spend() {
    let node = node().await;
    node.client.define("plain", json!({"limits": concurrency(1), "usage_days": 1})).await;
    let lease = node.client.granted("plain", json!({"paid": ["tenant"]})).await;
    assert_eq!(node.client.release_with(&lease, json!({"spend": 9})).await.u64("spend"), 0);
}

#[tokio::test]
async fn a_budget_that_was_paid_does_not_reject_the_same_request() {
    let node = node().await;
    let client = &node.client;
    client.granted("r", json!({"load": {"output": 1_000}})).await;
    let request = |paid: &[&str]| json!({"load": {"output": 1_000}, "paid": paid});
    let rejected = client.acquire("r", request(&["tenant"])).await;
    rejected.assert_budget_problem("total", 429, "limit-exceeded");
    assert_eq!(client.granted("r", request(&["tenant", "total"])).await.u64("spend"), 0);
}
