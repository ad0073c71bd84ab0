//! The global voters of three regions with three nodes each.

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::{AP, US, nine_nodes};
use crate::cluster::{GLOBAL, assert_success};
use crate::harness::{eventually, rate};
use crate::voters::{advises_rebalance, voters};

#[tokio::test]
async fn a_new_cluster_survives_the_loss_of_a_node_and_then_of_another_region() {
    simulate!();
    let mut cluster = nine_nodes().await;
    assert!(!advises_rebalance(&cluster).await);
    let body = json!({"placement": GLOBAL, "limits": rate(1_000, 60_000)});
    cluster.at(1).put("/v1/resources/world", body).await.is(201);

    // Losing one US node and all of AP leaves five of the nine voters.
    for id in [4].into_iter().chain(cluster.ids_in(AP)) {
        cluster.node_mut(id).kill().await;
    }
    for node in [1, 5] {
        let acquire = async || cluster.at(node).acquire("world", json!({})).await.status;
        eventually("the acquire is granted", async || (acquire().await == 200).then_some(())).await;
    }

    cluster.configure_node_in(US, 10).start().await;
    for id in cluster.ids_in(AP) {
        cluster.node_mut(id).start().await;
    }
    assert_success(&cluster.cli(&["replace-node", "--id", "4", "--with", "10"]).await);
    assert_eq!(voters(&cluster).await, json!([1, 2, 3, 5, 6, 7, 8, 9, 10]));
}
