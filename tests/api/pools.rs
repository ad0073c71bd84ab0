//! Pools: one lease from whichever resource is free first.

use serde_json::{Value, json};

use crate::harness::{ApiResponse, Client, Node, concurrency, eventually};

/// Starts a node with the resources `a` and `b`, which have one slot each.
async fn node_with_two() -> Node {
    let node = Node::start().await;
    node.client.create("a", concurrency(1)).await;
    node.client.create("b", concurrency(1)).await;
    node
}

/// Acquires from the pool of the resources in `names`, without waiting.
async fn any_of(client: &Client, names: Value) -> ApiResponse {
    client.post("/v1/acquire", json!({"any_of": names})).await
}

/// Returns the queue depths of `a` and `b`.
async fn queue_depths(client: &Client) -> [Value; 2] {
    [client.stats("a").await["queue_depth"].clone(), client.stats("b").await["queue_depth"].clone()]
}

#[tokio::test]
async fn the_first_free_resource_grants() {
    let node = node_with_two().await;
    let client = &node.client;
    let first = any_of(client, json!(["b", "a"])).await;
    assert_eq!(first.is(200).str("resource"), "b");
    let second = any_of(client, json!(["b", "a"])).await;
    assert_eq!(second.is(200).str("resource"), "a");
    assert_eq!(second.header("ratelimit"), Some("\"slots\";r=0"));
    any_of(client, json!(["b", "a"])).await.problem(429, "limit-exceeded");

    client.release(&first.id()).await.is(200);
    client.release(&second.id()).await.is(200);
    // A paused resource is skipped, although its slot is free.
    client.post("/v1/resources/b/pause", json!({})).await.is(200);
    assert_eq!(any_of(client, json!(["b", "a"])).await.is(200).str("resource"), "a");
}

#[tokio::test]
async fn a_waiter_keeps_its_id_and_is_charged_once() {
    let node = node_with_two().await;
    let client = &node.client;
    let (a, b) = (client.granted("a", json!({})).await, client.granted("b", json!({})).await);
    let body =
        |hold_ms| json!({"any_of": ["a", "b"], "wait_ms": 60_000, "hold_ms": hold_ms, "lane": "x"});
    let waiting = client.post_idempotent("/v1/acquire", "job", body(0)).await;
    assert_eq!(waiting.is(202).body["any_of"], json!(["a", "b"]));
    assert_eq!(queue_depths(client).await, [1, 1]);

    let poll = client.post_idempotent("/v1/acquire", "job", body(30_000));
    let (held, _) = tokio::join!(poll, async { client.release(&b.id()).await });
    assert_eq!((held.is(200).id(), held.str("resource")), (waiting.id(), "b"));
    assert_eq!(held.str("lane"), "x");
    assert_eq!(queue_depths(client).await, [0, 0]);

    // The waiter has left the queue of `a`, so it does not also get that slot.
    client.release(&a.id()).await.is(200);
    assert_eq!(client.stats("a").await["held"], 0);
    client.extend(&held.id(), json!({})).await.is(200);
    assert_eq!(client.release(&held.id()).await.is(200).id(), held.id());
    assert_eq!(client.stats("b").await["held"], 0);
}

#[tokio::test]
async fn a_waiter_outlasts_the_deletion_of_one_resource() {
    let node = node_with_two().await;
    let client = &node.client;
    client.granted("a", json!({})).await;
    let b = client.granted("b", json!({})).await;
    let body = json!({"any_of": ["a", "b"], "wait_ms": 60_000, "hold_ms": 0});
    let waiting = client.post_idempotent("/v1/acquire", "job", body.clone()).await;
    client.delete("/v1/resources/a").await.is(204);
    assert_eq!(
        client.post_idempotent("/v1/acquire", "job", body.clone()).await.is(202).id(),
        waiting.id()
    );
    client.release(&b.id()).await.is(200);
    assert_eq!(client.post_idempotent("/v1/acquire", "job", body).await.is(200).id(), waiting.id());
}

#[tokio::test]
async fn a_disconnected_waiter_leaves_every_queue() {
    let node = node_with_two().await;
    let client = &node.client;
    client.granted("a", json!({})).await;
    client.granted("b", json!({})).await;
    let depths_become = |depth: u64| {
        eventually("both queues change", move || async move {
            (queue_depths(client).await == [depth, depth]).then_some(())
        })
    };
    // Once the request is in both queues, `select!` drops it, which closes its connection.
    tokio::select! {
        response = client.post("/v1/acquire", json!({"any_of": ["a", "b"], "wait_ms": 60_000})) => {
            panic!("the request must wait: {}", response.text)
        }
        () = depths_become(1) => {}
    }
    depths_become(0).await;
}

#[tokio::test]
async fn a_batch_item_may_be_a_pool() {
    let node = node_with_two().await;
    let pool = json!({"any_of": ["a", "b"]});
    let both = json!({"any_of": ["a", "b"], "resource": "a"});
    let batch = json!({"items": [pool, pool, pool, both, {}]});
    let items = node.client.post("/v1/acquire:batch", batch).await.body["items"].clone();
    let statuses: Vec<_> = items.as_array().unwrap().iter().map(|item| &item["status"]).collect();
    // Two items get the two slots, and the third finds none. An item must have exactly one of
    // `any_of` and `resource`.
    assert_eq!(statuses, [200, 200, 429, 400, 400]);
    assert_eq!([&items[0]["resource"], &items[1]["resource"]], ["a", "b"]);
}

#[tokio::test]
async fn the_error_for_an_invalid_pool_names_the_cause() {
    let node = node_with_two().await;
    let client = &node.client;
    let global = json!({"placement": "global", "limits": concurrency(1)});
    client.put("/v1/resources/g", global).await.is(201);

    // A pool has 2 to 16 distinct, valid names.
    let many: Vec<_> = (0..17).map(|n| format!("r{n}")).collect();
    for names in [json!([]), json!(["a"]), json!(["a", "a"]), json!(["a", "b c"]), json!(many)] {
        any_of(client, names).await.problem(400, "bad-request").assert_detail(&["any_of"]);
    }
    for names in [["a", "g"], ["g", "a"]] {
        let mixed = any_of(client, json!(names)).await;
        mixed.problem(422, "placement-mismatch").assert_detail(&["any_of", "local", "global"]);
    }
    for names in [["a", "typo"], ["typo", "a"]] {
        let unknown = any_of(client, json!(names)).await;
        assert_eq!(unknown.problem(404, "resource-not-found").str("resource"), "typo");
    }
    assert_eq!(client.stats("a").await["held"], 0);
}

#[tokio::test]
async fn a_key_needs_a_scope_for_every_resource_of_a_pool() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    for name in ["a1", "a2", "b"] {
        admin.create(name, concurrency(9)).await;
    }
    let scopes = json!([{"action": "acquire", "resources": ["a*"]}]);
    let key = admin.post("/v1/keys", json!({"name": "worker", "scopes": scopes})).await;
    let worker = admin.with_key(key.str("key"));

    any_of(&worker, json!(["a1", "b"])).await.problem(403, "forbidden");
    let batch = worker.post("/v1/acquire:batch", json!({"items": [{"any_of": ["a1", "b"]}]})).await;
    assert_eq!(batch.body["items"][0]["status"], 403);
    let held = any_of(&worker, json!(["a1", "a2"])).await;
    worker.release(&held.is(200).id()).await.is(200);
}
