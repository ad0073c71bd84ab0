//! Bootstraps that are interrupted, or whose nodes disagree about the cluster.

use std::fs;

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::bootstrap::{assert_not_bootstrapped, assert_one_cluster, cluster_ids};
use crate::cluster::{Cluster, GLOBAL, REGION, assert_failure};
use crate::harness::{ApiResponse, concurrency, eventually, ratequeue_command, run};
use crate::member::Member;

/// The number of attempts to interrupt a bootstrap before the global group exists. That time window
/// lasts only for one election.
const ATTEMPTS_MAX: usize = 5;

/// Adopts a node, which assigns it a cluster id. `cluster init` sends this request with the
/// bootstrap plan in `founding`, and `cluster add-node` sends it without a plan.
pub async fn adopt(
    cluster: &Cluster,
    id: u64,
    cluster_id: &str,
    founding: Option<Value>,
) -> ApiResponse {
    let mut body = json!({"name": cluster.name, "cluster_id": cluster_id, "node": id, "region": cluster.region_of(id)});
    if let Some(founding) = founding {
        body["founding"] = founding;
    }
    cluster.at(id).post("/v1/cluster/adopt", body).await
}

#[tokio::test]
async fn init_rejects_a_node_in_the_wrong_region() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let (addresses, dir) = (cluster.node(3).addresses, cluster.test_dir().path().to_owned());
    let text = fs::read_to_string(&cluster.file).unwrap();
    let line = text.lines().find(|line| line.contains("id = 3")).unwrap().to_owned();
    // Node 3 gets a cluster file that moves it from region `eu` to `us`.
    let other = text.replace(&line, "") + &format!("[regions.us]\nnodes = [\n{line}\n]\n");

    let other = cluster.test_dir().file("other.toml", &other);
    cluster.members.insert(3, Member::new(3, addresses, &other, &dir, None));
    cluster.start().await;

    assert_failure(
        &cluster.cli(&["init"]).await,
        1,
        &["node 3", "region us, not eu", "nothing was formed"],
    );
    assert_not_bootstrapped(&cluster).await;
}

#[tokio::test]
async fn nodes_that_were_adopted_to_join_never_bootstrap_a_cluster() {
    simulate!();
    let mut cluster = Cluster::formed(2).await;
    let id = assert_one_cluster(&cluster).await;
    // Start the nodes of a new region with a cluster file that lists only that region.
    for node in [3, 4] {
        cluster.configure_node_in("us", node);
    }
    let text = fs::read_to_string(&cluster.file).unwrap();
    let (head, us) = (text.lines().next().unwrap(), &text[text.find("[regions.us]").unwrap()..]);
    let partial = cluster.test_dir().file("partial.toml", &format!("{head}\n{us}"));
    let dir = cluster.test_dir().path().to_owned();
    for node in [3, 4] {
        let addresses = cluster.node(node).addresses;
        cluster.members.insert(node, Member::new(node, addresses, &partial, &dir, None));
        cluster.node_mut(node).start().await;
        // Simulate an `add-node` that was interrupted after its first step.
        adopt(&cluster, node, id.as_str().unwrap(), None).await.is(200);
    }

    // A bootstrap would create a second global group with the same cluster id.
    let output = run(&["cluster", "init", "--cluster", partial.to_str().unwrap()], &[]).await;
    assert_failure(&output, 1, &["adopted to join a cluster", "empty data directory"]);
    for node in [3, 4] {
        let groups = cluster.at(node).get("/v1/cluster").await.is(200).body["groups"].clone();
        assert_eq!((&groups["us"]["voters"], &groups[GLOBAL]["voters"]), (&json!([]), &json!([])));
    }
}

/// The `init` command dies between the steps of a bootstrap, and then a node loses its data.
#[tokio::test]
async fn an_interrupted_bootstrap_resumes() {
    simulate!();
    let mut cluster = Cluster::started(3).await;
    let nodes: Vec<Value> = (1..=3)
        .map(|id| {
            let member = cluster.node(id);
            json!({"id": id, "region": REGION, "http": member.url(), "peer": member.addresses.peer.to_string()})
        })
        .collect();
    let founding = json!({"nodes": nodes, "voters_per_region": null, "round_trip_ms": 0});
    let id = "0123456789abcdef0123456789abcdef";
    for node in [1, 2] {
        adopt(&cluster, node, id, Some(founding.clone())).await.is(200);
    }
    // An adopted node loses its data directory, which holds nothing of value yet.
    cluster.node_mut(2).kill().await;
    fs::remove_dir_all(&cluster.node(2).data).unwrap();
    cluster.node_mut(2).start().await;
    assert_not_bootstrapped(&cluster).await;

    cluster.init().await;
    assert_eq!(assert_one_cluster(&cluster).await, id);
    cluster.at(3).create("works", concurrency(1)).await;
}

/// Once every node is adopted, the nodes finish the bootstrap without the `init` command.
#[tokio::test]
async fn adopted_nodes_finish_the_bootstrap_after_init_is_killed() {
    simulate!();
    let cluster = Cluster::started(3).await;
    let mut init = ratequeue_command();

    let mut init = init.args(["cluster", "init", "--cluster"]).arg(&cluster.file).spawn().unwrap();

    eventually("every node has a cluster id", || async {
        let ids = cluster_ids(&cluster).await;
        ids.iter().all(Value::is_string).then_some(())
    })
    .await;

    init.start_kill().unwrap();
    init.wait().await.unwrap();
    for member in cluster.members.values() {
        member.ready().await;
    }

    cluster.leader_of(GLOBAL).await;
    cluster.at(2).create("works", concurrency(1)).await;
}

/// Returns true if node `at` knows any voter of the group.
async fn is_formed(cluster: &Cluster, at: u64, group: &str) -> bool {
    let view = cluster.at(at).get("/v1/cluster").await.is(200).body.clone();
    view["groups"][group]["voters"].as_array().is_some_and(|voters| !voters.is_empty())
}

/// A node loses its data directory after another region has its group, but before the global group
/// exists.
#[tokio::test]
async fn a_node_that_loses_its_directory_before_the_global_group_exists_bootstraps_again() {
    simulate!();
    for _ in 0..ATTEMPTS_MAX {
        let mut cluster = Cluster::configured_in(&[("eu", 2), ("us", 1)]);
        cluster.start().await;
        let mut init = ratequeue_command();
        let mut init =
            init.args(["cluster", "init", "--cluster"]).arg(&cluster.file).spawn().unwrap();
        eventually("the first region has a group", || async {
            is_formed(&cluster, 1, "eu").await.then_some(())
        })
        .await;
        cluster.node_mut(3).kill().await;
        init.start_kill().unwrap();
        init.wait().await.unwrap();
        // Node 3 was killed too late, so try again with a new cluster.
        if is_formed(&cluster, 1, GLOBAL).await {
            continue;
        }

        fs::remove_dir_all(&cluster.node(3).data).unwrap();
        cluster.node_mut(3).start().await;
        cluster.init().await;
        assert_one_cluster(&cluster).await;
        for region in ["eu", "us"] {
            let body = json!({"placement": region, "limits": concurrency(1)});
            cluster.at(1).put(&format!("/v1/resources/in-{region}"), body).await.is(201);
        }
        return;
    }
    panic!("in all {ATTEMPTS_MAX} bootstraps, the global group existed before node 3 was killed");
}
