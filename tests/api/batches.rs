//! Batch requests. Each item is decided as if it were a single request.

use serde_json::{Value, json};

use super::requests::GRANTED;
use crate::harness::{ApiResponse, Client, Node, concurrency};

const ACQUIRE: &str = "/v1/acquire:batch";
const RELEASE: &str = "/v1/release:batch";

/// Asserts that the batch as a whole succeeded, and returns the results of its items.
fn items(response: &ApiResponse) -> &[Value] {
    response.is(200).body["items"].as_array().unwrap()
}

fn statuses(response: &ApiResponse) -> Vec<u64> {
    items(response).iter().map(|item| item["status"].as_u64().unwrap()).collect()
}

/// Starts a node with the resources `one` and `two`, which have that many slots.
async fn node() -> Node {
    let node = Node::start().await;
    node.client.create("two", concurrency(2)).await;
    node.client.create("one", concurrency(1)).await;
    node
}

#[tokio::test]
async fn each_item_gets_its_own_result_in_order() {
    let node = node().await;
    let batch = json!({"items": [
        {"resource": "two", "metadata": {"job": "7"}},
        {"resource": "one"},
        {"resource": "one"},
        {"resource": "nowhere"},
        {"resource": "two", "load": -1},
        {"resource": "no name"},
        {"resource": "two", "key": "mine"},
        "two",
    ]});
    let response = node.client.post_idempotent(ACQUIRE, "job", batch).await;
    // In order: two grants, no slot left, an unknown resource, a negative load, a name with a
    // space, a grant with its own idempotency key, and an item that is not an object.
    assert_eq!(statuses(&response), [200, 200, 429, 404, 400, 400, 200, 400]);

    let items = items(&response);
    for field in GRANTED {
        assert!(!items[0][field].is_null(), "{field}: {}", items[0]);
    }
    assert_eq!(items[2]["code"], "limit-exceeded");
    // An item without a `key` gets the batch's idempotency key, followed by `#` and its index.
    assert_eq!((&items[2]["request_id"], &items[6]["resource"]), (&json!("job#2"), &json!("two")));
    assert!(items[4]["detail"].as_str().unwrap().starts_with("load: "), "{}", items[4]);
    let lease = node.client.lease(items[0]["id"].as_str().unwrap()).await;
    assert_eq!(lease.body["metadata"], json!({"job": "7"}));

    // Release the first two grants, and a lease that does not exist.
    let ids = [&items[0]["id"], &items[1]["id"], &json!("local.0000000000000000")];
    let released = json!({"items": ids.map(|id| json!({"id": id}))});
    let response = node.client.post(RELEASE, released).await;
    assert_eq!(statuses(&response), [200, 200, 404]);
    assert_eq!(response.body["items"][0]["state"], "released");
    assert_eq!(node.client.stats("one").await["held"], 0);
}

#[tokio::test]
async fn the_same_idempotency_key_returns_the_same_leases() {
    let node = node().await;
    let client = &node.client;
    let batch = json!({"items": [{"resource": "two"}, {"resource": "two", "key": "mine"}]});
    let first = client.post_idempotent(ACQUIRE, "job", batch.clone()).await;
    let retried = client.post_idempotent(ACQUIRE, "job", batch).await;
    let ids = |response: &ApiResponse| {
        items(response).iter().map(|item| item["id"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(ids(&first), ids(&retried));
    // The retry took no new slots, but both are held, so an item with a new key is rejected.
    let full = client.post(ACQUIRE, json!({"items": [{"resource": "two", "key": "late"}]})).await;
    assert_eq!((statuses(&full), &items(&full)[0]["request_id"]), (vec![429], &json!("late")));
    // A single acquire with an item's key also returns that item's lease.
    for (key, item) in [("job#0", 0), ("mine", 1)] {
        let single = client.post_idempotent("/v1/resources/two/acquire", key, json!({})).await;
        assert_eq!(single.is(200).body["id"], ids(&first)[item], "{key}");
    }
}

#[tokio::test]
async fn an_item_that_may_wait_is_queued_and_returns_at_once() {
    let node = node().await;
    let batch = json!({"items": [
        {"resource": "one", "key": "first"},
        {"resource": "one", "key": "second", "wait_ms": 60_000},
        {"resource": "one", "key": "third"},
    ]});
    let response = node.client.post(ACQUIRE, batch.clone()).await;
    assert_eq!(statuses(&response), [200, 202, 429]);
    let (held, waiting) = (&items(&response)[0], &items(&response)[1]);
    assert_eq!((&waiting["state"], &waiting["position"]), (&json!("waiting"), &json!(1)));

    // Retry the waiter in a batch, and then as a single request.
    let retried = node.client.post(ACQUIRE, batch).await;
    assert_eq!((statuses(&retried)[1], &items(&retried)[1]["id"]), (202, &waiting["id"]));
    node.client.release(held["id"].as_str().unwrap()).await.is(200);
    let single = json!({"wait_ms": 60_000});
    let granted = node.client.post_idempotent("/v1/resources/one/acquire", "second", single).await;
    assert_eq!(json!(granted.is(200).id()), waiting["id"]);
}

#[tokio::test]
async fn rejects_oversized_and_malformed_batches() {
    let node = node().await;
    // A batch may have up to 256 items.
    let batch_of = |n: usize| json!({"items": vec![json!({"resource": "nowhere"}); n]});
    let full = node.client.post(ACQUIRE, batch_of(256)).await;
    assert_eq!(statuses(&full), [404; 256]);
    node.client
        .post(ACQUIRE, batch_of(257))
        .await
        .problem(400, "bad-request")
        .assert_detail(&["257", "256"]);
    node.client
        .post(ACQUIRE, json!({}))
        .await
        .problem(400, "bad-request")
        .assert_detail(&["items"]);
    // A batch's idempotency key may have up to 124 characters, because its items append `#<index>`.
    let long = "x".repeat(125);
    let rejected = node.client.post_idempotent(ACQUIRE, &long, json!({"items": []})).await;
    rejected.problem(400, "bad-request").assert_detail(&["124"]);
    // An empty batch is valid.
    assert!(statuses(&node.client.post(RELEASE, json!({"items": []})).await).is_empty());
}

#[tokio::test]
async fn each_item_counts_against_the_rate_limit_of_the_api_key() {
    let node = Node::with_keys().await;
    node.client.create("a", concurrency(100)).await;
    let body = json!({"name": "slow", "scopes": [{"action": "acquire"}], "requests_per_s": 3});
    let created = node.client.post("/v1/keys", body).await;
    let slow = node.client.with_key(created.is(201).str("key"));
    let response = slow.post(ACQUIRE, json!({"items": vec![json!({"resource": "a"}); 20]})).await;
    let rejected = statuses(&response).iter().filter(|status| **status == 429).count();
    assert!(
        (10..20).contains(&rejected),
        "{rejected} of 20 were rejected, at a limit of 3 per second"
    );
}

#[tokio::test]
async fn polls_do_not_count_against_the_rate_limit_of_the_api_key() {
    let node = Node::with_keys().await;
    node.client.create("a", concurrency(1)).await;
    node.client.granted("a", json!({})).await;
    let body = json!({"name": "slow", "scopes": [{"action": "acquire"}], "requests_per_s": 1});
    let slow = node.client.with_key(node.client.post("/v1/keys", body).await.is(201).str("key"));
    let item = |key: &str| json!({"resource": "a", "key": key, "wait_ms": 60_000});
    let mut rejected = 0;
    for nth in 0..10 {
        // The key `k` is new only once. Every later request with it is a poll of the same waiter.
        let poll = json!({"wait_ms": 60_000, "hold_ms": 0});
        slow.post_idempotent("/v1/resources/a/acquire", "k", poll).await.is(202);
        assert_eq!(
            statuses(&slow.post(ACQUIRE, json!({"items": [item("k"), item("k")]})).await),
            [202, 202]
        );
        let new = slow.post(ACQUIRE, json!({"items": [item(&nth.to_string())]})).await;
        rejected += u32::from(new.status == 429);
    }
    assert!(rejected > 0, "the API key's rate limit rejected none of the new acquires");
}

#[tokio::test]
async fn each_item_needs_the_scope_of_a_single_request() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    for name in ["a1", "b1"] {
        admin.create(name, concurrency(2)).await;
    }
    let scopes = json!([{"action": "acquire", "resources": ["a*"]}]);
    let created = admin.post("/v1/keys", json!({"name": "worker", "scopes": scopes})).await;
    let worker = admin.with_key(created.is(201).str("key"));

    let batch = json!({"items": [{"resource": "a1"}, {"resource": "b1"}, {"resource": "bx"}]});
    let response = worker.post(ACQUIRE, batch).await;
    // A name outside the scope gets 403 whether it exists (`b1`) or not (`bx`).
    assert_eq!(statuses(&response), [200, 403, 403]);

    // The lease of another API key gets 404.
    let admin_lease = admin.granted("b1", json!({})).await;
    let released = json!({"items": [{"id": items(&response)[0]["id"]}, {"id": admin_lease.id()}]});
    assert_eq!(statuses(&worker.post(RELEASE, released).await), [200, 404]);
    // Even an empty batch needs an API key.
    Client::new(admin.url())
        .post(ACQUIRE, json!({"items": []}))
        .await
        .problem(401, "unauthenticated");
}
