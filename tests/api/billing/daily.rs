//! `GET /v1/usage`.

use futures::future::join_all;
use ratequeue_api::path::segment;
use serde_json::{Value, json};

use crate::harness::billing::{prices, stable_day};
use crate::harness::{Client, Node, eventually, rate};

/// Acquires and releases one lease in a lane.
async fn use_once(client: &Client, resource: &str, lane: &str) {
    let lease = client.granted(&segment(resource).to_string(), json!({"lane": lane})).await;
    client.release(&lease.id()).await.is(200);
}

/// Returns a resource definition that retains daily usage for 35 days.
fn with_daily_usage(placement: &str) -> Value {
    json!({"limits": rate(100_000, 60_000), "usage_days": 35, "placement": placement})
}

/// Returns the resource and the lane of each usage row that matches `query`, joined by a space.
async fn row_names(client: &Client, query: &str) -> Vec<String> {
    let name =
        |row: &Value| ["resource", "lane"].map(|field| row[field].as_str().unwrap()).join(" ");
    client.daily_usage(query).await.iter().map(name).collect()
}

#[tokio::test]
async fn a_row_sums_released_and_expired_leases_and_outlives_its_resource() {
    let (day, node) = (stable_day().await, Node::start().await);
    let client = &node.client;
    client.define("r", with_daily_usage("local")).await;
    client.patch("/v1/resources/r", json!({"prices": prices()})).await.is(200);
    let lease = client.granted("r", json!({"load": {"input": 1_000, "output": 3_000}})).await;
    assert!(client.daily_usage("").await.is_empty());
    client.release_with(&lease, json!({"used": {"input": 300, "output": 100}})).await.is(200);
    client.granted("r", json!({"load": {"input": 10}, "ttl_ms": 500})).await;
    eventually("the lease expires", || async {
        (client.stats("r").await["held"] == 0).then_some(())
    })
    .await;
    client.delete("/v1/resources/r").await.is(204);

    // The released lease used 400 units and costs 300 * 2.5 + 100 * 10 = 1,750. The expired lease
    // reported nothing, so it is estimated by its load: 10 units, which cost 25.
    let row = json!({
        "day": day, "resource": "r", "lane": "default", "leases": 2, "used": 410,
        "dimensions": {"input": 310, "output": 100}, "spend": 1_775, "estimated": 1,
        "estimated_spend": 25, "billed": {"input": 300, "output": 100},
    });
    assert_eq!(client.daily_usage("lane=default").await, [row]);
}

#[tokio::test]
async fn rows_are_filtered_and_paged_across_groups() {
    let (day, node) = (stable_day().await, Node::start().await);
    let (client, long, mut all) = (&node.client, "z".repeat(256), Vec::new());
    for (name, placement) in [("a/1", "local"), ("a/2", "global"), (&long, "local")] {
        client.define(name, with_daily_usage(placement)).await;
        for lane in ["x%2Cy", "y+"] {
            use_once(client, name, lane).await;
            all.push(format!("{name} {lane}"));
        }
    }
    // `limit` is the page size. `row_names` reads all pages, so each query returns all rows.
    for query in ["", "limit=1", "limit=3", "from=2000-01-01", &format!("from={day}&to={day}")] {
        assert_eq!(row_names(client, query).await, all, "{query}");
    }
    assert_eq!(row_names(client, "prefix=a%2F&lane=y%2B&limit=1").await, ["a/1 y+", "a/2 y+"]);
    for query in ["prefix=b", "lane=x", "to=2000-01-01", "from=9999-12-31"] {
        assert!(row_names(client, query).await.is_empty(), "{query}");
    }
    // A page that holds exactly all six rows has no next page.
    assert!(client.get("/v1/usage?limit=6").await.is(200).body["next_cursor"].is_null());
}

#[tokio::test]
async fn monthly_and_daily_rows_together_count_each_lease_once() {
    let (day, node) = (stable_day().await, Node::start().await);
    let (client, priced) = (&node.client, json!({"load": 1_000_000}));
    // Each resource gets one lease, then the change, then two more leases. A resource has monthly
    // rows only while it has prices, and daily rows only while `usage_days` is above 0.
    for (name, placement, change) in [
        ("a", "local", json!({"prices": priced})),
        ("b", "local", json!({"usage_days": 1})),
        ("c", "global", json!({"prices": priced})),
        ("d", "local", json!({"prices": priced, "usage_days": 0})),
    ] {
        client.define(name, with_daily_usage(placement)).await;
        use_once(client, name, "x").await;
        client.patch(&format!("/v1/resources/{name}"), change).await.is(200);
        use_once(client, name, "x").await;
        use_once(client, name, "y").await;
    }
    for limit in [1, 2, 100] {
        // `period=auto` combines both kinds of rows, and must count 4 resources * 3 leases.
        let rows = client.daily_usage(&format!("period=auto&limit={limit}")).await;
        assert_eq!(rows.iter().map(|row| row["leases"].as_u64().unwrap()).sum::<u64>(), 12);
        let months = row_names(client, &format!("period=month&from={day}&limit={limit}")).await;
        assert_eq!(months, ["a x", "a y", "c x", "c y", "d x", "d y"]);
    }
    // The `day` of a monthly row is the first of its month. Only the second of these two leases had
    // a price, of 1. Both count as estimated, because they reported no usage.
    let row = json!({
        "day": format!("{}01", &day[..8]), "month": day[..7], "resource": "a", "lane": "x",
        "leases": 2, "used": 2, "dimensions": {}, "spend": 1, "estimated": 2, "estimated_spend": 1,
    });
    assert_eq!(client.daily_usage("period=month&prefix=a&lane=x").await, [row]);

    // Only a query that needs the missing daily rows of `d` gets a warning.
    client.get("/v1/usage").await.warns(&["had no usage_days"]);
    for query in ["period=month", "period=auto", "prefix=a", "to=2020-01-01"] {
        client.get(&format!("/v1/usage?{query}")).await.warns(&[]);
    }
}

#[tokio::test]
async fn a_key_reads_only_the_rows_of_its_resources() {
    let (_, node) = (stable_day().await, Node::with_keys().await);
    let lanes: Vec<_> = (0..70).map(|n| n.to_string()).collect();
    // Each resource gets `count` rows, one per lane: 144 in all.
    for (name, count) in [("a", 70), ("b", 2), ("c", 70), ("d1", 1), ("e", 1)] {
        node.client.define(name, with_daily_usage("local")).await;
        join_all(lanes[..count].iter().map(|lane| use_once(&node.client, name, lane))).await;
    }
    let reader = node.client.scoped("read", &["b", "d*"]).await;
    assert_eq!(row_names(&reader, "limit=1").await, ["b 0", "b 1", "d1 0"]);
    assert_eq!(row_names(&node.client.scoped("read", &["*1"]).await, "").await, ["d1 0"]);
    assert_eq!(row_names(&node.client, "").await.len(), 144);
}

#[tokio::test]
async fn the_error_names_an_invalid_query_parameter() {
    let node = Node::start().await;
    for query in [
        "from=2026-02-29",
        "from=2026-1-1",
        "from=",
        "from=2026-12-02&to=2026-12-01",
        "to=2026-13-01",
        "to=2026-12-01T00:00:00Z",
        "to=-2026-12-01",
        "to=12026-12-01",
        "limit=0",
        "limit=1001",
        "cursor=r",
        "cursor=r,l,x,2026-12-01",
        "prefix=a*",
        "lane=a%20b",
        "day=1",
        "period=week",
    ] {
        let (name, _) = query.split_once('=').unwrap();
        node.client
            .get(&format!("/v1/usage?{query}"))
            .await
            .problem(400, "bad-request")
            .assert_detail(&[name]);
    }
}
