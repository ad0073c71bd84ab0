//! Request helpers and expected response fields, shared by the lease tests.

use crate::harness::{ApiResponse, Client, Node, eventually};
use serde_json::{Value, json};

/// The fields of a held lease.
pub const GRANTED: [&str; 9] = [
    "id",
    "resource",
    "state",
    "fencing_token",
    "charged",
    "expires_in_ms",
    "waited_ms",
    "log_index",
    "granted_ago_ms",
];
/// The fields of a waiting lease.
pub const WAITING: [&str; 6] =
    ["id", "resource", "state", "position", "load_ahead", "retry_after_ms"];
/// The additional fields in the response to a get or an extend.
pub const VIEW: [&str; 3] = ["load", "priority", "metadata"];

/// Returns true if `left_ms` is `ttl_ms` minus the time that the response took. It is never above
/// the TTL, but may be up to 4 s below it on a slow machine.
pub fn just_under(left_ms: u64, ttl_ms: u64) -> bool {
    (ttl_ms.saturating_sub(4_000)..=ttl_ms).contains(&left_ms)
}

/// A node with one resource, `r`.
pub async fn node_with(limits: Value) -> Node {
    let node = Node::start().await;
    node.client.create("r", limits).await;
    node
}

/// Starts an acquire as a long poll, and returns once its lease is in the queue. The request in
/// `body` must be one that has to wait.
pub async fn start_long_poll(
    client: &Client,
    mut body: Value,
) -> tokio::task::JoinHandle<ApiResponse> {
    let before = client.stats("r").await["queue_depth"].as_u64().unwrap();
    if body["wait_ms"].is_null() {
        body["wait_ms"] = json!(60_000);
    }
    let long_poll = {
        let client = client.clone();
        tokio::spawn(async move { client.acquire("r", body).await })
    };
    eventually("the request is queued", || async {
        (client.stats("r").await["queue_depth"].as_u64().unwrap() > before).then_some(())
    })
    .await;
    long_poll
}

/// Sends an acquire of `r` with `key` as its idempotency key.
pub async fn acquire_with_key(client: &Client, key: &str, body: Value) -> ApiResponse {
    client.post_idempotent("/v1/resources/r/acquire", key, body).await
}

/// Waits until a lease is in this state.
pub async fn wait_for_state(client: &Client, id: &str, state: &str) -> ApiResponse {
    eventually(&format!("the lease is {state}"), || async {
        let lease = client.lease(id).await;
        (lease.is(200).str("state") == state).then_some(lease)
    })
    .await
}
