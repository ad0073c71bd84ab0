//! `ratequeue top` fails over to another node.

use serde_json::json;

use crate::cluster::Cluster;
use crate::harness::{Terminal, concurrency, program_in_session};

#[tokio::test]
async fn top_fails_over_when_its_only_configured_node_dies() {
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("r", concurrency(1)).await;
    cluster.at(1).granted("r", json!({"ttl_ms": 600_000})).await;

    let mut command = program_in_session();
    command.arg("top").env("RATEQUEUE_URL", cluster.node(3).url());
    let mut terminal = Terminal::run(command, 80, 24);
    terminal.shows("3 nodes via node 3").await;
    // The selected row: the resource, its waiters and its held leases.
    terminal.shows(">r 0 1").await;

    cluster.node_mut(3).kill().await;
    terminal.shows("3 nodes, node 3 unreachable").await;
    cluster.at(1).waiting("r", json!({})).await;
    terminal.shows(">r 1 1").await;
    assert!(!terminal.lines().join("\n").contains("No response"), "{:?}", terminal.lines());

    terminal.press("q");
    assert_eq!(terminal.wait_for_exit().await.code(), Some(0));
}
