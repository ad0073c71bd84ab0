//! Slow and hung disks: the outcomes that clients get, elections, readiness and `doctor`.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_api::caps::BATCH_ITEMS_MAX;
use ratequeue_api::header::DEADLINE;
use ratequeue_raft::caps::COMMANDS_WAITING_MAX;
use ratequeue_test_clock::{bound, simulate};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, GLOBAL, REGION, assert_success, stdout};
use crate::harness::{
    ApiResponse, Client, Start, TestDir, concurrency, eventually, run, sleep_until,
};

/// Syncs block while a file of this name exists in the test's directory.
const STALL_FILE: &str = "stalled";

/// Builds a library that intercepts a node's syncs, to block or delay them. Returns the environment
/// variables that load it into the node.
fn disk_fault_env(test_dir: &TestDir) -> Vec<(&'static str, String)> {
    let dir = test_dir.path().to_str().unwrap().to_owned();
    let library = format!("{dir}/shim.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/chaos/shim.c");
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o", &library, source]).status();
    assert!(built.unwrap().success());
    vec![("LD_PRELOAD", library), ("DISK_FAULTS", dir)]
}

async fn acquire(node: &Client, key: &str) -> ApiResponse {
    node.post_idempotent("/v1/resources/r/acquire", key, json!({"ttl_ms": 600_000})).await
}

#[tokio::test]
async fn a_written_command_has_an_unknown_outcome_and_an_unwritten_one_has_no_effect() {
    simulate!();
    // With a peer, the node uses a cluster's timeouts, but its region depends only on its own disk.
    let mut cluster = Cluster::configured_in(&[("eu", 1), ("us", 1)]);
    cluster.node_mut(1).env = disk_fault_env(cluster.test_dir());
    cluster.start().await;
    cluster.init().await;
    let node = cluster.at(1);
    node.create_in("r", "eu", concurrency(10)).await;

    // The node retries the first request until it reaches the limit on entries in flight, so the
    // second is never written.
    let stall = cluster.test_dir().file(STALL_FILE, "");
    acquire(node, "written").await.problem(503, "unknown-outcome");
    acquire(node, "not-written").await.problem(503, "no-quorum");

    fs::remove_file(stall).unwrap();
    let held = eventually("the retry succeeds once syncs resume", || async {
        Some(acquire(node, "written").await).filter(ApiResponse::is_success)
    })
    .await;
    let all = node.leases("r", "held").await;
    assert_eq!(all.iter().map(|lease| &lease["id"]).collect::<Vec<_>>(), [&json!(held.id())]);
}

#[tokio::test]
async fn a_hung_disk_gets_503_before_the_deadline_also_in_place_of_a_429() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[("eu", 1), ("us", 1)]);
    cluster.node_mut(1).env = disk_fault_env(cluster.test_dir());
    let admin = cluster.start_with_keys().await;
    let admin = cluster.at(1).with_key(&admin);
    let scopes = json!([{"action": "acquire", "resources": ["*"]}]);
    let limited = json!({"name": "limited", "scopes": scopes, "requests_per_s": 1});
    let secret = admin.post("/v1/keys", limited).await.is(201).str("key").to_owned();
    admin.create_in("r", "eu", concurrency(10)).await;
    admin.create_in("other", "us", concurrency(10)).await;
    let nodes = [1, 2].map(|id| cluster.at(id).with_key(&secret));
    for node in &nodes {
        node.get("/v1/keys/self").await.is(200);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;

    cluster.test_dir().file(STALL_FILE, "");
    let deadline = (DEADLINE, "2000");
    // The second node relays.
    for node in &nodes {
        let sent = Instant::now();
        node.acquire_with("r", "first", deadline, json!({})).await.is(503);
        assert!(sent.elapsed() < bound(Duration::from_secs(3)), "{:?}", sent.elapsed());
        let acquires =
            ["a", "b", "c", "d"].map(|key| node.acquire_with("r", key, deadline, json!({})));
        join_all(acquires).await.iter().for_each(|response| _ = response.is(503));
    }
    let acquires =
        ["e", "f", "g", "h"].map(|key| nodes[1].acquire_with("other", key, deadline, json!({})));
    let statuses: Vec<_> = join_all(acquires).await.iter().map(|it| it.status).collect();
    assert!(statuses.contains(&429) && !statuses.contains(&503), "{statuses:?}");
}

#[tokio::test]
async fn a_slow_disk_gets_no_503_at_the_deadline_in_any_region() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[("eu", 1), ("us", 1)]);
    cluster.node_mut(1).env = disk_fault_env(cluster.test_dir());
    cluster.start().await;
    cluster.init().await;
    cluster.at(1).create_in("r", "eu", concurrency(1_000)).await;
    cluster.at(2).granted("r", json!({})).await;
    cluster.test_dir().file("slow", "700");
    for _ in 0..2 {
        cluster.at(1).granted("r", json!({})).await;
    }
    for (id, key) in [(1, "a"), (1, "b"), (2, "c"), (2, "d")] {
        cluster.at(id).acquire_with("r", key, (DEADLINE, "600"), json!({})).await.is(200);
    }
}

#[tokio::test]
async fn a_new_leader_that_is_drained_prefers_a_slow_disk_to_a_drained_node() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    cluster.node_mut(3).env = disk_fault_env(cluster.test_dir());
    cluster.start().await;
    cluster.init().await;
    cluster.test_dir().file("slow", "120");
    for id in ["1", "2"] {
        assert_success(&cluster.cli(&["drain", "--id", id]).await);
    }
    assert_eq!([cluster.leader().await, cluster.leader_of(GLOBAL).await], [3, 3]);
}

#[tokio::test]
async fn a_silent_region_gets_503_and_its_waiters_poll_again_once_it_returns() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[("eu", 1), ("us", 1)]);
    cluster.start().await;
    cluster.init().await;
    cluster.at(1).create_in("r", "us", concurrency(1)).await;
    cluster.at(1).granted("r", json!({"ttl_ms": 600_000})).await;
    let body = json!({"wait_ms": 600_000, "hold_ms": 1_000});
    let poll =
        async || cluster.at(1).acquire_with("r", "w", (DEADLINE, "2500"), body.clone()).await;
    poll().await.is(202);

    cluster.node(2).suspend();
    let sent = Instant::now();
    poll().await.is(503);
    assert!(sent.elapsed() < bound(Duration::from_secs(4)), "{:?}", sent.elapsed());
    cluster.node(2).signal(Signal::CONT);
    eventually("a long poll succeeds", async || (poll().await.status == 202).then_some(())).await;
}

/// Uses a single node, which lets requests wait long enough to fill the command queue.
#[tokio::test]
async fn a_full_command_queue_rejects_with_too_many_requests() {
    simulate!();
    let start = Start::dev();
    let variables = disk_fault_env(start.test_dir());
    let start = variables.iter().fold(start, |start, (name, value)| start.env(name, value));
    let node = start.run().await;
    node.client.create("r", concurrency(1_000_000)).await;

    node.test_dir().file(STALL_FILE, "");
    let body = json!({"items": vec![json!({"resource": "r"}); BATCH_ITEMS_MAX]});
    let mut batches = JoinSet::new();
    // Send twice as many commands as the queue holds. Only rejected batches can return.
    for _ in 0..2 * COMMANDS_WAITING_MAX / BATCH_ITEMS_MAX {
        let (client, body) = (node.client.clone(), body.clone());
        batches.spawn(async move { client.post("/v1/acquire:batch", body).await });
    }

    let first = batches.join_next().await.unwrap().unwrap();
    let items = first.is(200).body["items"].as_array().unwrap();
    assert_eq!(items.len(), BATCH_ITEMS_MAX);
    assert!(items.iter().all(|item| item["code"] == "too-many-requests"), "{:?}", items[0]);
}

#[tokio::test]
async fn slow_follower_disks_delay_requests_without_losing_the_quorum() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let variables = disk_fault_env(cluster.test_dir());
    for id in [2, 3] {
        cluster.node_mut(id).env = variables.clone();
    }
    cluster.start().await;
    cluster.init().await;
    assert_success(&cluster.cli(&["transfer-leader", "--to", "1"]).await);
    cluster.at(1).create("r", concurrency(1_000)).await;
    cluster.at(1).granted("r", json!({})).await;
    cluster.assert_converged(&[1, 2, 3]).await;

    // Delay every sync of the two followers by 700 ms.
    cluster.test_dir().file("slow", "700");
    let end = Instant::now() + Duration::from_secs(8);
    let cluster = &cluster;
    let acquires = [1, 1, 2, 3].map(async |id| {
        while Instant::now() < end {
            let sent = Instant::now();
            cluster.at(id).post("/v1/resources/r/acquire", json!({})).await.is(200);
            assert!(sent.elapsed() >= Duration::from_millis(700), "granted before an fsync");
        }
    });
    let probes = [1, 2, 3].map(async |id| {
        while Instant::now() < end {
            cluster.at(id).get("/readyz").await.is(200);
            sleep_until(Instant::now() + Duration::from_millis(100)).await;
        }
    });
    tokio::join!(join_all(acquires), join_all(probes));
}

#[tokio::test]
async fn doctor_warns_about_a_follower_that_acknowledges_nothing() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    cluster.node_mut(3).env = disk_fault_env(cluster.test_dir());
    cluster.start().await;
    cluster.init().await;
    assert_success(&cluster.cli(&["transfer-leader", "--to", "1"]).await);
    cluster.at(1).create("r", concurrency(10)).await;
    cluster.assert_converged(&[1, 2, 3]).await;
    let doctor = async || stdout(&run(&["doctor", "--url", &cluster.node(1).url()], &[]).await);
    assert!(!doctor().await.contains("replication"));

    let stall = cluster.test_dir().file(STALL_FILE, "");
    cluster.at(1).granted("r", json!({})).await;
    let report = doctor().await;
    assert!(report.contains(&format!("replication   {REGION}: node 3 is behind")), "{report}");
    assert!(!report.contains("node 2 is behind"), "{report}");

    fs::remove_file(stall).unwrap();
    cluster.assert_converged(&[1, 2, 3]).await;
    assert!(!doctor().await.contains("replication"));
}

/// Starts three nodes with the resource `r`. The faults of each node's disk go into its directory.
async fn cluster_with_disks() -> (Cluster, [TestDir; 3]) {
    let (mut cluster, disks) = (Cluster::configured(3), [(); 3].map(|()| TestDir::new()));
    for (id, disk) in (1..).zip(&disks) {
        cluster.node_mut(id).env = disk_fault_env(disk);
    }
    cluster.start().await;
    cluster.init().await;
    for group in [REGION, GLOBAL] {
        assert_success(&cluster.cli(&["transfer-leader", "--group", group, "--to", "1"]).await);
    }
    cluster.at(1).create("r", concurrency(100_000)).await;
    (cluster, disks)
}

async fn wait_for_grant(node: &Client) {
    let is_granted = async || node.acquire("r", json!({})).await.is_success().then_some(());
    eventually("an acquire is granted", is_granted).await;
}

async fn wait_for_readiness(node: &Client, status: u16) {
    let has_status = async || (node.get("/readyz").await.status == status).then_some(());
    eventually("/readyz has the expected status", has_status).await;
}

#[tokio::test]
async fn slow_disks_can_elect_a_leader() {
    simulate!();
    let (mut cluster, disks) = cluster_with_disks().await;
    disks.iter().for_each(|disk| drop(disk.file("slow", "300")));
    cluster.node_mut(1).kill().await;
    wait_for_grant(cluster.at(2)).await;
}

#[tokio::test]
async fn a_transfer_to_a_slow_disk_takes_one_term() {
    simulate!();
    let (cluster, disks) = cluster_with_disks().await;
    let load = join_all([1, 2, 3, 1, 2, 3].map(async |id| {
        loop {
            cluster.at(id).acquire("r", json!({})).await;
            sleep_until(Instant::now() + Duration::from_millis(20)).await;
        }
    }));
    let term = async || {
        let groups = cluster.groups_of(REGION).await;
        groups.values().filter_map(|group| group["term"].as_u64()).max().unwrap()
    };
    let transfers = async {
        // The first leader has a fast disk, so it would win an ordinary election.
        disks[1..].iter().for_each(|disk| drop(disk.file("slow", "200")));
        let mut terms = Vec::new();
        for to in [2, 3, 1] {
            wait_for_grant(cluster.at(to)).await;
            let (before, to) = (term().await, to.to_string());
            assert_success(&cluster.cli(&["transfer-leader", "--to", &to]).await);
            terms.push(term().await - before);
            disks[0].file("slow", "200");
        }
        terms
    };
    let terms = tokio::select! {
        terms = transfers => terms,
        _ = load => unreachable!(),
    };
    // A busy machine can cause an election at any time.
    assert!(terms.iter().filter(|terms| **terms > 1).count() <= 1, "{terms:?}");
}

#[tokio::test]
async fn a_faster_voter_does_not_depose_the_target_of_a_transfer() {
    simulate!();
    let (cluster, disks) = cluster_with_disks().await;
    // The group is idle, so no node knows beforehand that the election takes over a second.
    disks[1].file("slow", "400");
    assert_success(&cluster.cli(&["transfer-leader", "--to", "2"]).await);
    wait_for_grant(cluster.at(2)).await;
    assert_eq!(cluster.leader().await, 2);
}

#[tokio::test]
async fn a_leader_with_a_hung_disk_steps_aside_and_recovers_with_its_disk() {
    simulate!();
    let (cluster, disks) = cluster_with_disks().await;
    let stall = disks[0].file(STALL_FILE, "");
    wait_for_grant(cluster.at(2)).await;

    for group in [REGION, GLOBAL] {
        let has_moved = async || {
            cluster.groups_of(group).await[&2]["leader"].as_u64().filter(|leader| *leader != 1)
        };
        eventually("another node leads", has_moved).await;
    }
    wait_for_readiness(cluster.at(1), 503).await;
    cluster.at(1).get("/healthz").await.is(200);
    wait_for_grant(cluster.at(2)).await;
    let report = stdout(&run(&["doctor", "--url", &cluster.node(2).url()], &[]).await);
    assert!(report.contains("node 1 is unhealthy: its disk hangs"), "{report}");
    assert!(report.contains("2 of 3 voters can write, tolerates 0 more down"), "{report}");
    assert!(!report.contains("node 2 is behind"), "{report}");

    fs::remove_file(stall).unwrap();
    wait_for_readiness(cluster.at(1), 200).await;
    wait_for_grant(cluster.at(1)).await;
}

#[tokio::test]
async fn a_follower_with_a_hung_disk_records_a_gap_instead_of_zeros() {
    simulate!();
    let (cluster, disks) = cluster_with_disks().await;
    let last_seconds = async |id, count| -> Vec<bool> {
        let stats = cluster.at(id).get("/v1/stats?range=1m&resource=r").await;
        let granted = stats.is(200).body["resources"]["r"]["granted"].as_array();
        granted.into_iter().flatten().rev().take(count).map(|point| point.is_u64()).collect()
    };
    let is_recording = async |id| (last_seconds(id, 1).await == [true]).then_some(());
    // A series begins with the first request.
    wait_for_grant(cluster.at(1)).await;
    eventually("the follower records", || is_recording(3)).await;

    let stall = disks[2].file(STALL_FILE, "");
    let end = Instant::now() + Duration::from_secs(8);
    while Instant::now() < end {
        wait_for_grant(cluster.at(1)).await;
        sleep_until(Instant::now() + Duration::from_millis(100)).await;
    }
    assert_eq!(last_seconds(3, 4).await, [false; 4]);
    eventually("the leader records", || is_recording(1)).await;

    fs::remove_file(stall).unwrap();
    eventually("the follower records again", || is_recording(3)).await;
}

#[tokio::test]
async fn nodes_stay_ready_when_all_disks_hang_and_one_can_still_be_stopped() {
    simulate!();
    let (mut cluster, disks) = cluster_with_disks().await;
    cluster.assert_converged(&[1, 2, 3]).await;
    let follower = cluster.follower().await;
    let stalls = disks.each_ref().map(|disk| disk.file(STALL_FILE, ""));
    acquire(cluster.at(1), "first").await.problem(503, "unknown-outcome");
    let all_hang = async || {
        let health = cluster.at(1).get("/v1/cluster/health").await;
        (health.is(200).body.to_string().matches("disk_hung").count() == 3).then_some(())
    };
    eventually("all nodes report a hung disk", all_hang).await;
    // A busy machine can cost the group its leader, so only the reason is checked.
    for id in 1..=3 {
        let response = cluster.at(id).get("/readyz").await;
        assert!(!response.body.to_string().contains("unhealthy"), "{}", response.body);
    }

    cluster.node(follower).signal(Signal::TERM);
    assert_eq!(cluster.node_mut(follower).wait_for_exit().await.code(), Some(1));
    stalls.iter().for_each(|stall| fs::remove_file(stall).unwrap());
    wait_for_grant(cluster.at(follower % 3 + 1)).await;
}
