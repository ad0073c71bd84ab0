//! Deleting usage rows with `DELETE /v1/usage`, and the per-request price `prices.one`.

use reqwest::Method;
use serde_json::json;

use crate::harness::{Node, concurrency, eventually};

#[tokio::test]
async fn deleting_usage_reports_row_counts_and_does_not_change_budgets() {
    let node = Node::start().await;
    let client = &node.client;
    let cap = json!({"cap": {"kind": "rate", "quota": 99, "period": "month", "cost": "spend"}});
    client.create("all", cap).await;
    // Prices are per million units, so each request costs 5.
    let fee = json!({"one": 5_000_000});
    let model =
        json!({"limits": concurrency(9), "prices": fee, "budgets": ["all"], "usage_days": 2});
    client.put("/v1/resources/geocode", model).await.is(201);
    for lane in ["acme", "acme", "acme2"] {
        client.release(&client.granted("geocode", json!({"lane": lane})).await.id()).await;
    }
    let lanes = async |period: &str| {
        let page = client.get(&format!("/v1/usage?from=2020-01-01&period={period}")).await.body;
        Vec::from_iter(page["items"].as_array().unwrap().iter().map(|row| row["lane"].clone()))
    };
    eventually("both lanes have a monthly row", async || {
        (lanes("month").await.len() == 2).then_some(())
    })
    .await;

    // Options in a body are rejected in any encoding, and a body without any is accepted.
    for (lane, body, status) in [
        ("acme", r#"{"dry_run": true}"#, 400),
        ("acme", "dry_run=true", 400),
        ("none", "{ }\n", 200),
    ] {
        let path = format!("/v1/usage?placement=local&lane={lane}");
        client.raw(Method::DELETE, &path, &[], body.into()).await.is(status);
    }

    // The lane `acme` has one row of each kind, with two requests. `acme2` must not match.
    let expected = json!({"daily_rows": 1, "monthly_rows": 1, "spend": 10, "next_cursor": null});
    // A dry run reports the same counts as the real deletion, but keeps the rows of both lanes.
    for (flags, lanes_left) in [("&dry_run=true", 2), ("", 1)] {
        let deleted = client.delete(&format!("/v1/usage?placement=local&lane=acme{flags}")).await;
        assert_eq!(deleted.is(200).body, expected);
        assert_eq!([lanes("day").await.len(), lanes("month").await.len()], [lanes_left; 2]);
    }
    assert_eq!(lanes("day").await, ["acme2"]);
    // The budget still counts all three requests.
    assert_eq!(client.get("/v1/resources/all/usage").await.body["limits"]["cap"]["used"], 15);
    let is_audited =
        async || node.stderr().contains("\"query\":\"placement=local&lane=acme\"").then_some(());
    eventually("the audit log has the query of the deletion", is_audited).await;

    // Each case is an invalid deletion, and a part of its error. None of them may delete a row.
    for (query, cause) in [
        ("lane=acme2", "placement"),
        ("placement=mars&lane=acme2", "must be one of"),
        ("placement=local", "prefix, lane or to"),
        ("placement=local&from=2020-01-01", "prefix, lane or to"),
        ("placement=local&prefix=&to=2999-01-01", "prefix must not be empty"),
        ("placement=local&to=tomorrow", "valid date"),
        ("placement=local&lane=acme2&cursor=weeks", "cursor"),
    ] {
        client.delete(&format!("/v1/usage?{query}")).await.is(400).assert_detail(&[cause]);
    }
    assert_eq!(lanes("day").await, ["acme2"]);
}

#[tokio::test]
async fn a_scalar_load_needs_no_price_if_the_only_price_is_per_request() {
    let node = Node::start().await;
    let client = &node.client;
    let model = json!({"limits": concurrency(9), "prices": {"one": 5_000_000}});
    client.put("/v1/resources/geocode", model).await.is(201);
    let id = client.granted("geocode", json!({"load": 7})).await.id();
    let released = client.post(&format!("/v1/leases/{id}/release"), json!({"used": 3})).await;
    // The lease costs only the price per request, which is 5,000,000 per million requests.
    assert_eq!((&released.body["spend"], released.body.get("warnings")), (&json!(5), None));

    // A dimension always needs a price. Once it has one, a scalar load needs `prices.load` too.
    client.acquire("geocode", json!({"load": {"tiles": 1}})).await.is(400);
    client.patch("/v1/resources/geocode", json!({"prices": {"tiles": 1_000}})).await.is(200);
    client.acquire("geocode", json!({})).await.is(400).assert_detail(&["prices.load"]);
}
