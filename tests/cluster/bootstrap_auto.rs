//! Bootstrap by the nodes themselves, with `--form` or `cluster init --url`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use ratequeue_test_clock::simulate;

use crate::cluster::{Cluster, assert_success};
use crate::harness::{concurrency, eventually, key_in, run};

/// Waits for the first API key, and returns its file and the key.
async fn first_key(cluster: &Cluster) -> (PathBuf, String) {
    let file = cluster.node(1).data.join("admin-key");
    let key =
        eventually("the admin key file exists", || async { fs::read_to_string(&file).ok() }).await;
    (file, key)
}

#[tokio::test]
async fn nodes_bootstrap_automatically_once_all_are_running() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    for member in cluster.members.values_mut() {
        member.args.extend(["--form", "--auth=on"].map(str::to_owned));
    }
    for id in [1, 2] {
        cluster.node_mut(id).start().await;
    }
    eventually("node 1 logs that node 3 is unreachable", || async {
        cluster.node(1).stderr().contains("nodes [3] are unreachable").then_some(())
    })
    .await;
    cluster.node_mut(3).start().await;
    for id in 1..=3 {
        cluster.node(id).ready().await;
    }

    let (file, key) = first_key(&cluster).await;
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!cluster.node(2).data.join("admin-key").exists());
    let admin = cluster.at(2).with_key(key.trim());
    admin.create("work", concurrency(1)).await;
    let before = admin.get("/v1/cluster").await.is(200).body["cluster_id"].clone();

    // Restarting every node with `--form` does not bootstrap the cluster again.
    for id in 1..=3 {
        cluster.node_mut(id).kill().await;
    }
    cluster.start().await;
    for id in 1..=3 {
        cluster.node(id).ready().await;
    }
    let admin = cluster.at(3).with_key(key.trim());
    assert_eq!(admin.get("/v1/cluster").await.is(200).body["cluster_id"], before);
    assert_eq!(fs::read_to_string(&file).unwrap(), key, "the admin key was replaced");
}

#[tokio::test]
async fn a_node_that_lost_its_data_forms_no_second_cluster() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    for member in cluster.members.values_mut() {
        member.args.extend(["--form", "--auth=on"].map(str::to_owned));
    }
    cluster.start().await;
    let (_, key) = first_key(&cluster).await;

    cluster.node_mut(1).kill().await;
    fs::remove_dir_all(&cluster.node(1).data).unwrap();
    cluster.node_mut(1).start().await;
    eventually("node 1's log recommends replace-node", || async {
        cluster.node(1).stderr().contains("cluster replace-node").then_some(())
    })
    .await;
    assert!(cluster.at(1).get("/v1/cluster").await.is(200).body["cluster_id"].is_null());
    let admin = cluster.at(2).with_key(key.trim());
    assert!(admin.get("/v1/cluster").await.is(200).body["cluster_id"].is_string());
}

#[tokio::test]
async fn init_bootstraps_the_cluster_through_the_url_of_one_node() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    for member in cluster.members.values_mut() {
        member.args.push("--auth=on".to_owned());
    }
    cluster.start().await;
    // Any node can run the bootstrap, so the command does not need to reach the others.
    let url = cluster.node(2).url();
    let output = assert_success(&run(&["cluster", "init", "--url", &url], &[]).await);
    assert!(output.contains("is formed: 3 nodes"), "{output}");
    let key = output.lines().find_map(key_in).expect("it prints the first key");
    for id in 1..=3 {
        cluster.node(id).ready().await;
    }
    cluster.at(3).with_key(key).create("work", concurrency(1)).await;
    let again = run(&["cluster", "init", "--url", &url], &[("RATEQUEUE_API_KEY", key)]).await;
    assert!(assert_success(&again).contains("is formed: 3 nodes"));
}
