//! Checkpoints triggered on request, by log growth and by time, and the log purges that follow
//! them.
//!
//! A group keeps its two newest checkpoints in two *slots*, and overwrites them in turn.
//! Checkpoints have sequence numbers from 1. `digest().await.1` is a hash of the state.

use std::path::Path;
use std::time::Duration;

use ratequeue_limiter::Command;
use ratequeue_raft::CheckpointPolicy;
use ratequeue_storage::GroupName;
use ratequeue_test_clock::simulate;

use super::{reopen_and_assert_digest, run_workload, slots_of};
use crate::common::hub::Cluster;
use crate::common::*;

#[tokio::test]
async fn the_log_is_purged_up_to_the_older_checkpoint_and_restarts_keep_the_state() {
    let dir = tempfile::tempdir().unwrap();
    let mut group = open_alone(dir.path()).await;
    let mut indexes = Vec::new();

    for round in 0..6 {
        run_workload(&group, round).await;
        indexes.push(group.checkpoint().await.unwrap());
        let status = group.status();
        assert_eq!(status.checkpoint.unwrap().sequence, indexes.len() as u64);
        if indexes.len() >= 2 {
            let upto = indexes[indexes.len() - 2];
            eventually("purged", || (group.status().purged == upto).then_some(())).await;
        } else {
            assert_eq!(status.purged, None);
        }
        run_workload(&group, 100 + round).await;
        let digest = group.digest().await.1;
        drop(group);
        group = reopen_and_assert_digest(dir.path(), digest).await;
    }

    // Repeat without a restart between the checkpoints.
    for round in 6..10 {
        run_workload(&group, round).await;
        group.checkpoint().await.unwrap();
    }

    let digest = group.digest().await.1;
    group.shutdown().await.unwrap();
    drop(group);
    reopen_and_assert_digest(dir.path(), digest).await;
}

#[tokio::test]
async fn a_checkpoint_without_new_entries_is_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let group = open_alone(dir.path()).await;
    run_workload(&group, 0).await;
    let first = group.checkpoint().await.unwrap();
    assert_eq!(group.checkpoint().await.unwrap(), first);
    assert_eq!(group.status().checkpoint.unwrap().sequence, 1);
}

/// Asserts that every committed slot contains as many records as its header states.
fn assert_slots_complete(dir: &Path) {
    let store = open_store(dir);
    for (slot, header) in slots_of(&store) {
        let (mut after, mut records) = (None, 0);
        loop {
            let page = store.page(&GroupName::new("test").unwrap(), slot, after, 1_000).unwrap();
            let Some(last) = page.last() else { break };
            after = Some((last.kind, last.id));
            records += page.len() as u64;
        }
        assert_eq!(records, header.records, "slot {slot}, sequence {}", header.sequence);
    }
    store.close();
}

/// The leader dies while it sends a snapshot. The next leader has not purged its log, so the
/// follower catches up from the log instead.
#[tokio::test]
async fn an_interrupted_snapshot_leaves_the_checkpoints_intact() {
    simulate!();
    let mut cluster = Cluster::start(3, NodeSetup::default()).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];

    let put_all = async |cluster: &Cluster, rounds: &[&str]| {
        for name in rounds.iter().flat_map(|round| (0..20).map(move |n| format!("{round}-{n}"))) {
            cluster.submit(put(&name, 1)).await.outcome.unwrap();
        }
    };

    for round in ["a", "b", "c"] {
        put_all(&cluster, &[round]).await;
        cluster.wait_for_convergence().await;
        cluster.group(follower).checkpoint().await.unwrap();
    }

    // The leader purges entries that the follower has not received, so it must send a snapshot.
    cluster.network.block_entries(follower);
    cluster.network.break_snapshots();
    for round in ["d", "e", "f"] {
        put_all(&cluster, &[round]).await;
        cluster.group(leader).checkpoint().await.unwrap();
    }

    eventually("purged", || cluster.group(leader).status().purged).await;
    eventually("a transfer fails", || (cluster.network.snapshots_broken() > 0).then_some(())).await;
    cluster.kill(leader);
    cluster.network.heal();
    cluster.leader().await;
    cluster.submit(Command::Tick).await.outcome.unwrap();

    cluster.wait_for_convergence().await;
    put_all(&cluster, &["g"]).await;
    cluster.wait_for_convergence().await;
    cluster.group(follower).checkpoint().await.unwrap();
    let dir = cluster.dir(follower);
    cluster.kill(follower);

    tokio::task::spawn_blocking(move || assert_slots_complete(&dir)).await.unwrap();
    cluster.open(follower).await;
    cluster.wait_for_convergence().await;
}

#[tokio::test]
async fn checkpoints_are_made_by_log_growth_and_by_time() {
    let by_size = CheckpointPolicy { log_bytes: 2_000, interval: Duration::from_secs(3600) };
    let by_time = CheckpointPolicy { log_bytes: u64::MAX, interval: Duration::from_millis(50) };
    for checkpoint in [by_size, by_time] {
        let dir = tempfile::tempdir().unwrap();
        let group =
            open_alone_with(dir.path(), &NodeSetup { checkpoint, ..NodeSetup::default() }).await;
        for round in 0..20 {
            run_workload(&group, round).await;
        }
        eventually("two checkpoints", || {
            group.status().checkpoint.filter(|written| written.sequence >= 2)
        })
        .await;
        let digest = group.digest().await.1;
        drop(group);
        reopen_and_assert_digest(dir.path(), digest).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_are_applied_while_checkpoints_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let group = open_alone(dir.path()).await;
    for round in 0..8 {
        let (result, _) = tokio::join!(group.checkpoint(), async {
            for n in 0..10 {
                run_workload(&group, round * 100 + n).await;
            }
        });
        result.unwrap();
    }
    let digest = group.digest().await.1;
    drop(group);
    reopen_and_assert_digest(dir.path(), digest).await;
}
