//! Budgets, spend and usage in events, statistics and metrics.

use std::time::Duration;

use ratequeue_api::client::{Client, EventMessage, EventsRequest};
use serde_json::{Value, json};

use crate::api::metrics::{sample, samples};
use crate::harness::billing::{cap, prices};
use crate::harness::{Node, concurrency, eventually};

/// A node with a priced resource `r`, on which each tenant may spend 10,000. Only the lane `acme`
/// has settings. The shadow budget does not exist, and its name has a quote, which a metric label
/// must escape.
async fn priced_node() -> Node {
    let node = Node::start().await;
    let mut limits = cap(10_000, "spend");
    limits["cap"]["algorithm"] = json!("token_bucket");
    node.client.define("tenants", json!({"match": "tenant:*", "limits": limits})).await;
    let resource = json!({
        "limits": concurrency(1), "prices": prices(), "lanes": {"acme": {"weight": 2}},
        "budgets": ["tenant:{lane}"], "shadow_budgets": ["user:{metadata.a\"b}"],
    });
    node.client.define("r", resource).await;
    node
}

/// Returns the body of an acquire whose load costs 7,500.
fn chat_request(lane: &str) -> Value {
    json!({"lane": lane, "load": {"input": 1_000, "output": 500}})
}

/// Returns the body of a release whose usage costs 4,000.
fn usage_report() -> Value {
    json!({"used": {"input": 1_000, "output": 150}})
}

/// Polls `/metrics` until the response contains `line`, and returns the response body.
async fn metrics_with(node: &Node, line: &str) -> String {
    let read = || async {
        Some(node.client.get("/metrics").await.text).filter(|text| text.contains(line))
    };
    eventually(line, read).await
}

#[tokio::test]
async fn events_have_the_budget_the_spend_and_the_dimensions() {
    let (node, timeout) = (priced_node().await, Duration::from_secs(10));
    let mut events =
        Client::new(&node.url(), None, timeout).unwrap().events(&EventsRequest::default());
    // Skip the `ready` message.
    events.next().await.unwrap();
    let lease = node.client.granted("r", chat_request("acme")).await;
    node.client.acquire("r", chat_request("acme")).await.is(429);
    node.client.waiting("r", chat_request("other")).await;
    node.client.patch("/v1/resources/r", json!({"budgets": ["gone"]})).await.is(200);
    node.client.release_with(&lease, usage_report()).await.is(200);

    // One event for each request above. The last event is the waiter's rejection at its turn,
    // because the budget `gone` does not exist.
    for expected in [
        json!({"kind": "granted"}),
        json!({"kind": "rejected", "reason": "limit-exceeded", "budget": "tenant:acme"}),
        json!({"kind": "queued"}),
        json!({"kind": "limit_changed"}),
        json!({"kind": "released", "spend": 4_000, "dimensions": usage_report()["used"]}),
        json!({"kind": "rejected", "reason": "resource-not-found", "budget": "gone"}),
    ] {
        let message = tokio::time::timeout(timeout, events.next()).await.unwrap().unwrap();
        let EventMessage::Event(event) = message else { panic!("{message:?}") };
        for field in ["kind", "reason", "budget", "spend", "dimensions"] {
            assert_eq!(json!(event)[field], expected[field], "{event:?}");
        }
    }
}

#[tokio::test]
async fn metrics_and_statistics_show_actual_usage_and_budgets() {
    let node = priced_node().await;
    let client = &node.client;
    let throttled = json!({"outcome": "throttled"});
    for (lane, report) in
        [("acme", usage_report()), ("b", usage_report()), ("default", json!({})), ("c", throttled)]
    {
        client.release_with(&client.granted("r", chat_request(lane)).await, report).await.is(200);
    }
    client.acquire("r", chat_request("acme")).await.is(429);

    let text = metrics_with(&node, r#"budget="tenant:{lane}",shadow="false"} 1"#).await;
    // Each case is a metric, a part of its labels, and its value. The lanes without settings are
    // summed as `(other)`: `b` costs 4,000, `default` reports nothing and keeps its 7,500, and the
    // throttled `c` counts nothing.
    for (metric, labels, value) in [
        // All four grants count against the missing shadow budget.
        ("over_budget", r#""r",budget="user:{metadata.a\"b}",shadow="true""#, 4),
        ("spend", r#""r",lane="acme""#, 4_000),
        ("spend", r#""r",lane="(other)""#, 11_500),
        ("lane_used", r#""r",lane="acme""#, 1_150),
        ("dimension_used", r#""r",lane="acme",dimension="output""#, 150),
        ("dimension_used", r#""r",lane="(other)",dimension="input""#, 2_000),
        // A grant counts only for the acquired resource, not for its budgets.
        ("acquires", r#""tenant:*",outcome="granted""#, 0),
        ("usage_overflow", r#""local""#, 0),
    ] {
        let found = sample(&text, &format!("ratequeue_{metric}_total"), &[labels]);
        assert_eq!(found, f64::from(value), "{metric} {labels}");
    }
    // `acme` and `b` are each refunded 3,500, and `c` 7,500. The sum can be below 14,500, because a
    // token bucket does not refund the part of a charge that it has already refilled.
    let refunded = sample(&text, "ratequeue_refunded_units_total", &["tenant:*"]);
    assert!((14_000.0..=14_500.0).contains(&refunded), "{refunded}");

    // `acme` has spent 4,000 of 10,000. `counts_spend` is set only for a limit named `spend_per_*`.
    let cap = &client.stats("tenant:acme").await["limits"]["cap"];
    assert_eq!((&cap["quota_used"], &cap["counts_spend"]), (&json!(4_000), &json!(null)));
    eventually("the history has the budget's utilization", || async {
        let series = client.get("/v1/stats?resource=tenant:acme").await;
        let history = &series.is(200).body["resources"]["tenant:acme"]["quota_utilization"]["cap"];
        (history.as_array()?.last()? == 0.4).then_some(())
    })
    .await;
}

#[tokio::test]
async fn clients_cannot_add_series_without_bound() {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    for name in (0..20).map(|n| format!("n{n}")) {
        let lease = node.client.granted("r", json!({"lane": name, "load": {&name: 1}})).await;
        node.client.release(&lease.id()).await.is(200);
    }
    let text = metrics_with(&node, r#"dimension="(other)"} 4"#).await;
    // Of the 20 dimensions, 16 get their own series, and the other 4 share the series `(other)`.
    assert_eq!(samples(&text, "ratequeue_dimension_used_total").len(), 16 + 1);
}

#[tokio::test]
async fn the_series_of_a_budget_count_its_rejections_separately() {
    let node = priced_node().await;
    let client = &node.client;
    let first = client.granted("r", chat_request("other")).await;
    let second = client.waiting("r", chat_request("acme")).await;
    // The budget rejects one request in the queue, and one on its arrival.
    client.waiting("r", chat_request("acme")).await;
    for lease in [first, second] {
        client.release_with(&lease, json!({})).await.is(200);
    }
    client.acquire("r", chat_request("acme")).await.is(429);

    let sum = |row: &Value| row.as_array().into_iter().flatten().filter_map(Value::as_u64).sum();
    // `rejected` counts on the requested resource, and `rejected_as_budget` on the budget at fault.
    let sums = |counts: &Value| -> [u64; 2] {
        [sum(&counts["rejected"]), sum(&counts["rejected_as_budget"])]
    };
    let series = eventually("the rejections are in the series", async || {
        let series = client.get("/v1/stats?range=1m").await.body;
        (sums(&series["total"]) == [2, 2]).then_some(series)
    })
    .await;
    for (name, expected) in [("r", [2, 0]), ("tenant:acme", [0, 2]), ("tenant:other", [0, 0])] {
        assert_eq!(sums(&series["resources"][name]), expected, "{name}");
    }
}
