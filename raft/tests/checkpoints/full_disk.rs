//! Checkpoints on a disk that is full, or nearly so.
//!
//! A node rejects new work below its *disk reserve*: about 64 MiB plus twice the data that its next
//! checkpoints must write. Checkpoints alternate between two *slots*, and the log is purged only up
//! to the older one, so a purge can take two checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ratequeue_limiter::{Command, Metadata};
use ratequeue_raft::{DiskPressure, Group, SubmitError};
use ratequeue_storage::SpaceProbe;
use ratequeue_test_clock::simulate;

use super::{reopen_and_assert_digest, run_workload};
use crate::common::*;

/// The size of one log file.
const FILE_BYTES: u64 = ratequeue_storage::caps::LOG_CHUNK_BYTES_MAX as u64;

/// Returns options for a node with a simulated disk, and the value that sets its free bytes.
fn simulated_disk() -> (NodeSetup, Arc<AtomicU64>) {
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let probed = Arc::clone(&free);
    let space = SpaceProbe::new(move |_| Ok(probed.load(Ordering::SeqCst)));
    (NodeSetup { space, ..NodeSetup::default() }, free)
}

/// Appends entries until the log is larger than `bytes`.
async fn fill_log(group: &Group, bytes: u64) {
    group.submit_local(put("r", 1_000_000)).await.unwrap().outcome.unwrap();
    let metadata = Metadata::new(BTreeMap::from([("job".to_owned(), "x".repeat(1_000))])).unwrap();
    let mut round = 0;
    while group.status().log_bytes <= bytes {
        let acquires = (0..1_000).map(|n| {
            let Command::Acquire(mut acquire) = acquire("r", &format!("{round}-{n}")) else {
                unreachable!()
            };
            acquire.metadata.clone_from(&metadata);
            group.submit_local(Command::Acquire(acquire))
        });
        futures::future::try_join_all(acquires).await.unwrap();
        round += 1;
    }
}

#[tokio::test]
async fn slow_a_full_disk_triggers_checkpoints_until_the_log_is_purged() {
    simulate!();
    let dir = tempfile::tempdir().unwrap();
    let (setup, free) = simulated_disk();
    let group = open_alone_with(dir.path(), &setup).await;
    fill_log(&group, FILE_BYTES).await;
    drop(group);

    // The node now rejects new work, so it must write the second checkpoint without new entries.
    free.store(64 * 1024 * 1024 - 1, Ordering::SeqCst);
    let group = try_open(dir.path(), &setup).await.unwrap();
    eventually("the node leads", || group.is_leader().then_some(())).await;
    let rejected = group.submit_local(acquire("r", "late")).await;
    assert!(matches!(rejected, Err(SubmitError::StorageFull)), "{rejected:?}");
    eventually("the first checkpoint", || group.status().checkpoint).await;
    eventually("the second checkpoint and the purge", || {
        (group.status().log_bytes <= FILE_BYTES).then_some(())
    })
    .await;
    // openraft reports the purge only after the files are gone.
    let purged = eventually("the purge is reported", || group.status().purged).await;
    assert_eq!(Some(purged), group.status().applied);

    let digest = group.digest().await.1;
    drop(group);
    reopen_and_assert_digest(dir.path(), digest).await;
}

/// A state that has grown since its last checkpoint needs free space for the next two checkpoints.
/// Without that space, the log could never be purged again.
#[tokio::test]
async fn slow_the_disk_reserve_covers_the_state_in_both_slots() {
    simulate!();
    let dir = tempfile::tempdir().unwrap();
    let (setup, free) = simulated_disk();
    let group = open_alone_with(dir.path(), &setup).await;
    fill_log(&group, FILE_BYTES / 2).await;

    // The state has roughly 8 MiB, so 85 MiB would cover one slot (64 + 16), but not both (64 +
    // 32). The sleep outlasts the 200 ms for which the node caches the free space.
    free.store(85 * 1024 * 1024, Ordering::SeqCst);
    tokio::time::sleep(Duration::from_millis(300)).await;
    let rejected = group.submit_local(acquire("r", "early")).await;
    assert!(matches!(rejected, Err(SubmitError::StorageFull)), "{rejected:?}");

    // No entries are appended meanwhile, so only the lack of space can trigger the checkpoints.
    let purged = || group.status().purged.is_some().then_some(());
    eventually("both checkpoints", purged).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    group.submit_local(acquire("r", "later")).await.unwrap().outcome.unwrap();
}

#[tokio::test]
async fn slow_shutdown_succeeds_without_space_for_a_checkpoint() {
    simulate!();
    let dir = tempfile::tempdir().unwrap();
    let (setup, free) = simulated_disk();
    let group = open_alone_with(dir.path(), &setup).await;
    run_workload(&group, 0).await;
    let digest = group.digest().await.1;
    // No checkpoint is written below 12 MiB.
    free.store(6 * 1024 * 1024, Ordering::SeqCst);
    group.shutdown().await.unwrap();
    drop(group);
    let group = reopen_and_assert_digest(dir.path(), digest).await;
    assert_eq!(group.status().checkpoint, None);
}

#[tokio::test]
async fn slow_a_waiter_can_retry_its_acquire_below_the_reserve() {
    simulate!();
    let dir = tempfile::tempdir().unwrap();
    let (setup, free) = simulated_disk();
    let group = open_alone_with(dir.path(), &setup).await;
    group.submit_local(put("r", 1)).await.unwrap().outcome.unwrap();
    let held = acquired(&group, acquire("r", "holder")).await;
    let waiting = acquired(&group, acquire("r", "waiter")).await;

    // Below the reserve, but above the 8 MiB below which leases can only end.
    free.store(30 * 1024 * 1024, Ordering::SeqCst);
    eventually("low disk space", || group.disk().filter(|disk| disk.room == DiskPressure::Low))
        .await;
    assert_eq!(group.submit_local(acquire("r", "new")).await, Err(SubmitError::StorageFull));
    assert_eq!(acquired(&group, acquire("r", "waiter")).await.id, waiting.id);
    group.submit_local(release(held.id)).await.unwrap().outcome.unwrap();
    assert!(is_held(&acquired(&group, acquire("r", "waiter")).await));
}
