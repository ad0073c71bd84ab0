//! The fullest and the paused instances of a template.

use std::fmt::Display;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_api::path::segment;
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::harness::{Client, Node, concurrency, rate};

const STATS: &str = "/v1/templates/tenants/stats";
const WEEK_MS: u64 = 7 * 86_400_000;

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap()).collect()
}

async fn define_tenants(client: &Client, limits: Value) {
    client.define("tenants", json!({"match": "tenant:*", "limits": limits})).await;
}

async fn pause(client: &Client, name: &str) {
    client.post(&format!("/v1/resources/{name}/pause"), json!({"reason": "unpaid"})).await.is(200);
}

/// Charges `tenant:NAME` for each name, in batches.
async fn charge(client: &Client, loads: impl IntoIterator<Item = (impl Display, u64)>) {
    let item = |(name, load)| json!({"resource": format!("tenant:{name}"), "load": load});
    for items in loads.into_iter().map(item).collect::<Vec<_>>().chunks(250) {
        client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
    }
}

/// Reads the pages from a cursor on.
async fn pages(client: &Client, query: &str, mut cursor: Option<String>) -> Vec<Value> {
    let mut all = Vec::new();
    loop {
        let path = format!("{STATS}?{query}&cursor={}", segment(&cursor.unwrap_or_default()));
        let page = client.get(&path).await.is(200).body.clone();
        cursor = page["next_cursor"].as_str().map(str::to_owned);
        all.push(page);
        if cursor.is_none() {
            return all;
        }
    }
}

fn joined<'a>(pages: &'a [Value], list: &str) -> Vec<&'a str> {
    pages.iter().flat_map(|page| names(&page[list])).collect()
}

#[tokio::test]
async fn the_fullest_are_ranked_by_their_own_caps() {
    let node = Node::start().await;
    let client = &node.client;
    define_tenants(client, rate(1_000, WEEK_MS)).await;
    // These match `tenant:*` or sort next to it, but belong to no template or to another.
    client.define("pro", json!({"match": "tenant:pro:*", "limits": rate(1, WEEK_MS)})).await;
    for name in ["tenant:pro:own", "tenants"] {
        client.create(name, rate(1, WEEK_MS)).await;
    }
    for name in ["tenant:pro:own", "tenant:pro:1", "tenants"] {
        client.granted(name, json!({})).await;
    }

    // More than two of the longest pages.
    let mut random = StdRng::seed_from_u64(7);
    let mut tenants = Vec::new();
    for n in 0..2_250 {
        let (name, quota) = (format!("tenant:{n}"), if n % 200 == 0 { 250 } else { 1_000 });
        if quota != 1_000 {
            client.create(&name, rate(quota, WEEK_MS)).await;
        }
        tenants.push((name, random.random_range(1..=quota), quota));
    }
    charge(client, tenants.iter().map(|(_, used, _)| *used).enumerate()).await;

    let all = pages(client, "limit=1000", None).await;
    let stats = &all[0];
    tenants.sort_by_key(|(name, used, quota)| (1_000 - used * 1_000 / quota, name.clone()));
    let expected =
        tenants.iter().map(|(name, used, quota)| json!([name, used, quota, *quota != 1_000]));
    let listed = all.iter().flat_map(|page| page["fullest"].as_array().unwrap());
    let listed =
        listed.map(|it| json!([it["name"], it["used"], it["capacity"], it["override"] == true]));
    assert_eq!(listed.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    let low = tenants.iter().filter(|(_, used, quota)| used * 5 >= quota * 4).count();
    assert_eq!(json!([stats["scanned"], stats["nearly_exhausted"]]), json!([2_250, low]));
    assert_eq!(names(&client.get(STATS).await.body["fullest"]), names(&stats["fullest"])[..20]);
    let nearly_exhausted = pages(client, "limit=200&min_utilization=0.8", None).await;
    assert_eq!(joined(&nearly_exhausted, "fullest"), joined(&all, "fullest")[..low]);
}

#[tokio::test]
async fn a_cap_that_runs_out_goes_before_a_full_slot_and_pauses_need_no_usage() {
    let node = Node::start().await;
    let client = &node.client;
    let mut limits = rate(100, WEEK_MS);
    limits["slot"] = json!({"kind": "concurrency", "quota": 1});
    define_tenants(client, limits).await;
    client.granted("tenant:busy", json!({})).await;
    client.release(&client.granted("tenant:low", json!({"load": 80})).await.id()).await;
    let lease = client.granted("tenant:a-throttled", json!({})).await;
    let throttled = json!({"outcome": "throttled", "retry_after_ms": 60_000, "used": 0});
    client.release_with(&lease, throttled).await.is(200);
    pause(client, "tenant:unpaid").await;

    let stats = client.get(STATS).await.is(200).body.clone();
    assert_eq!(names(&stats["fullest"])[..2], ["tenant:low", "tenant:busy"]);
    assert!(!names(&stats["fullest"]).contains(&"tenant:unpaid"), "{stats}");
    assert_eq!([&stats["fullest"][0]["limit"], &stats["fullest"][1]["limit"]], ["tpm", "slot"]);
    assert_eq!(names(&stats["paused"]), ["tenant:unpaid", "tenant:a-throttled"]);
    assert_eq!(stats["paused"][0]["paused"]["reason"], "unpaid");
    let first = client.get(&format!("{STATS}?limit=1")).await.body;
    assert_eq!((names(&first["paused"]).len(), &first["paused_count"]), (1, &json!(2)));
}

#[tokio::test]
async fn a_scan_is_reused_until_the_template_changes() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    define_tenants(client, concurrency(1)).await;
    let start = std::time::Instant::now();
    assert_eq!(client.get(STATS).await.u64("paused_count"), 0);
    pause(client, "tenant:acme").await;
    let count = client.get(STATS).await.u64("paused_count");
    assert!(count == 0 || start.elapsed().as_secs() >= 10);

    client.patch("/v1/templates/tenants", json!({"queue": {"max_waiting": 7}})).await.is(200);
    assert_eq!(client.get(STATS).await.u64("paused_count"), 1);
    client.delete("/v1/templates/tenants?discard_usage=true").await.is(204);
    client.get(STATS).await.problem(404, "template-not-found");
    define_tenants(client, concurrency(1)).await;
    assert_eq!(client.get(STATS).await.u64("scanned"), 0);
}

#[tokio::test]
async fn the_key_must_read_every_name_of_the_template() {
    let node = Node::with_keys().await;
    let client = &node.client;
    define_tenants(client, concurrency(1)).await;
    client.scoped("read", &["tenant:*"]).await.get(STATS).await.is(200);
    // The result is cached by now.
    for (action, pattern) in [("read", "tenant:a*"), ("read", "other"), ("acquire", "*")] {
        client.scoped(action, &[pattern]).await.get(STATS).await.problem(403, "forbidden");
    }
}

#[tokio::test]
async fn one_cursor_continues_both_lists_and_the_minimum_filters_only_the_fullest() {
    let node = Node::start().await;
    let client = &node.client;
    define_tenants(client, rate(1_000, WEEK_MS)).await;
    charge(client, [("a", 799), ("b", 800), ("c", 1_000)]).await;
    let paused = ["tenant:a", "tenant:x", "tenant:y", "tenant:z"];
    for name in paused {
        pause(client, name).await;
    }

    for (min, fullest) in [
        ("0", &["tenant:c", "tenant:b", "tenant:a"][..]),
        ("0.8", &["tenant:c", "tenant:b"]),
        ("1", &["tenant:c"]),
    ] {
        let all = pages(client, &format!("limit=2&min_utilization={min}"), None).await;
        assert_eq!(
            (joined(&all, "fullest"), joined(&all, "paused")),
            (fullest.into(), paused.into())
        );
        let counts = all.iter().map(|page| json!([page["scanned"], page["nearly_exhausted"]]));
        assert_eq!(counts.collect::<Vec<_>>(), [json!([6, 2]), json!([6, 2])]);
    }
    for query in ["min_utilization=80", "min_utilization=-0.1", "min_utilization=NaN", "cursor=a"] {
        client.get(&format!("{STATS}?{query}")).await.problem(400, "bad-request");
    }
}

#[tokio::test]
async fn a_tenant_that_passes_the_cursor_between_two_scans_is_not_missed() {
    let node = Node::start().await;
    let client = &node.client;
    define_tenants(client, rate(1_000, WEEK_MS)).await;
    charge(client, [("a%20a", 810), ("b", 100), ("c", 900), ("d", 850)]).await;
    pause(client, "tenant:b").await;
    let query = "limit=1&min_utilization=0.8";
    let first = client.get(&format!("{STATS}?{query}")).await;
    assert_eq!(names(&first.body["fullest"]), ["tenant:c"]);

    charge(client, [("d", 100)]).await;
    // A change of the template ends the scan, as time does.
    client.patch("/v1/templates/tenants", json!({"queue": {"max_waiting": 7}})).await.is(200);
    let rest = pages(client, query, Some(first.str("next_cursor").to_owned())).await;
    assert_eq!(joined(&rest, "fullest"), ["tenant:a%20a", "tenant:c", "tenant:d"]);
    assert_eq!(joined(&rest, "paused"), ["tenant:b"]);
}

#[tokio::test]
async fn the_client_lists_more_instances_than_a_scan_ranks() {
    let node = Node::start().await;
    define_tenants(&node.client, rate(1_000, WEEK_MS)).await;
    charge(&node.client, (0..10_001).map(|n| (n, if n == 77 { 820 } else { 990 }))).await;
    let client = ratequeue_api::client::Client::new(
        &node.client.url(),
        None,
        std::time::Duration::from_secs(30),
    )
    .unwrap();
    let all = client.all_template_stats("tenants", Some(0.8)).await.unwrap();
    assert_eq!(all.fullest.len(), 10_001);
    assert!(all.fullest.iter().any(|it| it.name == "tenant:77"));
}
