//! Commit notices. A follower learns of a commit at once only if something there waits for it.

use std::time::{Duration, Instant};

use ratequeue_limiter::Command;
use ratequeue_raft::NodeId;
use ratequeue_raft::caps::{COMMIT_NOTICE_DELAY, READER_TIME};
use ratequeue_test_clock::simulate;

use super::start_three_nodes;
use crate::common::hub::Cluster;

const WRITES: u64 = 40;

/// Writes at the leader with pauses, and returns the median number of appends that a write took for
/// each follower. A slow machine adds notices to some writes.
async fn median_appends(cluster: &Cluster, followers: [NodeId; 2]) -> [u64; 2] {
    let sent = || followers.map(|node| cluster.network.appends_to(node));
    let mut all = Vec::new();
    for _ in 0..WRITES {
        let before = sent();
        let index = cluster.submit(Command::Tick).await.index;
        // Long enough for a notice to arrive, and too short for its delay to end.
        tokio::time::sleep(COMMIT_NOTICE_DELAY / 3).await;
        let has = |node| cluster.group(node).status().last_log_index >= Some(index);
        if followers.into_iter().all(has) {
            all.push([0, 1].map(|at| sent()[at] - before[at]));
        }
    }
    [0, 1].map(|at| {
        all.sort_by_key(|counts| counts[at]);
        all[all.len() / 2][at]
    })
}

#[tokio::test]
async fn only_a_follower_with_clients_gets_a_notice_of_each_commit() {
    simulate!();
    let cluster = start_three_nodes().await;
    let [reader, writer] = cluster.followers(cluster.leader().await)[..] else { panic!() };
    cluster.group(writer).submit(Command::Tick).await.unwrap();
    // A read, such as that of a readiness probe, does not make a follower one with clients.
    cluster.group(reader).read_barrier().await.unwrap();
    tokio::time::sleep(READER_TIME).await;

    assert_eq!(median_appends(&cluster, [reader, writer]).await, [1, 2]);
}

#[tokio::test]
async fn a_read_at_a_follower_fetches_the_held_notice() {
    simulate!();
    let cluster = start_three_nodes().await;
    let follower = cluster.group(cluster.followers(cluster.leader().await)[0]);
    let mut waits = Vec::new();
    for is_barrier in [true, false].repeat(5) {
        tokio::time::sleep(READER_TIME).await;
        let index = cluster.submit(Command::Tick).await.index;
        while follower.status().last_log_index < Some(index) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let since = Instant::now();
        match is_barrier {
            true => follower.read_barrier().await.unwrap(),
            false => follower.refresh().await,
        }
        if follower.applied_index() >= Some(index) {
            waits.push((is_barrier, since.elapsed()));
        }
    }
    // Without its request, each read would take most of the delay, or see an earlier state.
    for kind in [true, false] {
        let quick = waits.iter().filter(|wait| wait.0 == kind && wait.1 < COMMIT_NOTICE_DELAY / 3);
        assert!(quick.count() >= 2, "{waits:?}");
    }
}
