//! Fast grants on one node.
//!
//! A node makes a fast grant from memory, out of a block of capacity that it has reserved, and
//! records it in the log shortly afterwards. Other grants are committed to the log first. The first
//! acquires of a resource find no block, so the tests repeat an acquire until its grant is fast.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_test_clock::{bound, simulate};
use serde_json::{Value, json};

use crate::harness::{Client, Node, concurrency, eventually, rate};

const HOUR_MS: u64 = 3_600_000;
const ACQUIRE: &str = "/v1/resources/r/acquire";

/// Starts a node with one resource, `r`, that has these limits and fast grants.
async fn fast_node(limits: Value) -> Node {
    let node = Node::start().await;
    let created = node.client.create_fast("r", json!({"limits": limits})).await;
    assert_eq!(created.str("grants"), "fast");
    node
}

/// Returns a client with a new API key that may only acquire `r`.
async fn key_for_r(admin: &Client) -> Client {
    let body = json!({"name": "worker", "scopes": [{"action": "acquire", "resources": ["r"]}]});
    admin.with_key(admin.post("/v1/keys", body).await.is(201).str("key"))
}

#[tokio::test]
async fn a_fast_grant_can_be_read_extended_and_released_at_once() {
    let node = fast_node(concurrency(1_000)).await;
    let client = &node.client;
    let body = json!({"metadata": {"job": "7"}});

    // Each operation gets a new fast grant, which may not be in the log yet.
    let lease = client.granted_fast("r", body.clone()).await;
    let read = client.lease(&lease.id()).await;
    assert_eq!(read.is(200).body["metadata"], body["metadata"]);
    assert_eq!(read.body["fast"], true);
    assert_eq!(read.u64("fencing_token"), lease.u64("fencing_token"));

    let id = client.granted_fast("r", body.clone()).await.id();
    assert!(
        client.extend(&id, json!({"ttl_ms": 5_000})).await.is(200).u64("expires_in_ms") <= 5_000
    );

    let id = client.granted_fast("r", body).await.id();
    assert_eq!(client.release(&id).await.is(200).str("state"), "released");
}

#[tokio::test]
async fn exactly_the_quota_is_granted() {
    let node = fast_node(rate(300, HOUR_MS)).await;
    let client = &node.client;
    let worker = async |_| {
        let mut leases = Vec::new();
        loop {
            // A waiting request makes the node return its blocks (the capacity set aside for fast
            // grants), so no part of the quota stays unused.
            let response = client.acquire("r", json!({"wait_ms": 1_500})).await;
            if response.status != 200 {
                response.is(429);
                return leases;
            }
            leases.push(response.body);
        }
    };
    let leases = join_all((0..4).map(worker)).await.concat();
    assert_eq!(leases.len(), 300);
    assert!(leases.iter().any(|lease| lease["fast"] == true));
}

#[tokio::test]
async fn a_retry_gets_the_lease_of_its_fast_grant() {
    let node = fast_node(concurrency(1_000)).await;
    let (client, attempts) = (&node.client, Cell::new(0));
    eventually("a grant is fast", || async {
        let key = format!("job-{}", attempts.replace(attempts.get() + 1));
        let first = client.post_idempotent(ACQUIRE, &key, json!({})).await;
        assert_eq!(
            client.post_idempotent(ACQUIRE, &key, json!({})).await.is(200).id(),
            first.is(200).id()
        );
        (first.body["fast"] == true).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_batch_mixes_fast_and_committed_items() {
    let node = fast_node(concurrency(1_000)).await;
    let client = &node.client;
    client.create("plain", concurrency(1_000)).await;
    let body = json!({"items": [{"resource": "r"}, {"resource": "plain"}]});
    eventually("a grant is fast", || async {
        let batch = client.post("/v1/acquire:batch", body.clone()).await;
        let leases = batch.is(200).body["items"].as_array().unwrap();
        assert_eq!(leases[1].get("fast"), None);
        let items: Vec<_> = leases.iter().map(|lease| json!({"id": lease["id"]})).collect();
        let released = client.post("/v1/release:batch", json!({"items": items})).await;
        for item in released.is(200).body["items"].as_array().unwrap() {
            assert_eq!(item["state"], "released", "{item}");
        }
        (leases[0]["fast"] == true).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_pause_patch_or_deletion_stops_fast_grants_before_it_returns() {
    let node = fast_node(concurrency(1_000)).await;
    let client = &node.client;

    client.granted_fast("r", json!({})).await;
    client.post("/v1/resources/r/pause", json!({})).await.is(200);
    client.acquire("r", json!({})).await.is(429);
    client.post("/v1/resources/r/resume", json!({})).await.is(200);

    client.granted_fast("r", json!({})).await;
    let patched = client.patch("/v1/resources/r", json!({"grants": null})).await;
    assert_eq!(patched.is(200).str("grants"), "committed");
    assert_eq!(client.granted("r", json!({})).await.body.get("fast"), None);

    client.patch("/v1/resources/r", json!({"grants": "fast"})).await.is(200);
    client.granted_fast("r", json!({})).await;
    client.delete("/v1/resources/r").await.is(204);
    client.acquire("r", json!({})).await.is(404);
}

#[tokio::test]
async fn the_instances_of_a_fast_template_are_fast() {
    let node = fast_node(concurrency(100)).await;
    let client = &node.client;
    let template = json!({"match": "user:*", "limits": concurrency(100), "grants": "fast"});
    client.put("/v1/templates/users", template).await.is(201);
    let lease = client.granted_fast("user:7", json!({})).await;
    client.release(&lease.id()).await.is(200);
}

#[tokio::test]
async fn only_its_api_key_can_release_a_fast_grant() {
    let node = Node::with_keys().await;
    node.client.create_fast("r", json!({"limits": concurrency(1_000)})).await;
    let (owner, other) = (key_for_r(&node.client).await, key_for_r(&node.client).await);
    let id = owner.granted_fast("r", json!({})).await.id();
    other.release(&id).await.problem(404, "lease-not-found");
    owner.release(&id).await.is(200);
    // The owner can also release a fast grant that no other request has looked up first.
    let id = owner.granted_fast("r", json!({})).await.id();
    owner.release(&id).await.is(200);
}

#[tokio::test]
async fn an_administrator_can_release_a_fast_grant_at_once() {
    let node = Node::with_keys().await;
    node.client.create_fast("r", json!({"limits": concurrency(1_000)})).await;
    let owner = key_for_r(&node.client).await;
    for _ in 0..20 {
        let id = owner.granted_fast("r", json!({})).await.id();
        assert_eq!(node.client.release(&id).await.is(200).str("state"), "released");
    }
}

#[tokio::test]
async fn a_limit_too_small_for_fast_grants_gets_a_warning() {
    let node = Node::start().await;
    let limit = |quota, window_ms| json!({"kind": "rate", "quota": quota, "window_ms": window_ms});
    let slots = |quota| json!({"kind": "concurrency", "quota": quota});
    // Each case is a limit that is too small for fast grants, one that is just large enough, and
    // the warning about the first.
    let cases = [
        (slots(31), slots(32), "has fewer than 32 slots"),
        (limit(1, 1_000), limit(2, 1_000), "has a capacity of 1"),
        (limit(99, HOUR_MS), limit(100, HOUR_MS), "has a quota below 100"),
        (limit(5, 60_000), limit(6, 60_000), "refills less than one unit in 10 s"),
    ];
    for (nth, (too_small, large_enough, reason)) in cases.into_iter().enumerate() {
        let (client, name) = (&node.client, format!("r{nth}"));
        let created =
            client.create_fast(&name, json!({"limits": {"a": too_small, "b": large_enough}})).await;
        let warning = created.body["warnings"][0].as_str().unwrap();
        assert!(warning.contains("limit \"a\"") && warning.contains(reason), "{warning}");
        assert_eq!(created.body["warnings"], json!([warning]));
        let stats = client.get(&format!("/v1/resources/{name}/stats")).await;
        assert_eq!(stats.body["limits"]["a"]["warning"], warning);
        assert_eq!(stats.body["limits"]["b"]["warning"], Value::Null);

        // On its own, the larger limit does allow fast grants.
        client.create_fast(&format!("{name}b"), json!({"limits": {"b": large_enough}})).await;
        client.acquire_until_fast_with_refunds(&format!("{name}b"), json!({})).await;
    }
}

#[tokio::test]
async fn slow_a_busy_resource_evicts_an_idle_one_to_get_fast_grants() {
    simulate!();
    let node = fast_node(concurrency(1_000)).await;
    let client = &node.client;
    let template = json!({"match": "user:*", "limits": concurrency(100), "grants": "fast"});
    client.put("/v1/templates/users", template).await.is(201);
    // Acquire 1,100 instances once each. A node holds blocks for at most 1,000 resources.
    for first in (0..1_100).step_by(100) {
        let items = (first..first + 100).map(|nth| json!({"resource": format!("user:{nth}")}));
        client.post("/v1/acquire:batch", json!({"items": items.collect::<Vec<_>>()})).await.is(200);
    }
    // The idle instances above have filled the node's table of block holders. Unless `r` evicts one
    // of them, it gets no fast grant for 30 s.
    let start = Instant::now();
    client.granted_fast("r", json!({})).await;
    assert!(start.elapsed() < bound(Duration::from_secs(15)));
}

#[tokio::test]
async fn settings_incompatible_with_fast_grants_are_rejected() {
    let node = fast_node(rate(1_000, HOUR_MS)).await;
    let client = &node.client;
    for change in [
        json!({"limits": {"busy": {"kind": "concurrency", "quota": 100, "cost": "load"}}}),
        json!({"lanes": {"a": {"max": {"tpm": 10}}}}),
        json!({"lanes": {"a": {"reserve": {"tpm": 10}}}}),
    ] {
        let response = client.patch("/v1/resources/r", change).await;
        response.problem(422, "invalid-resource").assert_detail(&["grants"]);
    }
    let response = client.patch("/v1/resources/r", json!({"grants": "quick"})).await;
    response.is(400).assert_detail(&["grants", "committed", "fast"]);
    assert_eq!(client.get("/v1/resources/r").await.is(200).u64("version"), 1);
}
