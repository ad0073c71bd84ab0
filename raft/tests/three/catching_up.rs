//! Followers that were down catch up, from the log or from a snapshot.

use futures::{StreamExt, stream};
use ratequeue_limiter::{Command, Metadata};
use ratequeue_raft::{Channel, NodeId};
use ratequeue_test_clock::simulate;

use super::{acquire_on_leader, start_three_nodes};
use crate::common::hub::Cluster;
use crate::common::*;

#[tokio::test]
async fn a_follower_catches_up_from_the_log() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    cluster.kill(lagging);
    for n in 0..200 {
        acquire_on_leader(&cluster, &format!("r{n}")).await;
    }
    cluster.open(lagging).await;
    cluster.wait_for_convergence().await;
    // Bulk frames carry snapshots, and none was needed.
    assert_eq!(cluster.network.bulk_frames(), 0);
}

#[tokio::test]
async fn a_follower_catches_up_from_a_snapshot() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 5)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    acquire_on_leader(&cluster, "before").await;
    cluster.wait_for_convergence().await;
    cluster.group(lagging).checkpoint().await.unwrap();
    cluster.kill(lagging);
    for round in 0..3 {
        for n in 0..50 {
            acquire_on_leader(&cluster, &format!("{round}-{n}")).await;
        }
        cluster.group(leader).checkpoint().await.unwrap();
    }
    eventually("purged", || cluster.group(leader).status().purged).await;
    cluster.open(lagging).await;
    cluster.wait_for_convergence().await;
    assert!(cluster.network.bulk_frames() > 0, "no snapshot was sent");
    let checkpoint = cluster.group(lagging).status().checkpoint.unwrap();
    assert!(checkpoint.applied >= cluster.group(leader).status().purged);

    // The follower keeps replicating on top of the snapshot, and can restart from it.
    acquire_on_leader(&cluster, "after").await;
    cluster.wait_for_convergence().await;
    cluster.kill(lagging);
    cluster.open(lagging).await;
    cluster.wait_for_convergence().await;
    cluster.group(lagging).checkpoint().await.unwrap();
    cluster.kill(lagging);
    cluster.open(lagging).await;
    cluster.wait_for_convergence().await;
}

/// Returns a three-node cluster, and the id of a stopped follower that needs a snapshot.
async fn cluster_with_lagging_follower() -> (Cluster, NodeId) {
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 5)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    cluster.kill(lagging);

    for round in 0..3 {
        for n in 0..100 {
            acquire_on_leader(&cluster, &format!("{round}-{n}")).await;
        }
        cluster.group(leader).checkpoint().await.unwrap();
    }

    eventually("purged", || cluster.group(leader).status().purged).await;
    (cluster, lagging)
}

/// A follower writes a snapshot into one of its two checkpoint slots. If the transfer stalls, it
/// must abort it, so that it can write checkpoints again.
#[tokio::test]
async fn slow_a_stalled_snapshot_transfer_releases_its_slot() {
    simulate!();
    let (mut cluster, lagging) = cluster_with_lagging_follower().await;
    cluster.open(lagging).await;
    cluster.wait_for_convergence().await;

    // Replay the first two frames of the snapshot, and then stall.
    let frames = cluster.network.snapshot_frames();
    assert!(frames.len() > 2, "two frames would be the whole snapshot");
    let partial_transfer = stream::iter(frames).take(2).chain(stream::pending());
    let mut responses =
        cluster.group(lagging).receive_stream(Channel::Bulk, partial_transfer.boxed());
    let response = within_deadline("the stalled transfer is aborted", responses.next()).await;
    let response = String::from_utf8_lossy(&response.unwrap()).into_owned();
    assert!(response.contains("truncated"), "rejected for another reason: {response}");

    acquire_on_leader(&cluster, "after").await;
    cluster.wait_for_convergence().await;
    cluster.group(lagging).checkpoint().await.unwrap();
}

#[tokio::test]
async fn an_interrupted_snapshot_leaves_the_old_state_in_use() {
    simulate!();
    let (mut cluster, lagging) = cluster_with_lagging_follower().await;
    cluster.network.break_snapshots();
    cluster.open(lagging).await;
    let before = cluster.group(lagging).status().checkpoint;

    eventually("three transfers fail", || (cluster.network.snapshots_broken() > 2).then_some(()))
        .await;
    let status = cluster.group(lagging).status();
    assert_eq!(status.checkpoint, before);
    assert_eq!(cluster.group(lagging).read(|state| state.leases_live()), 0);

    cluster.network.heal();
    cluster.wait_for_convergence().await;
    cluster.group(lagging).checkpoint().await.unwrap();
    cluster.kill(lagging);
    cluster.open(lagging).await;
    cluster.wait_for_convergence().await;
}

/// Each entry takes longer to transfer than the append timeout of a fast link.
#[tokio::test]
async fn slow_a_follower_catches_up_over_a_narrow_link() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 10_000)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    cluster.kill(lagging);

    let pairs = (0..8).map(|n| (format!("key{n}"), "x".repeat(110)));
    let metadata = Metadata::new(pairs.collect()).unwrap();
    let large_acquire = |n| {
        let mut command = acquire("api", &format!("r{n}"));
        if let Command::Acquire(acquire) = &mut command {
            acquire.metadata = metadata.clone();
        }
        command
    };
    let results = cluster.group(leader).submit_all((0..1_000).map(large_acquire).collect()).await;
    let last_index = results.into_iter().map(|result| result.unwrap().index).max();

    // The metadata alone is about 900 kB, which takes several seconds at 250 kB/s.
    cluster.network.set_bandwidth(lagging, 250_000);
    cluster.open(lagging).await;
    // A busy machine may elect another leader meanwhile.
    let matched_at = |node| cluster.group(node).status().progress.get(&lagging)?.matched;
    let matched = || cluster.nodes().into_iter().filter_map(matched_at).max();
    eventually("the entries are acknowledged", || (matched() >= last_index).then_some(())).await;
    cluster.wait_for_convergence().await;
}
