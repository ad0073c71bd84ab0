//! Every file in cluster-configs/ can be used as it is.

use std::path::{Path, PathBuf};

use crate::harness::{Start, TestDir, concurrency, run};
use serde_json::json;

fn configs_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster-configs")
}

/// The error for an unknown id lists the nodes, which shows that the file was parsed.
#[tokio::test]
async fn every_file_parses() {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(configs_dir()).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
    assert!(files.iter().any(|file| file.ends_with("one-node.toml")), "{files:?}");
    for file in files {
        let dir = TestDir::new();
        let data = dir.path().join("data");
        let (file, data) = (file.to_str().unwrap(), data.to_str().unwrap());
        let output = run(&["node", "--cluster", file, "--id", "999999", "--data", data], &[]).await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{stderr}");
        assert!(stderr.contains("has no node 999999: its nodes are [1"), "{stderr}");
    }
}

#[tokio::test]
async fn the_one_node_config_starts_and_restarts() {
    let file = configs_dir().join("one-node.toml");
    let mut node =
        Start::with(&["node", "--cluster", file.to_str().unwrap(), "--id", "1"]).run().await;
    let client = node.client.clone();
    client.create("r", concurrency(1)).await;
    let lease = client.granted("r", json!({})).await;

    for kill in [true, false] {
        if kill {
            node.kill().await
        } else {
            node.stop().await
        }
        node.start_again().await;
        assert_eq!(client.lease(&lease.id()).await.is(200).str("state"), "held");
    }

    let group = client.group().await;
    assert_eq!((&group["leader"], &group["voters"]), (&json!(1), &json!([1])));
}

/// A comment in each file shows the `ratequeue` command that starts its cluster. A node rejects the
/// data of another cluster, so no two of these example commands may have the same `--data`.
#[test]
fn the_example_command_in_each_file_has_its_own_data_directory() {
    for entry in std::fs::read_dir(configs_dir()).unwrap() {
        let path = entry.unwrap().path();
        let Some(name) = path.file_name().unwrap().to_str().unwrap().strip_suffix(".toml") else {
            continue;
        };
        let text = std::fs::read_to_string(&path).unwrap();
        let command = text.lines().find(|line| line.contains(&format!("/{name}.toml"))).unwrap();
        assert!(command.ends_with(&format!("--data ratequeue-cluster/{name}")), "{command}");
    }
}
