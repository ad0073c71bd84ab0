//! The time series of a single node across restarts, and with unusable files.

use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use ratequeue_api::series::StatsSeries;
use serde_json::{Value, json};

use crate::harness::{Node, concurrency, eventually, run};

/// Waits until a range has exactly `expected` grants of `r`. Parses it with the types of version 0.1.
async fn series_with(node: &Node, range: &str, expected: u32) -> StatsSeries {
    eventually(&format!("{range} has {expected} grants"), || async {
        let body = node.client.get(&format!("/v1/stats?range={range}&resource=r")).await.body;
        let all: StatsSeries = serde_json::from_value(body).unwrap();
        let rows = [&all.resources.get("r")?.granted, &all.total.granted];
        (rows.map(|row| row.iter().flatten().sum::<u32>()) == [expected; 2]).then_some(all)
    })
    .await
}

async fn node_with_a_grant() -> Node {
    let node = Node::start().await;
    node.client.create("r", concurrency(2)).await;
    node.client.granted("r", json!({"ttl_ms": 900_000})).await;
    node
}

#[tokio::test]
async fn the_api_and_the_command_show_the_history_after_a_restart() {
    let mut node = node_with_a_grant().await;
    node.stop().await;
    node.start_again().await;
    node.client.granted("r", json!({"ttl_ms": 900_000})).await;
    node.client.acquire("r", json!({})).await.is(429);
    let waiter = node.client.waiting("r", json!({})).await.id();
    node.stop().await;
    node.start_again().await;
    node.client.release(&waiter).await;

    for (range, step_s, buckets) in
        [("15m", 1, 900), ("24h", 300, 288), ("7d", 3_600, 168), ("30d", 3_600, 720)]
    {
        let all = series_with(&node, range, 2).await;
        let depths = &all.resources["r"].queue_depth;
        assert_eq!((all.step_ms, depths.len(), depths[0]), (step_s * 1_000, buckets, None));
        assert_eq!(depths.iter().flatten().max(), Some(&1), "{range}");
    }

    let url = node.url();
    let stats = async |args: &[&str]| {
        run(&[&["stats", "--url", &url, "--range"], args].concat(), &[]).await
    };
    let table = String::from_utf8(stats(&["7d"]).await.stdout).unwrap();
    let row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[2..7], ["2", "1", "0", "100%", "1"], "{table}");
    let summary: Value =
        serde_json::from_slice(&stats(&["15m", "r", "--json"]).await.stdout).unwrap();
    let at_s = summary["r"]["peak_queue_at_ms"].as_u64().unwrap() / 1_000;
    assert!(at_s.abs_diff(UNIX_EPOCH.elapsed().unwrap().as_secs()) < 60, "{summary}");
    let invalid = stats(&["31d"]).await;
    let message = String::from_utf8(invalid.stderr).unwrap();
    assert!(!invalid.status.success() && message.contains("1m to 30d"), "{message}");
}

#[tokio::test]
async fn corrupt_files_are_logged_and_replaced() {
    let mut node = node_with_a_grant().await;
    node.stop().await;
    for file in fs::read_dir(node.data().join("history")).unwrap() {
        fs::write(file.unwrap().path(), "RQH1 and garbage").unwrap();
    }
    node.start_again().await;
    node.client.granted("r", json!({})).await;
    node.stop().await;
    assert!(node.stderr().contains("discarded a history file"), "{}", node.stderr());
    node.start_again().await;
    series_with(&node, "24h", 1).await;
}

#[tokio::test]
async fn a_file_that_hangs_blocks_no_start_grant_chart_or_stop() {
    let mut node = node_with_a_grant().await;
    node.stop().await;
    // Opening a named pipe blocks until it has a writer.
    let files: Vec<_> = fs::read_dir(node.data().join("history")).unwrap().collect();
    for path in files.into_iter().map(|file| file.unwrap().path()) {
        fs::remove_file(&path).unwrap();
        assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
    }
    node.start_again().await;
    node.client.granted("r", json!({})).await;
    series_with(&node, "24h", 1).await;
    node.stop().await;
}
