//! Tests of a node's data directory: what survives a crash, and who can read it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ratequeue_test_clock::simulate;
use serde_json::json;

use crate::cluster::Cluster;
use crate::harness::{Start, concurrency};

#[tokio::test]
async fn the_last_key_change_survives_a_crash_without_a_global_quorum() {
    simulate!();
    for revokes in [false, true] {
        let mut cluster = Cluster::configured_in(&[("eu", 1), ("us", 1)]);
        let admin = cluster.start_with_keys().await;
        let admin = cluster.at(1).with_key(&admin);
        let body = json!({"name": "reader", "scopes": [{"action": "read"}]});
        let created = admin.post("/v1/keys", body).await;
        let reader = cluster.at(1).with_key(created.is(201).str("key"));
        reader.get("/v1/keys/self").await.is(200);
        if revokes {
            admin.delete(&format!("/v1/keys/{}", created.str("id"))).await.is(204);
            crate::keys::catch_up(&admin).await;
            reader.get("/v1/keys/self").await.is(401);
        }

        // Without node 2, the global group has no quorum, so node 1 must rely on its own disk.
        cluster.node_mut(2).kill().await;
        cluster.node_mut(1).kill().await;
        cluster.node_mut(1).start().await;
        cluster.node(1).ready().await;
        assert_eq!(reader.get("/v1/keys/self").await.is_success(), !revokes);
    }
}

/// Checks the modes of `path` and of everything below it, and returns the number of files.
fn count_private_files(path: &Path) -> usize {
    let metadata = fs::metadata(path).unwrap();
    let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(metadata.permissions().mode() & 0o777, expected, "{}", path.display());
    if metadata.is_file() {
        return 1;
    }
    fs::read_dir(path).unwrap().map(|entry| count_private_files(&entry.unwrap().path())).sum()
}

#[tokio::test]
async fn only_the_owner_can_read_the_data_directory() {
    simulate!();
    let start = Start::dev().after("umask 022");
    let data = start.test_dir().path().join("new");
    let mut node = start.data(&data).run().await;
    node.client.create("r", concurrency(1)).await;
    node.stop().await;
    // The lower bound only ensures that the check has seen the files of a running node.
    assert!(count_private_files(&data) >= 7);
}
