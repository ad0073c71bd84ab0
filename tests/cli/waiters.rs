//! The commands say why requests wait, and how many gave up.

use serde_json::json;

use super::{assert_exit, cli, node_with_one_slot};
use crate::harness::eventually;

#[tokio::test]
async fn lists_name_what_blocks_a_waiter_and_a_range_counts_timeouts() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let output = async |line| assert_exit(&cli(client, line).await, 0);
    client.granted("r", json!({})).await;
    assert!(!output("lease list r").await.contains("BLOCKED BY"));

    // A stalled node records nothing, so requests time out until one is counted.
    eventually("the timeout is counted", async || {
        client.acquire("r", json!({"wait_ms": 50})).await.problem(429, "wait-timeout");
        let table = output("stats r --range 12h").await;
        assert!(table.lines().next().unwrap().ends_with("TIMED OUT"), "{table}");
        table.split_whitespace().last()?.parse().ok().filter(|count: &u64| *count > 0)
    })
    .await;

    client.waiting("r", json!({})).await;
    let table = output("lease list r").await;
    let last: Vec<_> = table.lines().map(|line| line.rsplit("  ").next().unwrap().trim()).collect();
    assert_eq!(last, ["BLOCKED BY", "-", "slots"]);
}
