//! The global voters of a region with five nodes.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::cluster::{Cluster, GLOBAL, REGION, assert_success, stdout};
use crate::harness::run;

/// Returns the voters of the global group.
pub async fn voters(cluster: &Cluster) -> Value {
    let leader = cluster.leader_of(GLOBAL).await;
    cluster.groups_of(GLOBAL).await[&leader]["voters"].clone()
}

/// Returns true if `doctor` recommends a rebalance.
pub async fn advises_rebalance(cluster: &Cluster) -> bool {
    let output = run(&["doctor", "--cluster", cluster.file.to_str().unwrap()], &[]).await;
    stdout(&output).contains("`ratequeue cluster rebalance`")
}

#[tokio::test]
async fn five_nodes_survive_the_loss_of_two() {
    simulate!();
    let mut cluster = Cluster::formed(5).await;
    assert_eq!(voters(&cluster).await, json!([1, 2, 3, 4, 5]));
    for id in [1, 2] {
        cluster.node_mut(id).kill().await;
    }
    let urls = cluster.urls(3..=5);
    assert_success(&run(&["resource", "create", "r", "--rate", "1/1s", "--url", &urls], &[]).await);

    cluster.configure_node(6).start().await;
    assert_success(&cluster.cli(&["replace-node", "--id", "1", "--with", "6"]).await);
    assert_eq!(voters(&cluster).await, json!([2, 3, 4, 5, 6]));
}

#[tokio::test]
async fn rebalance_adds_global_voters_and_new_regions_take_over_their_votes() {
    simulate!();
    let mut cluster = Cluster::configured(5);
    cluster.global = "[global]\nround_trip_ms = 0\nvoters_per_region = 3\n".to_owned();
    cluster.write();
    cluster.start().await;
    cluster.init().await;

    // Without the setting, five nodes should have five voters, but only a rebalance adds them.
    cluster.global = "[global]\nround_trip_ms = 0\n".to_owned();
    cluster.write();
    for id in cluster.ids_in(REGION) {
        cluster.node_mut(id).kill().await;
    }
    cluster.start().await;
    assert_eq!(voters(&cluster).await, json!([1, 2, 3]));
    assert!(advises_rebalance(&cluster).await);
    assert_success(&cluster.cli(&["rebalance"]).await);
    assert_eq!(voters(&cluster).await, json!([1, 2, 3, 4, 5]));
    assert!(!advises_rebalance(&cluster).await);

    // With two more regions of one node each, every region has one voter.
    for (region, id) in [("us", 6), ("ap", 7)] {
        cluster.configure_node_in(region, id).start().await;
        assert_success(&cluster.cli(&["add-node", "--id", &id.to_string()]).await);
    }
    assert_eq!(voters(&cluster).await, json!([1, 6, 7]));
    assert!(!advises_rebalance(&cluster).await);
}
