//! Corrupt or missing checkpoints and logs. A node either recovers its state from the remaining
//! data, or fails to open.
//!
//! A group keeps its two newest checkpoints in two *slots*, and overwrites them in turn.
//! Checkpoints have sequence numbers from 1. `digest().await.1` is a hash of the state.

use std::path::Path;

use ratequeue_raft::OpenError;
use ratequeue_storage::{Entry, GroupName, LogId, LogOptions, LogStore, Slot};
use ratequeue_test_clock::simulate;

use super::{reopen_and_assert_digest, run_workload, slots};
use crate::common::hub::Cluster;
use crate::common::*;

/// Corrupts a slot: overwrites one record with another record's value, and keeps the header.
fn corrupt_slot(dir: &Path, slot: Slot) {
    let store = open_store(dir);
    let group = GroupName::new("test").unwrap();
    let header = store.header(&group, slot).unwrap();
    let records = store.page(&group, slot, None, 100).unwrap();
    let [.., other, victim] = records.as_slice() else { panic!("too few records") };
    let mut writer = store.begin(&group, slot).unwrap();
    writer.put(victim.kind, victim.id, &other.value).unwrap();
    writer.commit(&header).unwrap();
    store.close();
}

#[tokio::test]
async fn a_corrupt_newest_slot_is_skipped_and_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let group = open_alone(dir.path()).await;
    for round in 0..3 {
        run_workload(&group, round).await;
        group.checkpoint().await.unwrap();
    }
    run_workload(&group, 3).await;
    let digest = group.digest().await.1;
    drop(group);
    let stored_slots = tokio::task::spawn_blocking({
        let dir = dir.path().to_path_buf();
        move || {
            let stored_slots = slots(&dir);
            // `slots` returns (slot, header) pairs, newest first.
            corrupt_slot(&dir, stored_slots[0].0);
            stored_slots
        }
    })
    .await
    .unwrap();
    assert_eq!(stored_slots.iter().map(|(_, header)| header.sequence).collect::<Vec<_>>(), [3, 2]);

    let group = reopen_and_assert_digest(dir.path(), digest).await;
    assert_eq!(group.status().checkpoint_read_errors, 1);
    // The node has loaded checkpoint 2, so the rewritten checkpoint is number 3 again.
    let is_rewritten = || group.status().checkpoint.filter(|checkpoint| checkpoint.sequence == 3);
    eventually("the corrupt slot is rewritten", is_rewritten).await;
    run_workload(&group, 4).await;
    group.checkpoint().await.unwrap();
    let digest = group.digest().await.1;
    drop(group);
    let group = reopen_and_assert_digest(dir.path(), digest).await;
    assert_eq!(group.status().checkpoint.unwrap().sequence, 4);
}

#[tokio::test]
async fn without_an_intact_slot_the_state_is_rebuilt_from_an_unpurged_log() {
    let dir = tempfile::tempdir().unwrap();
    let group = open_alone(dir.path()).await;
    run_workload(&group, 0).await;
    group.checkpoint().await.unwrap();
    run_workload(&group, 1).await;
    let digest = group.digest().await.1;

    drop(group);
    tokio::task::spawn_blocking({
        let dir = dir.path().to_path_buf();
        move || corrupt_slot(&dir, slots(&dir)[0].0)
    })
    .await
    .unwrap();

    let group = reopen_and_assert_digest(dir.path(), digest).await;
    assert_eq!(group.status().checkpoint, None);
    run_workload(&group, 2).await;
    group.checkpoint().await.unwrap();
    run_workload(&group, 3).await;
    group.checkpoint().await.unwrap();

    let digest = group.digest().await.1;
    drop(group);
    reopen_and_assert_digest(dir.path(), digest).await;
}

/// One of three nodes loses its checkpoints. Its log is intact, so it keeps voting, and it fetches
/// the state from its peers.
#[tokio::test]
async fn without_an_intact_slot_the_state_is_fetched_from_a_peer() {
    simulate!();
    let mut cluster = Cluster::start(3, NodeSetup::default()).await;
    for round in 0..3 {
        for n in 0..30 {
            cluster.submit(put(&format!("r{round}-{n}"), 2)).await.outcome.unwrap();
            cluster
                .submit(acquire(&format!("r{round}-{n}"), &format!("{round}-{n}")))
                .await
                .outcome
                .unwrap();
        }
        cluster.wait_for_convergence().await;
        for node in cluster.nodes() {
            cluster.group(node).checkpoint().await.unwrap();
        }
    }
    let leader = cluster.leader().await;
    let (victim, other) = (cluster.followers(leader)[0], cluster.followers(leader)[1]);
    eventually("purged", || cluster.group(victim).status().purged).await;
    cluster.submit(put("late", 1)).await.outcome.unwrap();
    cluster.wait_for_convergence().await;
    let term = cluster.group(leader).status().term;
    let dir = cluster.dir(victim);
    cluster.kill(victim);
    tokio::task::spawn_blocking(move || {
        slots(&dir).iter().for_each(|(slot, _)| corrupt_slot(&dir, *slot))
    })
    .await
    .unwrap();
    cluster.open(victim).await;
    cluster.wait_for_convergence().await;
    assert_eq!(cluster.group(victim).status().term, term);
    // One error for each slot.
    assert_eq!(cluster.group(victim).status().checkpoint_read_errors, 2);

    // The node has kept its log and its vote, so it still counts towards a majority.
    cluster.kill(other);
    cluster.submit(put("later", 1)).await.outcome.unwrap();
    cluster.wait_for_convergence().await;
    cluster.kill(victim);
    cluster.open(victim).await;
    cluster.wait_for_convergence().await;
}

/// Corrupts the checkpoint files of one of three nodes, at several offsets and in three ways. Each
/// time, the node must restart with the same state as its peers, and write checkpoints again.
#[tokio::test]
async fn nightly_a_follower_recovers_from_any_checkpoint_corruption() {
    simulate!();
    const POSITIONS: usize = 5;
    let mut cluster = Cluster::start(3, NodeSetup::default()).await;
    // Write more than one segment (half a MiB) of sled, the database that stores checkpoints. With
    // several segments, sled notices a truncation only when it reads the missing data.
    for n in 0..4_000 {
        cluster.submit(put(&format!("first-{n}-{}", "x".repeat(90)), 2)).await.outcome.unwrap();
    }
    let victim = cluster.followers(cluster.leader().await)[0];

    for (position, kind) in
        (0..POSITIONS).flat_map(|position| (0..3).map(move |kind| (position, kind)))
    {
        for round in 0..2 {
            for n in 0..5 {
                let name = format!("p{position}-{kind}-{round}-{n}");
                cluster.submit(put(&name, 2)).await.outcome.unwrap();
            }
            cluster.wait_for_convergence().await;
            for node in cluster.nodes() {
                cluster.group(node).checkpoint().await.unwrap();
            }
        }
        eventually("purged", || cluster.group(victim).status().purged).await;

        let slots = cluster.dir(victim).join("state/slots");
        cluster.kill(victim);
        let files = ["test.0/db", "test.1/db"].map(|file| slots.join(file));
        let corrupt_files =
            move || files.iter().for_each(|file| corrupt_file(file, position, POSITIONS, kind));
        tokio::task::spawn_blocking(corrupt_files).await.unwrap();
        cluster.open(victim).await;
        cluster.wait_for_convergence().await;
        cluster.submit(put(&format!("after-{position}-{kind}"), 1)).await.outcome.unwrap();
        cluster.wait_for_convergence().await;
        cluster.group(victim).checkpoint().await.unwrap();
    }
}

/// The log of one of three nodes is rolled back to an earlier copy, which the node cannot detect.
/// The leader has seen it acknowledge more entries. The leader must not crash, and must resend
/// them.
#[tokio::test]
async fn a_rolled_back_log_is_repaired_by_the_same_leader() {
    simulate!();
    let mut cluster = Cluster::start(3, NodeSetup::default()).await;
    cluster.submit(put("early", 1)).await.outcome.unwrap();
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let victim = cluster.followers(leader)[0];
    let (log, earlier) = (cluster.dir(victim).join("log"), cluster.dir(victim).join("earlier"));

    cluster.kill(victim);
    copy(&log, &earlier);
    cluster.open(victim).await;
    for n in 0..30 {
        cluster.submit(put(&format!("late-{n}"), 1)).await.outcome.unwrap();
    }
    cluster.wait_for_convergence().await;
    let term = cluster.group(leader).status().term;

    cluster.kill(victim);
    std::fs::remove_dir_all(&log).unwrap();
    copy(&earlier, &log);
    cluster.open(victim).await;
    cluster.wait_for_convergence().await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.group(leader).status().term, term);
}

/// Corrupts a file at one of `positions` evenly spread offsets. `kind` selects the corruption: 0
/// truncates the file, 1 zeroes a block, and 2 flips a bit.
fn corrupt_file(file: &Path, position: usize, positions: usize, kind: usize) {
    let mut bytes = std::fs::read(file).unwrap();
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    // The second term shifts each offset by a different amount within a 512-byte sector.
    let offset = written * (position + 1) / (positions + 1) + position * 977 % 512;
    match kind {
        0 => bytes.truncate(offset),
        1 => bytes[offset..].iter_mut().take(4096).for_each(|byte| *byte = 0),
        _ => bytes[offset] ^= 1 << (position % 8),
    }
    std::fs::write(file, bytes).unwrap();
}

/// The leader of three nodes appends entries that it never replicates, and loses its checkpoints.
/// The other two nodes elect a new leader and continue without it.
#[tokio::test]
async fn a_fetched_state_replaces_an_unreplicated_log_tail() {
    simulate!();
    let mut cluster = Cluster::start(3, NodeSetup::default()).await;
    for round in 0..3 {
        for n in 0..30 {
            cluster.submit(put(&format!("r{round}-{n}"), 2)).await.outcome.unwrap();
        }
        cluster.wait_for_convergence().await;
        for node in cluster.nodes() {
            cluster.group(node).checkpoint().await.unwrap();
        }
    }

    let victim = cluster.leader().await;
    eventually("purged", || cluster.group(victim).status().purged).await;
    let dir = cluster.dir(victim);
    cluster.kill(victim);
    let victim_dir = dir.clone();

    tokio::task::spawn_blocking(move || {
        slots(&victim_dir).iter().for_each(|(slot, _)| corrupt_slot(&victim_dir, *slot));
        let (log, state) = LogStore::open(victim_dir.join("log"), LogOptions::default()).unwrap();
        // Append 100 copies of the last entry, which no other node has.
        let last = state.last.unwrap();
        let tail = (1..=100).map(|n| LogId { index: last.index + n, ..last });
        let payload = log.read(last.index..).unwrap().remove(0).payload;
        let tail = tail.map(|id| Entry { id, payload: payload.clone() }).collect();
        let (written, done) = std::sync::mpsc::channel();
        log.append(tail, Box::new(move |result| written.send(result).unwrap())).unwrap();
        done.recv().unwrap().unwrap();
        log.close().unwrap();
    })
    .await
    .unwrap();

    cluster.submit(put("meanwhile", 1)).await.outcome.unwrap();
    for node in cluster.nodes().into_iter().filter(|node| *node != victim) {
        cluster.group(node).checkpoint().await.unwrap();
        cluster.group(node).checkpoint().await.unwrap();
    }

    // The first start fetches the state. The second must recover from what the first left on disk.
    for _ in 0..2 {
        cluster.open(victim).await;
        cluster.submit(put("later", 1)).await.outcome.unwrap();
        cluster.wait_for_convergence().await;
        cluster.kill(victim);
    }
}

#[tokio::test]
async fn without_an_intact_slot_a_purged_log_fails_to_open() {
    let dir = tempfile::tempdir().unwrap();
    let group = open_alone(dir.path()).await;
    for round in 0..3 {
        run_workload(&group, round).await;
        group.checkpoint().await.unwrap();
    }

    eventually("purged", || group.status().purged).await;
    drop(group);
    tokio::task::spawn_blocking({
        let dir = dir.path().to_path_buf();
        move || slots(&dir).iter().for_each(|(slot, _)| corrupt_slot(&dir, *slot))
    })
    .await
    .unwrap();

    let error = try_open(dir.path(), &NodeSetup::default()).await.unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("replace-node"), "{error}");
}

#[tokio::test]
async fn a_log_that_ends_before_its_checkpoint_fails_to_open() {
    let dir = tempfile::tempdir().unwrap();
    let group = open_alone(dir.path()).await;
    run_workload(&group, 0).await;
    group.shutdown().await.unwrap();
    drop(group);
    let log = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());

    let log = log
        .into_iter()
        .find(|path| path.file_name().is_some_and(|name| name.to_string_lossy().contains("log")));
    std::fs::remove_dir_all(log.unwrap()).unwrap();

    // The first failed attempt must not make the directory look valid to the second.
    for _ in 0..2 {
        let result = try_open(dir.path(), &NodeSetup::default()).await;
        assert!(
            matches!(&result, Err(OpenError::Damaged { detail, .. }) if detail.contains("truncated or removed")),
            "{result:?}"
        );
    }
}
