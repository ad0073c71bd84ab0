//! Helpers for requests that the HTTP layer rejects, and that must therefore add no log entry.

use reqwest::Method;
use serde_json::Value;

use crate::harness::{ApiResponse, Client, Node, concurrency};

pub const ACQUIRE: &str = "/v1/resources/r/acquire";
/// 31 days, the longest duration that the API accepts.
pub const MONTH_MS: u64 = 2_678_400_000;

/// Starts a node with one resource. Also returns its group's status, for [`assert_unchanged`].
pub async fn node() -> (Node, Value) {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let group = node.client.group().await;
    (node, group)
}

/// Asserts that the group's state and log are the same as in `before`.
pub async fn assert_unchanged(client: &Client, before: &Value) {
    let after = client.group().await;
    for field in ["applied_index", "last_log_index", "digest"] {
        assert_eq!(after[field], before[field], "{field}");
    }
}

/// Sends `body` unchanged with a JSON content type, whether or not it is valid JSON.
pub async fn send_json_bytes(
    client: &Client,
    method: Method,
    path: &str,
    body: impl Into<Vec<u8>>,
) -> ApiResponse {
    client.raw(method, path, &[("content-type", "application/json")], body.into()).await
}
