//! Adds, removes and replaces nodes under load. No lease is lost, and a change that would cost the
//! cluster its majority is rejected.

use std::process::Stdio;
use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;

use crate::addresses::{Addresses, loopback};
use crate::bootstrap_failures::adopt;
use crate::cluster::{Cluster, GLOBAL, REGION, assert_failure, assert_success};
use crate::harness::{concurrency, eventually, ratequeue_command};
use crate::load::{Limits, Load};

const LIMITS: Limits = Limits { slots: 5, rate: 50, window: Duration::from_millis(50) };
const WORKERS: usize = 16;

/// A cluster under load, and a lease that must outlive every change.
struct LoadedCluster {
    cluster: Cluster,
    load: Load,
    kept: String,
}

async fn cluster_under_load() -> LoadedCluster {
    let cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    cluster.at(2).create("kept", concurrency(1)).await;
    let kept = cluster.at(3).granted("kept", json!({"ttl_ms": 600_000})).await.id();
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", WORKERS);
    load.wait_for_grants(20).await;
    LoadedCluster { cluster, load, kept }
}

impl LoadedCluster {
    /// Stops the load, and asserts that no request failed, no limit was exceeded, the long lease is
    /// still held, and these members have the same state.
    async fn stop_and_check(self, members: &[u64]) {
        self.load.wait_for_grants(20).await;
        let history = self.load.stop().await;
        history.assert_no_failures();
        history.assert_within_limits(LIMITS);
        for id in members {
            let kept = self.cluster.at(*id).lease(&self.kept).await;
            assert_eq!(kept.is(200).str("state"), "held", "seen at node {id}");
        }
        self.cluster.assert_converged(members).await;
    }

    /// Starts a new node and adds it to the cluster. Returns the output of `add-node`.
    async fn add(&mut self, id: u64) -> String {
        self.cluster.configure_node(id).start().await;
        assert_success(&self.cluster.cli(&["add-node", "--id", &id.to_string()]).await)
    }
}

/// Waits until every node in `seen_by` reports exactly these voters.
async fn wait_for_voters(cluster: &Cluster, seen_by: &[u64], voters: &[u64]) {
    eventually(&format!("the voters are {voters:?}"), || async {
        let groups = cluster.groups().await;
        let same = |id: &u64| groups.get(id).is_some_and(|group| group["voters"] == json!(voters));
        seen_by.iter().all(same).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_fourth_node_joins_and_another_leaves() {
    simulate!();
    let mut loaded = cluster_under_load().await;
    assert!(loaded.add(4).await.contains("node 4 votes in group eu now"));
    wait_for_voters(&loaded.cluster, &[1, 2, 3, 4], &[1, 2, 3, 4]).await;
    let again = assert_success(&loaded.cluster.cli(&["add-node", "--id", "4"]).await);
    assert!(again.contains("node 4 votes"), "add-node must be idempotent: {again}");
    wait_for_voters(&loaded.cluster, &[1, 2, 3, 4], &[1, 2, 3, 4]).await;
    loaded.cluster.at(4).get("/readyz").await.is(200);
    loaded.cluster.at(4).create("by-the-new-one", concurrency(1)).await;

    let leader = loaded.cluster.leader().await;
    let rest: Vec<u64> = (1..=4).filter(|id| *id != leader).collect();
    let output =
        assert_success(&loaded.cluster.cli(&["remove-node", "--id", &leader.to_string()]).await);
    assert!(
        output.contains("is not a member of the cluster") && output.contains("Stop the node"),
        "{output}"
    );
    wait_for_voters(&loaded.cluster, &rest, &rest).await;
    loaded.cluster.node_mut(leader).stop().await;
    let output =
        assert_success(&loaded.cluster.cli(&["remove-node", "--id", &leader.to_string()]).await);
    assert!(output.contains("is not a member"), "remove-node must be idempotent: {output}");
    loaded.stop_and_check(&rest).await;
}

#[tokio::test]
async fn a_lost_node_is_replaced_by_one_with_a_new_id() {
    simulate!();
    let mut loaded = cluster_under_load().await;
    let lost = loaded.cluster.leader().await;
    loaded.cluster.node_mut(lost).kill().await;
    loaded.load.wait_for_grants(20).await;
    loaded.cluster.configure_node(4).start().await;

    let lost_id = lost.to_string();
    let output = loaded.cluster.cli(&["replace-node", "--id", &lost_id, "--with", &lost_id]).await;
    assert_failure(&output, 2, &["cannot be reused"]);
    let output = assert_success(
        &loaded.cluster.cli(&["replace-node", "--id", &lost_id, "--with", "4"]).await,
    );
    assert!(output.contains(&format!("node 4 has replaced node {lost}")), "{output}");
    let rest: Vec<u64> = (1..=4).filter(|id| *id != lost).collect();

    wait_for_voters(&loaded.cluster, &rest, &rest).await;
    // The replacement must be a new node, or the group would shrink.
    let third = rest.iter().find(|id| **id != 4).unwrap().to_string();
    let shrink = loaded.cluster.cli(&["replace-node", "--id", "4", "--with", &third]).await;
    assert_failure(
        &shrink,
        1,
        &[&format!("node {third} already votes in group eu"), "use remove-node"],
    );

    // Repeating the command succeeds and changes nothing.
    assert_success(&loaded.cluster.cli(&["replace-node", "--id", &lost_id, "--with", "4"]).await);
    wait_for_voters(&loaded.cluster, &rest, &rest).await;
    loaded.stop_and_check(&rest).await;
}

/// Starts a cluster where node 1 leads the region and node 2 leads the global group, so the global
/// group still accepts requests when node 1 fails.
async fn with_separate_leaders() -> Cluster {
    let cluster = Cluster::formed(3).await;
    assert_success(&cluster.cli(&["transfer-leader", "--group", GLOBAL, "--to", "2"]).await);
    assert_success(&cluster.cli(&["transfer-leader", "--group", REGION, "--to", "1"]).await);
    cluster
}

#[tokio::test]
async fn a_regional_leader_that_just_froze_can_be_removed() {
    simulate!();
    let cluster = with_separate_leaders().await;
    cluster.node(1).suspend();
    assert_success(&cluster.cli(&["remove-node", "--id", "1", "--shrink"]).await);
    cluster.node(1).signal(Signal::CONT);
    wait_for_voters(&cluster, &[2, 3], &[2, 3]).await;
}

#[tokio::test]
async fn a_change_requested_during_a_regional_election_succeeds() {
    simulate!();
    let replace: &[&str] = &["replace-node", "--id", "1", "--with", "4"];
    for (command, voters) in [
        (replace, vec![2, 3, 4]),
        (&["add-node", "--id", "4"], vec![1, 2, 3, 4]),
        (&["remove-node", "--id", "1", "--shrink"], vec![2, 3]),
    ] {
        let mut cluster = with_separate_leaders().await;
        cluster.configure_node(4).start().await;
        cluster.node_mut(1).kill().await;

        assert_success(&cluster.cli(command).await);
        wait_for_voters(&cluster, &[2, 3], &voters).await;
    }
}

#[tokio::test]
async fn a_change_that_would_cost_the_majority_is_rejected() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let followers = cluster.followers().await;
    cluster.node_mut(followers[0]).kill().await;
    // With one follower dead, neither of the two live nodes can be removed.
    let output = cluster.cli(&["remove-node", "--id", &followers[1].to_string()]).await;
    assert_failure(&output, 1, &["only 1 of the 2 voters", "not a majority"]);
    let leader = cluster.leader().await;
    let output = cluster.cli(&["remove-node", "--id", &leader.to_string()]).await;
    assert_failure(&output, 1, &["not a majority"]);
    wait_for_voters(&cluster, &[leader, followers[1]], &[1, 2, 3]).await;
    // Removing the dead node needs `--shrink`, because the group then tolerates no further failure.
    let dead = followers[0].to_string();
    let output = cluster.cli(&["remove-node", "--id", &dead]).await;
    assert_failure(&output, 1, &["tolerate the loss of 0", "instead of 1", "--shrink"]);
    wait_for_voters(&cluster, &[leader, followers[1]], &[1, 2, 3]).await;
    assert_success(&cluster.cli(&["remove-node", "--shrink", "--id", &dead]).await);
    cluster.at(leader).create("goes-on", concurrency(1)).await;
    assert_failure(&cluster.cli(&["remove-node", "--id", "9"]).await, 2, &["no node 9"]);

    // The removed node is still in the cluster file. It is shown as a non-member, and the cluster
    // as healthy.
    let table = assert_success(&cluster.cli(&["status"]).await);
    let row = table.lines().find(|line| line.starts_with(&format!("{dead} "))).unwrap();
    assert!(row.contains("not a member") && !table.contains("down"), "{table}");
}

#[tokio::test]
async fn an_unreachable_or_wiped_node_cannot_be_added() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;

    // Try a node that is not running. With the data of another node, it does not even start.
    let other = Cluster::formed(1).await;
    cluster.configure_node(4);

    assert_failure(
        &cluster.cli(&["add-node", "--id", "4"]).await,
        1,
        &["node 4 is unreachable: start it first"],
    );

    let mut stranger = other;
    let data = stranger.node(1).data.clone();
    stranger.node_mut(1).kill().await;
    std::fs::rename(data, &cluster.node(4).data).unwrap();
    cluster.node_mut(4).spawn();
    assert_eq!(
        cluster.node_mut(4).wait_for_exit().await.code(),
        Some(78),
        "{}",
        cluster.node(4).stderr()
    );

    // Try an empty node that has the id of a member.
    let taken = cluster.follower().await;
    cluster.node_mut(taken).kill().await;
    std::fs::remove_dir_all(&cluster.node(taken).data).unwrap();
    cluster.node_mut(taken).start().await;
    let output = cluster.cli(&["add-node", "--id", &taken.to_string()]).await;

    assert_failure(&output, 1, &["is already a member", "replace-node"]);
    assert!(cluster.at(taken).get("/v1/cluster").await.body["cluster_id"].is_null());
}

#[tokio::test]
async fn a_new_node_is_reached_right_after_its_restart() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.configure_node(4).start().await;
    let view = cluster.at(1).get("/v1/cluster").await;
    adopt(&cluster, 4, view.str("cluster_id"), None).await.is(200);

    // The wrong region is noticed only once the node has responded, and leaves it outside.
    let (http, peer) = (cluster.node(4).url(), cluster.node(4).addresses.peer.to_string());
    let node = json!({"id": 4, "region": "elsewhere", "http": http, "peer": peer});
    let add = json!({"change": "add", "node": node});
    for restarts in 0..4 {
        if restarts > 0 {
            cluster.node_mut(4).kill().await;
            // Let the link's reconnect backoff grow to its maximum.
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.node_mut(4).start().await;
        }
        let response = cluster.at(1).post("/v1/cluster/changes", add.clone()).await;
        response.is(400).assert_detail(&["according to its cluster file"]);
    }
}

#[tokio::test]
async fn transfer_leader_and_drain_move_the_leadership() {
    simulate!();
    let loaded = cluster_under_load().await;
    for to in [1, 2, 3, 1] {
        let output = assert_success(
            &loaded.cluster.cli(&["transfer-leader", "--to", &to.to_string()]).await,
        );
        assert!(
            output.contains(&format!("node {to} "))
                && output.contains(&format!("leads group {REGION}")),
            "{output}"
        );
        assert_eq!(loaded.cluster.leader().await, to);
    }

    let output = assert_success(&loaded.cluster.cli(&["drain", "--id", "1"]).await);
    assert!(output.contains("node 1 is drained"), "{output}");
    let leader = loaded.cluster.leader().await;
    assert_ne!(leader, 1);
    let output = assert_success(&loaded.cluster.cli(&["drain", "--id", "1"]).await);
    assert!(output.contains("node 1 leads no group"), "drain must be idempotent: {output}");

    assert_failure(
        &loaded.cluster.cli(&["transfer-leader", "--to", "9"]).await,
        1,
        &["node 9 does not vote"],
    );

    assert_failure(
        &loaded.cluster.cli(&["transfer-leader", "--group", "mars"]).await,
        2,
        &[REGION],
    );
    loaded.stop_and_check(&[1, 2, 3]).await;
}

/// The number of entries that the fourth node must catch up on, if the machine is fast enough.
const ENTRIES: u64 = 20_000;
/// The number of entries that suffices once `ENTRIES_TIMEOUT` has passed.
const ENTRIES_MIN: u64 = 1_000;
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(30);
/// Allows for the checkpoint interval of one minute.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(100);

/// Sends requests that each append to the log, until the returned set is dropped.
async fn start_log_writers(cluster: &Cluster) -> JoinSet<()> {
    let node = cluster.at(cluster.leader().await);
    node.create("busy", concurrency(4)).await;
    let mut writers = JoinSet::new();
    for _ in 0..4 {
        let lease = node.granted("busy", json!({"ttl_ms": 600_000})).await.id();
        let node = node.clone();
        writers.spawn(async move {
            loop {
                node.extend(&lease, json!({"ttl_ms": 600_000})).await.is(200);
            }
        });
    }
    writers
}

/// Polls a condition that may take longer than [`eventually`] allows.
async fn wait_until(what: &str, timeout: Duration, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < timeout, "waited {timeout:?} for this: {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The log is purged up to the older of two checkpoints. The test gets the first from a clean stop,
/// and the second from the one-minute interval.
#[tokio::test]
async fn nightly_a_node_that_is_far_behind_catches_up() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("kept", concurrency(1)).await;
    let kept = cluster.at(1).granted("kept", json!({"ttl_ms": 600_000})).await.id();
    for member in cluster.members.values_mut() {
        member.signal(Signal::TERM);
    }
    for member in cluster.members.values_mut() {
        assert_eq!(member.wait_for_exit().await.code(), Some(0));
        member.args = ["--checkpoint-interval", "1m"].map(str::to_owned).to_vec();
    }
    cluster.start().await;
    let leader = cluster.leader().await;
    let writers = start_log_writers(&cluster).await;

    // Node 4 catches up from the log, which is still complete.
    let start = Instant::now();
    let node = cluster.at(leader).clone();
    wait_until("the log has enough entries", CHECKPOINT_TIMEOUT, async || {
        let applied = node.applied_index().await;
        applied >= ENTRIES || (applied >= ENTRIES_MIN && start.elapsed() > ENTRIES_TIMEOUT)
    })
    .await;
    let (behind, start) = (node.applied_index().await, Instant::now());
    cluster.configure_node(4).start().await;
    assert_success(&cluster.cli(&["add-node", "--id", "4"]).await);
    println!(
        "members: a node that was {behind} entries behind votes after {:.1?}",
        start.elapsed()
    );
    assert!(
        !cluster.node(4).stderr().contains("snapshot installed"),
        "node 4 must catch up from the log"
    );
    drop(writers);

    // Node 5 needs a snapshot, because the start of the log has been purged.
    let has_second_checkpoint =
        |cluster: &Cluster| cluster.node(leader).stderr().contains("sequence=2");
    wait_until("the second checkpoint", CHECKPOINT_TIMEOUT, async || {
        has_second_checkpoint(&cluster)
    })
    .await;
    let start = Instant::now();
    cluster.configure_node(5).start().await;
    assert_success(&cluster.cli(&["add-node", "--id", "5"]).await);
    println!("members: a node that needed a snapshot votes after {:.1?}", start.elapsed());
    assert!(
        cluster.node(5).stderr().contains("snapshot installed"),
        "node 5 must catch up from a snapshot"
    );

    cluster.assert_converged(&[1, 2, 3, 4, 5]).await;
    for id in [4, 5] {
        assert_eq!(cluster.at(id).lease(&kept).await.is(200).str("state"), "held");
    }
}

#[tokio::test]
async fn nodes_that_join_at_the_same_time_all_vote() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    for id in [4, 5, 6] {
        cluster.configure_node(id).start().await;
    }
    let add = async |id: &str| assert_success(&cluster.cli(&["add-node", "--id", id]).await);
    tokio::join!(add("4"), add("5"), add("6"));
    let voters = cluster.at(cluster.leader().await).group().await["voters"].clone();
    assert_eq!(voters, serde_json::json!([1, 2, 3, 4, 5, 6]));
}

/// The command that requested a membership change dies midway, and so does the leader that executes
/// it.
#[tokio::test]
async fn a_membership_change_survives_the_loss_of_its_command_and_its_leader() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("kept", concurrency(1)).await;
    cluster.configure_node(4).start().await;
    let mut add = ratequeue_command();
    add.args(["cluster", "add-node", "--id", "4", "--cluster"]).arg(&cluster.file);
    let mut add = add.spawn().unwrap();
    eventually("node 4 is a learner of the global group", || async {
        let views = cluster.at(1).get("/v1/cluster").await.is(200).body.clone();
        let is_known = views["groups"][GLOBAL]["learners"]
            .as_array()
            .is_some_and(|ids| ids.contains(&json!(4)));
        is_known.then_some(())
    })
    .await;
    add.start_kill().unwrap();
    add.wait().await.unwrap();

    let leader = cluster.leader_of(GLOBAL).await;
    cluster.node_mut(leader).kill().await;
    let rest: Vec<u64> = (1..=4).filter(|id| *id != leader).collect();
    wait_for_voters(&cluster, &rest, &[1, 2, 3, 4]).await;
    eventually("the change is complete and the global group has a leader", || async {
        let view = cluster.at(4).get("/v1/cluster").await.is(200).body.clone();
        (view["changes"] == json!([]) && view["groups"][GLOBAL]["leader"].is_u64()).then_some(())
    })
    .await;
    cluster.node_mut(leader).start().await;
    cluster.at(4).create("by-the-new-one", concurrency(1)).await;
    assert_success(&cluster.cli(&["rebalance"]).await);
}

/// A `ratequeue dev` node grows into a three-node cluster and keeps its data.
#[tokio::test]
async fn a_dev_node_grows_into_a_three_node_cluster() {
    simulate!();
    let ip = loopback();
    let one = vec![(1, "local".to_owned(), Addresses::of(1, ip), None)];
    let mut cluster = Cluster::of("dev", ip, one);
    let (addresses, data) = (cluster.node(1).addresses, cluster.node(1).data.clone());
    let mut dev = cluster.node(1).base_command();
    dev.args(["dev", "--http", &addresses.http.to_string(), "--data"]).arg(data);
    cluster.node_mut(1).spawn_command(dev.stdout(Stdio::null()));
    cluster.node(1).ready().await;
    cluster.at(1).create("tried", concurrency(1)).await;
    let kept = cluster.at(1).granted("tried", json!({"ttl_ms": 600_000})).await.id();
    cluster.node_mut(1).stop().await;

    for id in [2, 3] {
        cluster.configure_node_in("local", id);
    }
    cluster.start().await;
    for id in ["2", "3"] {
        assert_success(&cluster.cli(&["add-node", "--id", id]).await);
    }
    cluster.node_mut(1).kill().await;
    eventually("the other nodes still report the lease as held", || async {
        let lease = cluster.at(2).lease(&kept).await;
        (lease.status == 200 && lease.str("state") == "held").then_some(())
    })
    .await;
    cluster.at(3).release(&kept).await.is(200);
}
