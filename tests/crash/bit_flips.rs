//! A single node keeps its state when one bit of its checkpoints flips.

use std::fs;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::harness::{Node, concurrency, run};

/// Returns the path and content of every non-empty file below a directory, in a fixed order.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push((path.clone(), fs::read(path).unwrap()));
        }
    }
    found.retain(|(_, bytes)| !bytes.is_empty());
    found.sort();
    found
}

#[tokio::test]
async fn slow_a_stopped_node_starts_with_all_its_state_after_any_flipped_bit() {
    let flips = std::env::var("RATEQUEUE_BIT_FLIPS").map_or(36, |text| text.parse().unwrap());
    let mut node = Node::start().await;
    let backup = node.test_dir().path().join("backup");
    let mut leases = Vec::new();
    // Each backup writes checkpoints, after which the logs are purged.
    for round in 0..6 {
        let name = format!("r{round}");
        node.client.create(&name, concurrency(3)).await;
        for _ in 0..3 {
            leases.push(node.client.granted(&name, json!({"ttl_ms": 900_000})).await.id());
        }
        let args = ["backup", "--url", &node.url(), "--to", backup.to_str().unwrap()];
        assert!(run(&args, &[]).await.status.success());
    }
    node.stop().await;

    let intact = files(node.data());
    let state = files(&node.data().join("state"));
    let mut random = StdRng::seed_from_u64(1);
    // Each round restores the intact data directory, and flips one bit in one checkpoint file.
    for (path, bytes) in state.iter().cycle().take(flips) {
        fs::remove_dir_all(node.data()).unwrap();
        for (path, bytes) in &intact {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        // Most zeros are padding, which sled never reads.
        let non_zero_offsets: Vec<usize> =
            (0..bytes.len()).filter(|offset| bytes[*offset] != 0).collect();
        let (offset, bit) = (
            non_zero_offsets[random.random_range(0..non_zero_offsets.len())],
            random.random_range(0..8),
        );
        println!("{}: byte {offset}, bit {bit}", path.display());
        let mut flipped = bytes.clone();
        flipped[offset] ^= 1_u8 << bit;
        fs::write(path, flipped).unwrap();

        node.start_again().await;
        for lease in &leases {
            assert_eq!(node.client.lease(lease).await.is(200).str("state"), "held");
        }
        // All three slots are still taken.
        node.client.acquire("r0", json!({})).await.is(429);
        node.kill().await;
    }
    assert!(node.stderr().contains("rewriting it"), "the node detected none of the flipped bits");
}
