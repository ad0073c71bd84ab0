//! Tenants, earmarks and itemized bills, through a relay and on the copies of a global budget.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::{EU, US, local_regions};
use crate::cluster::{Cluster, GLOBAL};
use crate::harness::billing::{prices, stable_day};
use crate::harness::{ApiResponse, Client, concurrency, eventually};

/// Starts node 1 with the resource `eu`, and node 2 with `us` and `us-2`. Each tenant may spend 10,000 a month
/// on all together.
async fn two_regions() -> Cluster {
    stable_day().await;
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    for node in [1, 2] {
        let is_raised = async || cluster.at(node).is_at_max_level().await.then_some(());
        eventually("the feature level is raised", is_raised).await;
    }
    let cap = json!({"kind": "rate", "quota": 10_000, "period": "month", "cost": "spend"});
    let tenants = json!({
        "match": "tenant:*", "limits": {"cap": cap}, "placement": GLOBAL, "regional_copies": true,
    });
    cluster.at(1).define("tenants", tenants).await;
    for (name, placement) in [("eu", EU), ("us", US), ("us-2", US)] {
        let model = json!({
            "limits": concurrency(9), "budgets": ["tenant:{lane}"], "prices": prices(),
            "placement": placement,
        });
        cluster.at(1).define(name, model).await;
    }
    cluster
}

/// Returns an acquire that is charged 100, and can cost up to 10,000.
fn chat() -> Value {
    json!({"lane": "acme", "load": {"output": 10}, "earmark": {"output": 1_000}})
}

async fn await_spend(client: &Client, spend: u64) {
    let is_counted = async || (client.cap_used("tenant:acme").await == spend).then_some(());
    eventually("the global budget has the spend", is_counted).await;
}

/// Sends an acquire of `us` alone, in a pool and in a batch, and returns the three bodies.
async fn acquire_each_way(client: &Client, body: Value) -> [Value; 3] {
    let (mut item, mut pool) = (body.clone(), body.clone());
    (item["resource"], pool["any_of"]) = (json!("us"), json!(["us", "us-2"]));
    let mut batch = client.post("/v1/acquire:batch", json!({"items": [item]})).await;
    let pooled = client.post("/v1/acquire", pool).await;
    [client.acquire("us", body).await.body, pooled.body, batch.body["items"][0].take()]
}

#[tokio::test]
async fn an_earmark_binds_its_own_region_and_is_never_reported() {
    simulate!();
    let cluster = two_regions().await;
    let (eu, us) = (cluster.at(1), cluster.at(2));
    let assert_earmarked = |response: ApiResponse| {
        assert_eq!(response.is(429).body["violated"], json!(["earmark:cap"]));
    };
    let first = eu.granted("eu", chat()).await;
    await_spend(us, 100).await;
    assert_earmarked(eu.acquire("eu", chat()).await);

    us.granted("us", chat()).await;
    await_spend(eu, 200).await;
    // The exchange of reports has left each copy its own earmark.
    assert_earmarked(eu.acquire("eu", chat()).await);
    assert_earmarked(us.acquire("us", chat()).await);
    eu.release_with(&first, json!({"used": {"output": 3}})).await.is(200);
    eu.granted("eu", chat()).await;
    await_spend(us, 230).await;
}

#[tokio::test]
async fn a_relay_passes_on_the_fields_of_an_acquire_and_of_its_rejection() {
    simulate!();
    let cluster = two_regions().await;
    let relay = cluster.at(1);
    relay.granted("us", chat()).await;
    // Each case is a request, and some fields of its response.
    for (request, expected) in [
        (json!({"load": {}}), json!({"budget": "tenant:{lane}", "field": "lane"})),
        (json!({"load": {"output": 1}, "lane": "default"}), json!({"spend": 10})),
        (json!({"load": {}, "lane": "b", "priced_by": ["seconds"]}), json!({"field": "prices"})),
        (
            chat(),
            json!({"budget": "tenant:acme", "violated": ["earmark:cap"], "retry_after_ms": 100}),
        ),
        (
            json!({"load": {"output": 9_000}, "lane": "b", "paid": ["tenant:b"]}),
            json!({"spend": 0}),
        ),
    ] {
        for response in acquire_each_way(relay, request.clone()).await {
            for (field, value) in expected.as_object().unwrap() {
                assert_eq!(response[field], *value, "{request}: {response}");
            }
        }
    }
}

#[tokio::test]
async fn a_relay_passes_on_the_parts_of_a_bill() {
    simulate!();
    let cluster = two_regions().await;
    let relay = cluster.at(1);
    let billed = json!({"output": 5, "searches": 1});
    for (mut report, expected) in [
        (json!({"billed": billed, "estimated_part": {"output": 2}}), json!([50, 20])),
        (json!({"spend": 70, "estimated_spend": 7}), json!([70, 7])),
        (json!({"billed": billed, "paid": ["tenant:acme"]}), json!([0, null])),
    ] {
        let single = relay.release_with(&relay.granted("us", chat()).await, report.clone()).await;
        report["id"] = json!(relay.granted("us", chat()).await.id());
        let batch = relay.post("/v1/release:batch", json!({"items": [report]})).await;
        for body in [&single.body, &batch.body["items"][0]] {
            assert_eq!(json!([body["spend"], body["estimated_spend"]]), expected, "{body}");
        }
    }
    await_spend(relay, 240).await;
    for period in ["day", "month"] {
        let row = &relay.daily_usage(&format!("period={period}")).await[0];
        let shown = ["spend", "estimated_spend", "billed", "unpriced"].map(|field| &row[field]);
        assert_eq!(json!(shown), json!([240, 54, {"output": 6, "searches": 2}, ["searches"]]));
    }
}
