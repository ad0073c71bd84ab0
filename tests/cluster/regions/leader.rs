//! The global leader avoids drained nodes, and moves when a region cannot reach it.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::wan::{self, site};
use super::{AP, ENTRY_NODES, EU, US, local_regions};
use crate::cluster::{Cluster, GLOBAL, assert_success};
use crate::harness::{eventually, rate};

/// Transfers the leadership of the global group.
async fn transfer(cluster: &Cluster, to: u64) {
    let args = ["transfer-leader", "--group", GLOBAL, "--to", &to.to_string()];
    assert_success(&cluster.cli(&args).await);
}

async fn drain(cluster: &Cluster, id: u64) {
    assert_success(&cluster.cli(&["drain", "--id", &id.to_string()]).await);
}

/// Drains a node, and moves only the global leadership away from it. The node is alone in its
/// region, so it cannot transfer the leadership of the region's group.
async fn drain_global(cluster: &Cluster, id: u64) {
    assert!(cluster.at(id).post("/v1/cluster/drain", json!({"node": id})).await.is_success());
    if cluster.leader_of(GLOBAL).await == id {
        assert_success(&cluster.cli(&["transfer-leader", "--group", GLOBAL]).await);
    }
}

#[tokio::test]
async fn a_drained_node_is_not_chosen_until_it_restarts_or_an_operator_names_it() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    transfer(&cluster, 1).await;
    drain_global(&cluster, 2).await;
    drain_global(&cluster, 1).await;
    assert_eq!(cluster.leader_of(GLOBAL).await, 3);

    // With every other voter drained, a drain still succeeds.
    drain_global(&cluster, 3).await;
    let drained = cluster.leader_of(GLOBAL).await;
    assert_ne!(drained, 3);
    cluster.node_mut(3).stop().await;
    cluster.node_mut(3).start().await;
    let has_moved = async || (cluster.leader_of(GLOBAL).await == 3).then_some(());
    eventually("leadership moves to the restarted node", has_moved).await;

    // A transfer to node 2 ends its drain, so it is chosen over node 1, which is still drained.
    transfer(&cluster, 2).await;
    transfer(&cluster, 3).await;
    drain_global(&cluster, 3).await;
    assert_eq!(cluster.leader_of(GLOBAL).await, 2);
    // A drain request must be sent to the node that it names.
    cluster.at(1).post("/v1/cluster/drain", json!({"node": 2})).await.problem(400, "bad-request");
}

#[tokio::test]
async fn a_stopping_regional_leader_avoids_a_drained_node() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    for (drained, eligible) in [(2, 3), (3, 2)] {
        assert_success(&cluster.cli(&["transfer-leader", "--to", &eligible.to_string()]).await);
        assert_success(&cluster.cli(&["transfer-leader", "--to", "1"]).await);
        drain(&cluster, drained).await;
        cluster.node_mut(1).stop().await;
        assert_eq!(cluster.leader().await, eligible);
        cluster.node_mut(1).start().await;
        cluster.wait_caught_up(1).await;
    }
}

#[tokio::test]
async fn global_resources_are_served_everywhere_while_one_link_is_cut() {
    simulate!();
    let Some((network, cluster)) = wan::formed().await else { return };
    let body = json!({"placement": GLOBAL, "limits": rate(1_000_000, 60_000)});
    cluster.at(1).put("/v1/resources/world", body).await.is(201);
    // Leadership must move even from a node that an operator has chosen.
    transfer(&cluster, 1).await;

    network.cut_link([EU, US].map(site));
    let has_moved =
        async || (cluster.region_of(cluster.leader_of(GLOBAL).await) == AP).then_some(());
    eventually("leadership moves to the third region", has_moved).await;
    for node in ENTRY_NODES {
        let acquire = async || cluster.at(node).acquire("world", json!({})).await.status;
        eventually("the region can acquire", async || (acquire().await == 200).then_some(())).await;
    }

    let links = cluster.at(7).get("/v1/cluster/links").await;
    let links = links.is(200).body["items"].as_array().unwrap().clone();
    let ends = |link: &Value| json!([link["from"], link["to"]]);
    let broken: Vec<Value> =
        links.iter().filter(|link| link["reachable"] == false).map(ends).collect();
    // Three regions have six directed links, and the cut breaks two of them.
    assert_eq!((links.len(), json!(broken)), (6, json!([[EU, US], [US, EU]])));
}
