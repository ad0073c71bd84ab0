//! Followers that were down catch up, from the log or from a snapshot.

use futures::{StreamExt, stream};
use ratequeue_limiter::{Command, Metadata};
use ratequeue_raft::{Channel, NodeId};

use super::{acquire_anywhere, three};
use crate::common::hub::Cluster;
use crate::common::*;

#[tokio::test]
async fn a_follower_catches_up_from_the_log() {
    let mut cluster = three().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let away = cluster.followers(leader)[0];
    cluster.kill(away);
    for n in 0..200 {
        acquire_anywhere(&cluster, &format!("r{n}")).await;
    }
    cluster.open(away).await;
    cluster.wait_for_convergence().await;
    assert_eq!(cluster.hub.bulk_frames(), 0);
}

#[tokio::test]
async fn a_follower_catches_up_from_a_snapshot() {
    let mut cluster = three().await;
    cluster.submit(put("api", 5)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let away = cluster.followers(leader)[0];
    acquire_anywhere(&cluster, "before").await;
    cluster.wait_for_convergence().await;
    cluster.group(away).checkpoint().await.unwrap();
    cluster.kill(away);
    for round in 0..3 {
        for n in 0..50 {
            acquire_anywhere(&cluster, &format!("{round}-{n}")).await;
        }
        cluster.group(leader).checkpoint().await.unwrap();
    }
    eventually("purged", || cluster.group(leader).status().purged).await;
    cluster.open(away).await;
    cluster.wait_for_convergence().await;
    assert!(cluster.hub.bulk_frames() > 0, "no snapshot was sent");
    let held = cluster.group(away).status().checkpoint.unwrap();
    assert!(held.applied >= cluster.group(leader).status().purged);

    // The follower keeps replicating on top of the snapshot, and can restart from it.
    acquire_anywhere(&cluster, "after").await;
    cluster.wait_for_convergence().await;
    cluster.kill(away);
    cluster.open(away).await;
    cluster.wait_for_convergence().await;
    cluster.group(away).checkpoint().await.unwrap();
    cluster.kill(away);
    cluster.open(away).await;
    cluster.wait_for_convergence().await;
}

/// Returns a three-node cluster, and the id of a stopped follower that needs a snapshot.
async fn one_left_behind() -> (Cluster, NodeId) {
    let mut cluster = three().await;
    cluster.submit(put("api", 5)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let away = cluster.followers(leader)[0];
    cluster.kill(away);

    for round in 0..3 {
        for n in 0..100 {
            acquire_anywhere(&cluster, &format!("{round}-{n}")).await;
        }
        cluster.group(leader).checkpoint().await.unwrap();
    }

    eventually("purged", || cluster.group(leader).status().purged).await;
    (cluster, away)
}

#[tokio::test]
async fn slow_a_stalled_snapshot_transfer_releases_its_slot() {
    let (mut cluster, away) = one_left_behind().await;
    cluster.open(away).await;
    cluster.wait_for_convergence().await;

    // Replay the first two frames of the snapshot, and then stall.
    let begun = stream::iter(cluster.hub.snapshot_frames()).take(2).chain(stream::pending());
    let mut answers = cluster.group(away).receive_stream(Channel::Bulk, begun.boxed());
    within_deadline("the stalled transfer is aborted", answers.next()).await;

    acquire_anywhere(&cluster, "after").await;
    cluster.wait_for_convergence().await;
    cluster.group(away).checkpoint().await.unwrap();
}

#[tokio::test]
async fn an_interrupted_snapshot_leaves_the_old_state_in_use() {
    let (mut cluster, away) = one_left_behind().await;
    cluster.hub.break_snapshots();
    cluster.open(away).await;
    let before = cluster.group(away).status().checkpoint;

    eventually("three transfers fail", || (cluster.hub.snapshots_broken() > 2).then_some(())).await;
    let status = cluster.group(away).status();
    assert_eq!(status.checkpoint, before);
    assert_eq!(cluster.group(away).read(|state| state.leases_live()), 0);

    cluster.hub.heal();
    cluster.wait_for_convergence().await;
    cluster.group(away).checkpoint().await.unwrap();
    cluster.kill(away);
    cluster.open(away).await;
    cluster.wait_for_convergence().await;
}

/// Each entry takes longer to transfer than the append timeout of a fast link.
#[tokio::test]
async fn slow_a_follower_catches_up_over_a_narrow_link() {
    let mut cluster = three().await;
    cluster.submit(put("api", 10_000)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let away = cluster.followers(leader)[0];
    cluster.kill(away);

    let pairs = (0..8).map(|n| (format!("key{n}"), "x".repeat(110)));
    let metadata = Metadata::new(pairs.collect()).unwrap();
    let large = |n| {
        let mut command = acquire("api", &format!("r{n}"));
        if let Command::Acquire(acquire) = &mut command {
            acquire.metadata = metadata.clone();
        }
        command
    };
    let results = cluster.group(leader).submit_all((0..1_000).map(large).collect()).await;
    let goal = results.into_iter().map(|result| result.unwrap().index).max();

    cluster.hub.set_bandwidth(away, 250_000);
    cluster.open(away).await;
    // A busy machine may elect another leader meanwhile.
    let matched_at = |node| cluster.group(node).status().progress.get(&away)?.matched;
    let matched = || cluster.nodes().into_iter().filter_map(matched_at).max();
    eventually("the entries are acknowledged", || (matched() >= goal).then_some(())).await;
    cluster.wait_for_convergence().await;
}
