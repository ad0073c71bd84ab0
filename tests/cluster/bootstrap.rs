//! Cluster bootstrap: it happens once, with the nodes of the cluster file, and never with a node
//! that has lost its data.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ratequeue_api::client::Client;
use ratequeue_test_clock::simulate;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{Cluster, GLOBAL, assert_failure, assert_success, stdout};
use crate::harness::{concurrency, eventually, run};
use crate::load::Load;
use crate::member::Member;

/// Returns the cluster id that each running node reports.
pub async fn cluster_ids(cluster: &Cluster) -> Vec<Value> {
    let mut ids = Vec::new();
    for member in cluster.running() {
        ids.push(member.client.get("/v1/cluster").await.is(200).body["cluster_id"].clone());
    }
    ids
}

/// Asserts that all running nodes belong to the same cluster, and returns its id.
pub async fn assert_one_cluster(cluster: &Cluster) -> Value {
    let ids = cluster_ids(cluster).await;
    assert!(
        ids.iter().all(|id| id.is_string() && *id == ids[0]),
        "the nodes do not share one cluster id: {ids:?}"
    );
    ids[0].clone()
}

#[tokio::test]
async fn a_node_reports_that_it_is_not_bootstrapped() {
    simulate!();
    let cluster = Cluster::started(3).await;
    let node = cluster.at(2);
    node.get("/healthz").await.is(200);

    node.get("/readyz")
        .await
        .problem(503, "no-quorum")
        .assert_detail(&["not part of a cluster", "ratequeue cluster init"]);

    let body = json!({"limits": concurrency(1)});
    node.put("/v1/resources/a", body)
        .await
        .problem(503, "no-quorum")
        .assert_detail(&["ratequeue cluster init"]);

    node.acquire("a", json!({})).await.problem(503, "no-quorum");
    node.get("/v1/resources/a").await.problem(503, "no-quorum");
    assert_eq!(cluster_ids(&cluster).await, [Value::Null, Value::Null, Value::Null]);
    let status = cluster.cli(&["status"]).await;
    assert_eq!(status.status.code(), Some(1));

    // Each node appears twice: in its regional group and in the global group.
    assert_eq!(stdout(&status).matches("no cluster").count(), 6, "{}", stdout(&status));
}

#[tokio::test]
async fn init_is_idempotent() {
    simulate!();
    let cluster = Cluster::started(3).await;
    let first = assert_success(&cluster.cli(&["init"]).await);
    assert!(first.contains("cluster test (") && first.contains("is formed: 3 nodes"), "{first}");
    let id = assert_one_cluster(&cluster).await;
    assert!(first.contains(id.as_str().unwrap()), "{first}");
    cluster.at(3).create("kept", concurrency(1)).await;
    assert_eq!(assert_success(&cluster.cli(&["init"]).await), first);
    assert_eq!(assert_one_cluster(&cluster).await, id);
    cluster.at(1).get("/v1/resources/kept").await.is(200);
}

#[tokio::test]
async fn concurrent_inits_bootstrap_one_cluster() {
    simulate!();
    for _ in 0..2 {
        let cluster = Cluster::started(3).await;
        let outputs = futures::future::join_all((0..4).map(|_| cluster.cli(&["init"]))).await;
        // An `init` may fail because another is in progress, but none may create a second cluster.
        assert!(outputs.iter().any(|output| output.status.success()), "{outputs:?}");
        assert_success(&cluster.cli(&["init"]).await);
        assert_one_cluster(&cluster).await;
        cluster.at(1).create("works", concurrency(1)).await;
    }
}

#[tokio::test]
async fn init_requires_all_nodes_to_be_running() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    cluster.node_mut(1).start().await;
    assert_failure(
        &cluster.cli(&["init"]).await,
        1,
        &["[2, 3]", "are unreachable", "start them first"],
    );
    assert_eq!(cluster_ids(&cluster).await, [Value::Null]);
    cluster.node_mut(2).start().await;
    cluster.node_mut(3).start().await;
    cluster.init().await;
    assert_one_cluster(&cluster).await;
}

/// Asserts that no running node knows a voter of any group.
pub async fn assert_not_bootstrapped(cluster: &Cluster) {
    for member in cluster.running() {
        let view = member.client.get("/v1/cluster").await;
        let groups = view.is(200).body["groups"].as_object().unwrap().clone();
        assert!(groups.values().all(|group| group["voters"] == json!([])), "{}", view.text);
    }
}

/// Writes a copy of the cluster file in which each `(old, new)` pair replaces a peer address.
fn cluster_file_with_peers(
    cluster: &Cluster,
    name: &str,
    peers: &[(SocketAddr, SocketAddr)],
) -> PathBuf {
    let mut text = fs::read_to_string(&cluster.file).unwrap();
    // Replace in two passes, through placeholders, so that two addresses can be swapped.
    for (nth, (old, _)) in peers.iter().enumerate() {
        text = text.replace(&format!("peer = \"{old}\""), &format!("peer = \"<{nth}>\""));
    }
    for (nth, (_, new)) in peers.iter().enumerate() {
        text = text.replace(&format!("<{nth}>"), &new.to_string());
    }
    cluster.test_dir().file(name, &text)
}

/// Returns an unused port on a node's IP address.
fn unused_address(cluster: &Cluster, id: u64) -> SocketAddr {
    let mut address = cluster.node(id).addresses.peer;
    address.set_port(address.port() + 5_000);
    address
}

#[tokio::test]
async fn init_rejects_a_wrong_peer_address() {
    simulate!();
    let cluster = Cluster::started(3).await;
    let peer = |id: u64| cluster.node(id).addresses.peer;
    let typo = unused_address(&cluster, 2);
    let wrong = cluster_file_with_peers(&cluster, "typo.toml", &[(peer(2), typo)]);
    let init = async |file: &Path| {
        run(&["cluster", "init", "--cluster", file.to_str().unwrap()], &[]).await
    };
    assert_failure(
        &init(&wrong).await,
        1,
        &["node 2", &typo.to_string(), "nothing was changed", "cluster init"],
    );
    assert_not_bootstrapped(&cluster).await;

    // Each address is reachable, but belongs to the wrong node.
    let swapped = cluster_file_with_peers(
        &cluster,
        "swapped.toml",
        &[(peer(2), peer(3)), (peer(3), peer(2))],
    );
    assert_failure(
        &init(&swapped).await,
        1,
        &["node 2", &peer(3).to_string(), "nothing was changed"],
    );
    assert_not_bootstrapped(&cluster).await;

    cluster.init().await;
    assert_one_cluster(&cluster).await;
    cluster.at(1).create("works", concurrency(1)).await;
}

#[tokio::test]
async fn init_fails_while_a_node_listens_on_another_address_than_configured() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let (addresses, typo) = (cluster.node(3).addresses, unused_address(&cluster, 3));
    let wrong = cluster_file_with_peers(&cluster, "typo.toml", &[(addresses.peer, typo)]);
    let (right, dir) = (cluster.file.clone(), cluster.test_dir().path().to_owned());
    cluster.members.insert(3, Member::new(3, addresses, &wrong, &dir, None));
    cluster.start().await;
    let expected = [
        "node 3",
        &addresses.peer.to_string(),
        &typo.to_string(),
        "nothing was formed",
        "cluster init",
    ];
    assert_failure(&cluster.cli(&["init"]).await, 1, &expected);
    assert_not_bootstrapped(&cluster).await;

    // With the correct file, node 3 completes the bootstrap that the other nodes have already
    // joined.
    let id = cluster_ids(&cluster).await[0].clone();
    cluster.node_mut(3).stop().await;
    cluster.members.insert(3, Member::new(3, addresses, &right, &dir, None));
    cluster.node_mut(3).start().await;
    cluster.init().await;
    assert_eq!(assert_one_cluster(&cluster).await, id);
    cluster.at(3).create("works", concurrency(1)).await;
}

#[tokio::test]
async fn init_rejects_a_node_of_another_cluster() {
    simulate!();
    let mut other = Cluster::formed(3).await;
    let mut cluster = Cluster::started(3).await;
    let other_id = assert_one_cluster(&other).await;

    // Node 2 starts with the data directory of the other cluster's node 2.
    for member in other.members.values_mut() {
        member.kill().await;
    }

    cluster.node_mut(2).kill().await;
    fs::remove_dir_all(&cluster.node(2).data).unwrap();
    fs::rename(&other.node(2).data, &cluster.node(2).data).unwrap();
    cluster.node_mut(2).start().await;

    assert_failure(
        &cluster.cli(&["init"]).await,
        1,
        &["node 2 belongs to another cluster", other_id.as_str().unwrap()],
    );

    assert_eq!(
        cluster_ids(&cluster).await,
        [Value::Null, other_id, Value::Null],
        "the failed init changed a cluster id"
    );
}

#[tokio::test]
async fn a_node_that_lost_its_data_cannot_rejoin_with_its_old_id() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let wiped = cluster.follower().await;
    cluster.node_mut(wiped).kill().await;
    fs::remove_dir_all(&cluster.node(wiped).data).unwrap();
    cluster.node_mut(wiped).start().await;
    let (problem, advice) =
        (format!("node {wiped} is empty"), format!("replace-node --id {wiped} --with NEW"));
    assert_failure(&cluster.cli(&["init"]).await, 1, &[&problem, &advice]);
    assert_failure(
        &cluster.cli(&["add-node", "--id", &wiped.to_string()]).await,
        1,
        &["lost its data", &advice],
    );
    assert!(cluster.node(wiped).client.get("/v1/cluster").await.body["cluster_id"].is_null());

    // The wiped node and the remaining node would be a majority, but the wiped node must not vote.
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let survivor = *followers.iter().find(|id| **id != wiped).unwrap();
    cluster.node_mut(leader).kill().await;
    let start = std::time::Instant::now();
    while start.elapsed() < Duration::from_secs(3) {
        let response = cluster.at(survivor).acquire("any", json!({})).await;
        assert_eq!(response.status, 503, "served without a quorum: {}", response.text);
        assert_ne!(cluster.at(survivor).group().await["role"], "leader");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.node_mut(leader).start().await;
    cluster.node(survivor).ready().await;
    // Readiness covers only the regional group. A creation also reserves a name in the global
    // group.
    cluster.leader_of(GLOBAL).await;
    cluster.at(survivor).create("goes-on", concurrency(1)).await;
}

#[tokio::test]
async fn a_directory_of_another_node_or_cluster_is_rejected() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    for member in cluster.members.values_mut() {
        member.kill().await;
    }

    let file = cluster.file.to_str().unwrap().to_owned();
    let data = |id: u64| cluster.node(id).data.to_str().unwrap().to_owned();
    let (data_1, data_2) = (data(1), data(2));
    // Start node 1 with node 2's directory, then under another cluster name, then with an unknown
    // id. Exit code 78 means an unusable data directory, and 2 an invalid configuration.
    let output = run(&["node", "--cluster", &file, "--id", "1", "--data", &data_2], &[]).await;
    assert_failure(&output, 78, &[&data_2, "belongs to another node", "'2'", "'1'"]);
    let renamed = cluster
        .test_dir()
        .file("renamed.toml", &fs::read_to_string(&file).unwrap().replace("test", "prod"));

    let output =
        run(&["node", "--cluster", renamed.to_str().unwrap(), "--id", "1", "--data", &data_1], &[])
            .await;
    assert_failure(&output, 78, &[&data_1, "'test'", "'prod'"]);
    let output = run(&["node", "--cluster", &file, "--id", "9", "--data", &data_1], &[]).await;
    assert_failure(&output, 2, &["has no node 9", "[1, 2, 3]"]);

    // The rejected starts have not corrupted the data directories.
    cluster.start().await;
    cluster.leader().await;
}

#[tokio::test]
async fn an_error_in_a_cluster_file_names_its_location() {
    simulate!();
    let cluster = Cluster::configured(3);
    let good = fs::read_to_string(&cluster.file).unwrap();

    for (wrong, expected) in [
        (good.replace("peer", "pear"), vec!["line 4", "unknown field `pear`", "`peer`"]),
        (
            good.replace("name", "nmae"),
            vec!["line 1", "unknown field `nmae`", "`name`", "`regions`"],
        ),
        (good.clone() + "[globl]\n", vec!["line 8", "unknown field `globl`", "`global`"]),
        (good.replace("id = 2", "id = 1"), vec!["node id 1", "twice"]),
        (good.replace("id = 2", "id = \"b\""), vec!["line 5", "invalid type", "u64"]),
    ] {
        let file = cluster.test_dir().file("wrong.toml", &wrong);
        let file = file.to_str().unwrap();
        for args in [
            vec!["cluster", "init", "--cluster", file],
            vec!["cluster", "status", "--cluster", file],
            vec!["node", "--id", "1", "--data", "never-made", "--cluster", file],
        ] {
            assert_failure(&run(&args, &[]).await, 2, &[&expected[..], &["wrong.toml"]].concat());
        }
    }

    assert!(!Path::new("never-made").exists());
}

#[tokio::test]
async fn all_nodes_can_change_their_addresses_at_once() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("r", concurrency(1)).await;
    let lease = cluster.at(2).granted("r", json!({"ttl_ms": 600_000})).await.id();

    for id in 1..=3 {
        cluster.node_mut(id).kill().await;
        cluster.relocate(id);
    }

    cluster.start().await;
    for id in 1..=3 {
        cluster.node(id).ready().await;
    }

    // The nodes find each other through the cluster file, and each records its new address in the
    // cluster's membership data.
    let leader = cluster.leader().await;
    eventually("responses name the leader's new address", || async {
        let response = cluster.at(3).lease(&lease).await;
        response.is(200);
        (response.header("ratequeue-leader") == Some(&cluster.node(leader).url())).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_cluster_recovers_after_all_nodes_crash_at_once() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("kept", concurrency(3)).await;
    let held = cluster.at(2).granted("kept", json!({"ttl_ms": 600_000})).await.id();
    let load = Load::start(&cluster.urls([1, 2, 3]), "kept", 4);
    load.wait_for_grants(20).await;

    for member in cluster.members.values() {
        member.signal(Signal::KILL);
    }

    for member in cluster.members.values_mut() {
        member.wait_for_exit().await;
    }

    cluster.start().await;
    for member in cluster.members.values() {
        member.ready().await;
    }

    load.wait_for_grants(20).await;
    load.stop().await.assert_no_failures();
    assert_eq!(cluster.at(3).lease(&held).await.is(200).str("state"), "held");
    cluster.assert_converged(&[1, 2, 3]).await;
    let client = Client::new(&cluster.urls([1]), None, Duration::from_secs(5)).unwrap();
    assert!(client.cluster().await.is_ok());

    eventually("all nodes report the same leader", || async {
        let groups = cluster.groups().await;
        (groups.len() == 3 && groups.values().all(|group| group["leader"] == groups[&1]["leader"]))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn repeating_init_with_a_key_creates_no_further_key() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let key = cluster.start_with_keys().await;
    for target in [["--cluster", cluster.file.to_str().unwrap()], ["--url", &cluster.node(2).url()]]
    {
        let args = [&["cluster", "init"], &target[..]].concat();
        let output = assert_success(&run(&args, &[("RATEQUEUE_API_KEY", &key)]).await);
        assert_eq!(output.lines().count(), 1, "{output}");
    }
    let keys = cluster.at(1).with_key(&key).get("/v1/keys").await;
    assert_eq!(keys.is(200).body["items"].as_array().unwrap().len(), 1);
}
