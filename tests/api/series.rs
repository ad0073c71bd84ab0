//! Time series, the limits that block the head of a queue, and the dashboard that shows both.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::requests::node_with;
use crate::harness::{bare_client, concurrency, eventually};

/// Sums the time buckets of one series, skipping those that are null.
fn sum(row: &Value) -> u64 {
    row.as_array().unwrap().iter().filter_map(Value::as_u64).sum()
}

#[tokio::test]
async fn stats_show_when_the_head_of_the_queue_fits_a_full_rate_limit() {
    let node = node_with(json!({
        "tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 100, "window_ms": 10_000}
    }))
    .await;
    node.client.granted("r", json!({"load": 95})).await;
    let waiting = node.client.waiting("r", json!({"load": 50, "priority": 1})).await;
    let stats = node.client.stats("r").await;
    let head = &stats["head"];
    assert_eq!((&head["id"], &head["violated"]), (&json!(waiting.id()), &json!(["tpm"])));
    assert_eq!((&head["load"], &head["priority"]), (&json!(50), &json!(1)));
    assert_eq!(head["needs"], json!({"tpm": 50}));

    // The series response also has the queue heads, but only of resources requested by name.
    let series = node.client.get("/v1/stats?range=1m&resource=r,idle").await.is(200).body.clone();
    assert_eq!(series["heads"]["r"]["violated"], json!(["tpm"]), "{}", series["heads"]);
    assert_eq!(series["heads"].as_object().unwrap().len(), 1);
    let all = node.client.get("/v1/stats?range=1m").await.is(200).body.clone();
    assert!(all.get("heads").is_none());

    // The load of 50 lacks 45 units, which refill in 4.5 s at 10 a second.
    let fits_in_ms = head["fits_in_ms"].as_u64().unwrap();
    assert!((2_000..=4_600).contains(&fits_in_ms), "expected about 4,500 ms: {fits_in_ms}");
    assert_eq!(stats["limits"]["tpm"]["capacity"], 100);
}

#[tokio::test]
async fn ranges_are_bounded_and_after_ms_returns_only_new_buckets() {
    simulate!();
    let node = node_with(concurrency(1)).await;
    for (query, expected) in [
        ("range=7h", "1m to 6h"),
        ("range=1m&sort=size", "queue_depth"),
        ("range=1m&limit=0", "limit"),
        // A response may have at most 250,000 time buckets over all resources.
        ("range=6h&limit=1000", "limit must be at most"),
        ("range=6h&limit=1000&after_ms=0", "limit must be at most"),
        ("range=1m&region=mars", "local"),
        ("range=1m&step=5", "step"),
    ] {
        let response = node.client.get(&format!("/v1/stats?{query}")).await;
        response.problem(400, "bad-request").assert_detail(&[expected]);
    }

    // `limit` counts the resources of the local and the global Raft group together.
    let global = json!({"placement": "global", "limits": concurrency(1)});
    node.client.put("/v1/resources/g", global).await.is(201);
    node.client.post("/v1/resources/g/acquire", json!({})).await.is(200);
    node.client.granted("r", json!({})).await;
    let resource_count = |body: &Value| body["resources"].as_object().unwrap().len();
    eventually("both groups have a series", || async {
        let body = node.client.get("/v1/stats?range=1m").await.is(200).body.clone();
        (resource_count(&body) == 2).then_some(())
    })
    .await;
    let one = node.client.get("/v1/stats?range=1m&limit=1").await.is(200).body.clone();
    assert_eq!(resource_count(&one), 1, "limit must apply to the total of both groups");

    let first = eventually("a bucket has both grants", || async {
        let body = node.client.get("/v1/stats?range=1m").await.is(200).body.clone();
        (sum(&body["total"]["granted"]) == 2).then_some(body)
    });
    let end = first.await["end_ms"].as_u64().unwrap();
    // The query that was too large above is accepted when `after_ms` leaves few buckets.
    let path = format!("/v1/stats?range=6h&limit=1000&after_ms={end}");
    node.client.get(&path).await.is(200);
    let next = eventually("there is a newer bucket", || async {
        let path = format!("/v1/stats?range=1m&region=local&after_ms={end}");
        let body = node.client.get(&path).await.is(200).body.clone();
        let row = body["total"]["held"].as_array().unwrap().clone();
        (!row.is_empty()).then_some((row, body))
    });
    let (row, body) = next.await;
    // Only the few new one-second buckets are returned, and they count only the local lease.
    assert!(row.len() <= 3 && row.iter().all(|held| *held == json!(1)), "{row:?}");
    assert_eq!(body["index"].as_object().unwrap().keys().collect::<Vec<_>>(), ["local"]);
}

#[tokio::test]
async fn the_dashboard_is_served_with_its_content_security_policy() {
    let node = node_with(concurrency(1)).await;
    let http = bare_client();
    let page = http.get(node.url()).send().await.unwrap();
    let policy = page.headers()["content-security-policy"].to_str().unwrap().to_owned();
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert_eq!(page.headers()["content-type"], "text/html");
    let etag = page.headers()["etag"].clone();
    let revalidated = http.get(node.url()).header("if-none-match", etag).send().await.unwrap();
    assert_eq!(revalidated.status(), 304);

    let text = page.text().await.unwrap();
    // The script that the page links to is served too, and may be cached forever.
    let script =
        text.split('"').find(|part| part.ends_with(".js")).unwrap().trim_start_matches('.');
    let script = http.get(format!("{}{script}", node.url())).send().await.unwrap();
    assert_eq!(script.status(), 200);
    assert!(script.headers()["cache-control"].to_str().unwrap().contains("immutable"));
    node.client.get("/assets/none.js").await.problem(404, "not-found");
    node.client.get("/assets/..%2Findex.html").await.problem(404, "not-found");

    // The cluster API reports each node's disk, log size and readiness.
    let nodes = node.client.get("/v1/cluster/nodes").await;
    let report = &nodes.is(200).body["items"][0]["report"];
    assert_eq!(report["disk"]["room"], "enough", "{report}");
    assert!(report["groups"]["local"]["log_bytes"].as_u64().unwrap() > 0, "{report}");
    assert_eq!(report["ready"], true);
}
