//! The fullest and the paused instances of a template.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::harness::{Client, InProcessNode, concurrency, rate};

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

#[tokio::test]
async fn the_fullest_are_ranked_by_their_own_caps() {
    let node = InProcessNode::start().await;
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

    // More than twice the longest list, which the scan therefore has to cut on its way.
    let mut random = StdRng::seed_from_u64(7);
    let mut tenants = Vec::new();
    for n in 0..2_250 {
        let (name, quota) = (format!("tenant:{n}"), if n % 200 == 0 { 250 } else { 1_000 });
        if quota != 1_000 {
            client.create(&name, rate(quota, WEEK_MS)).await;
        }
        tenants.push((name, random.random_range(1..=quota), quota));
    }
    for batch in tenants.chunks(250) {
        let items = batch.iter().map(|(name, used, _)| json!({"resource": name, "load": used}));
        client.post("/v1/acquire:batch", json!({"items": items.collect::<Vec<_>>()})).await.is(200);
    }

    let stats = client.get(&format!("{STATS}?limit=1000")).await.is(200).body.clone();
    tenants.sort_by_key(|(name, used, quota)| (1_000 - used * 1_000 / quota, name.clone()));
    let expected = tenants
        .iter()
        .take(1_000)
        .map(|(name, used, quota)| json!([name, used, quota, *quota != 1_000]));
    let listed = stats["fullest"].as_array().unwrap().iter();
    let listed =
        listed.map(|it| json!([it["name"], it["used"], it["capacity"], it["override"] == true]));
    assert_eq!(listed.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    let low = tenants.iter().filter(|(_, used, quota)| used * 5 >= quota * 4).count();
    assert_eq!(json!([stats["scanned"], stats["nearly_exhausted"]]), json!([2_250, low]));
    assert_eq!(names(&client.get(STATS).await.body["fullest"]), names(&stats["fullest"])[..20]);
}

#[tokio::test]
async fn a_cap_that_runs_out_goes_before_a_full_slot_and_pauses_need_no_usage() {
    let node = InProcessNode::start().await;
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
    let node = InProcessNode::start().await;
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
    let node = InProcessNode::with_keys().await;
    let client = &node.client;
    define_tenants(client, concurrency(1)).await;
    client.scoped("read", &["tenant:*"]).await.get(STATS).await.is(200);
    // The result is cached by now.
    for (action, pattern) in [("read", "tenant:a*"), ("read", "other"), ("acquire", "*")] {
        client.scoped(action, &[pattern]).await.get(STATS).await.problem(403, "forbidden");
    }
}
