//! The present state of all resources. The dashboard's browser tests cover several regions.

use ratequeue_api::path::segment;
use serde_json::{Value, json};

use crate::harness::{Client, Node, concurrency};

async fn overview(client: &Client, query: &str) -> Value {
    client.get(&format!("/v1/overview?{query}")).await.is(200).body.clone()
}

fn names(page: &Value) -> Vec<&str> {
    page["items"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn the_overview_filters_and_sorts_by_the_present_state() {
    let node = Node::start().await;
    let client = &node.client;
    for name in ["a-10", "A-9", "full", "queue"] {
        let body = json!({"limits": concurrency(1)});
        client.put(&format!("/v1/resources/{name}"), body).await.is(201);
    }
    client.define("users", json!({"match": "user:*", "limits": concurrency(2)})).await;
    for name in ["full", "queue", "user:M%25C3%25BCller"] {
        client.granted(name, json!({})).await;
    }
    let acquire = "/v1/resources/queue/acquire";
    client.post(acquire, json!({"wait_ms": 60_000, "hold_ms": 0})).await.is(202);
    client.post(acquire, json!({})).await.is(429);

    let all = overview(client, "").await;
    assert_eq!(names(&all), ["queue", "full", "user:M%C3%BCller", "A-9", "a-10"]);
    let figures = &all["items"][0]["figures"];
    assert_eq!(["queue_depth", "held", "rejected"].map(|it| figures[it].as_u64()), [Some(1); 3]);
    for (query, expected) in [
        ("state=full", &["full"][..]),
        ("state=idle", &["A-9", "a-10"]),
        ("search=M%C3%9CL", &["user:M%C3%BCller"]),
        ("region=global", &[]),
    ] {
        assert_eq!(names(&overview(client, query).await), expected, "{query}");
    }

    let first = overview(client, "sort=name&limit=3").await;
    let cursor = segment(first["next_cursor"].as_str().unwrap());
    let second = overview(client, &format!("sort=name&limit=3&cursor={cursor}")).await;
    assert_eq!(names(&first), ["A-9", "a-10", "full"]);
    assert_eq!(names(&second), ["queue", "user:M%C3%BCller"]);
    assert_eq!((&second["next_cursor"], &second["matching"]), (&Value::Null, &json!(5)));
    let totals = &second["placements"]["local"];
    assert_eq!(["queue_depth", "held"].map(|it| totals[it].as_u64()), [Some(1), Some(3)]);

    for bad in ["state=hot", "sort=size", "limit=0"] {
        client.get(&format!("/v1/overview?{bad}")).await.problem(400, "bad-request");
    }
}
