//! Crashes of a single node: during a checkpoint under load, including the updates of the log that
//! follow it; during the migration of the two checkpoint slots; and during a log purge alone.
//!
//! Each test runs in two roles. In the child process, where `child_dir` returns a directory, it
//! performs the steps between `begin` and `end`, and reports its progress. In the parent, it kills
//! one child at each crash point, and checks the files that the child leaves behind.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ratequeue_limiter::LeaseId;
use ratequeue_raft::Group;
use ratequeue_storage::{GroupName, Layout, LogStore, Slot, SpaceProbe, StateStore};
use tempfile::TempDir;

use crate::common::*;
use crate::directory::{replay_log, small_chunks, split_log_into_small_chunks, temp_data_dir};
use crate::points::Procedure;
use crate::shim::{ChildRun, begin, child_dir, end, report};

/// The number of acquires that are acknowledged while the checkpoint is being written.
const CONCURRENT_ACQUIRES: usize = 3;

/// Runs a future to completion on a new single-threaded runtime.
pub fn run<T>(test: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(test)
}

/// Creates resources, some held leases and some released leases.
pub async fn run_workload(group: &Group, round: usize) {
    group.submit_local(put("shared", 100)).await.unwrap().outcome.unwrap();
    group.submit_local(put(&format!("r{round}"), 2)).await.unwrap().outcome.unwrap();
    for n in 0..6 {
        let view = acquired(group, acquire("shared", &format!("{round}-{n}"))).await;
        if n % 2 == 0 {
            group.submit_local(release(view.id)).await.unwrap().outcome.unwrap();
        }
    }
}

/// Prepares a node with two checkpoints and later entries, in a log of many files.
fn prepare_node() -> TempDir {
    let dir = temp_data_dir();
    for round in 0..3 {
        run(async {
            let group = open_alone(dir.path()).await;
            if round > 0 {
                group.checkpoint().await.unwrap();
            }
            if round == 2 {
                eventually("purged", || group.status().purged).await;
            }
            for part in 0..2 {
                run_workload(&group, round * 2 + part).await;
            }
        });
        split_log_into_small_chunks(dir.path());
    }
    dir
}

/// Checks that the node restarts from `dir` with everything that it acknowledged, and that it can
/// also restart from its next checkpoint.
fn check_recovery(before: &Path, dir: TempDir, child: &ChildRun) {
    let (last, digest) = replay_log(before, dir.path());
    // Each line holds the applied index, then the `seq` and `tag` of an acknowledged lease.
    let acked: Vec<Vec<u64>> = child
        .reported("acked")
        .map(|line| line.split(' ').map(|number| number.parse().unwrap()).collect())
        .collect();
    let acked_upto = acked.iter().map(|numbers| numbers[0]).max().unwrap_or_default();
    assert!(last >= acked_upto, "the log ends at {last}, and {acked_upto} was acknowledged");
    // A child that was not killed must have reported the end of its procedure.
    let has_completed =
        ["purged", "migrated"].iter().any(|word| child.reported(word).next().is_some());
    assert!(child.killed || acked.len() == CONCURRENT_ACQUIRES || has_completed);

    let after = run(async {
        let group = open_alone(dir.path()).await;
        group.read_barrier_local().await.unwrap();
        assert_eq!(group.digest().await.1, digest, "the digest of the entries up to {last}");
        for numbers in &acked {
            let id = LeaseId { seq: numbers[1], tag: u32::try_from(numbers[2]).unwrap() };
            assert!(lease(&group, id).is_some_and(|view| is_held(&view)), "{id} is lost");
        }

        run_workload(&group, 100).await;
        let index = group.checkpoint().await.unwrap();
        assert_eq!(group.status().checkpoint.unwrap().applied, index);
        run_workload(&group, 101).await;
        group.digest().await.1
    });
    run(async {
        let group = open_alone(dir.path()).await;
        group.read_barrier_local().await.unwrap();
        assert_eq!(group.digest().await.1, after, "after a second restart");
    });
}

pub fn count_log_files(dir: &Path) -> usize {
    let files = std::fs::read_dir(dir.join("log/wal")).unwrap();
    files.filter(|file| file.as_ref().unwrap().path().extension().is_some()).count()
}

/// Waits until the log's background thread has removed the files that a purge made obsolete.
pub async fn wait_for_file_removal(group: &Group, dir: &Path, before: usize) {
    eventually("a file is removed", || (count_log_files(dir) < before).then_some(())).await;
    // The same thread syncs the log, so this sync ends only after the last removal.
    let syncs = group.fsyncs().count;
    group.probe_disk();
    eventually("the log is synced", || (group.fsyncs().count > syncs).then_some(())).await;
}

/// A node crashes while it writes a checkpoint, grants leases, and purges its log.
#[test]
fn a_checkpoint() {
    if let Some(dir) = child_dir() {
        return run(async {
            let group = open_alone(&dir).await;
            let files = count_log_files(&dir);
            let (older, newest) = (group.status().purged, group.status().checkpoint.unwrap());
            begin();
            let acquires = async {
                for n in 0..CONCURRENT_ACQUIRES {
                    let view = acquired(&group, acquire("shared", &format!("late-{n}"))).await;
                    let index = group.status().applied.unwrap();
                    report(&format!("acked {index} {} {}", view.id.seq, view.id.tag));
                }
            };
            let (result, ()) = tokio::join!(group.checkpoint(), acquires);
            result.unwrap();
            eventually("purged", || (group.status().purged > older).then_some(())).await;
            // The log is purged up to the checkpoint that was the newest before this one.
            assert_eq!(group.status().purged, newest.applied);
            wait_for_file_removal(&group, &dir, files).await;
            end()
        });
    }

    let prepared = prepare_node();
    let calls = &["write", "fdatasync", "fsync", "rename", "unlink"];
    Procedure { test: "single_node::a_checkpoint", prepared: prepared.path(), calls }
        .crash_at_every_point(|dir, child| check_recovery(prepared.path(), dir, child));
}

/// Rewrites both slots into the shared database, as an earlier release leaves them.
fn share_slots(dir: &Path) {
    let (store, group) = (open_store(dir), GroupName::new("test").unwrap());
    for slot in Slot::ALL {
        let header = store.header(&group, slot).unwrap();
        let records = store.page(&group, slot, None, usize::MAX).unwrap();
        let mut writer = store.begin_empty(&group, slot, Layout::Shared).unwrap();
        for record in records {
            writer.put(record.kind, record.id, &record.value).unwrap();
        }
        writer.commit(&header).unwrap();
    }
    store.close();
}

/// A node crashes while it moves each slot from the shared database to a database of its own.
#[test]
fn a_migration() {
    if let Some(dir) = child_dir() {
        return run(async {
            // The migration starts as soon as the group has space for it.
            let has_space = Arc::new(AtomicBool::new(false));
            let probed = Arc::clone(&has_space);
            let space = SpaceProbe::new(move |_| {
                Ok(if probed.load(Ordering::SeqCst) { u64::MAX } else { 60 * 1024 * 1024 })
            });
            // A non-member adds no entries, so the log still follows the prepared checkpoint.
            let setup = NodeSetup { node: 2, space, ..NodeSetup::default() };
            let group = try_open(&dir, &setup).await.unwrap();
            begin();
            has_space.store(true, Ordering::SeqCst);
            // The checkpoint thread migrates the second slot before it responds to the third
            // checkpoint request.
            for _ in 0..3 {
                group.checkpoint().await.unwrap();
            }
            // The shared database is gone, and only the directory `slots` remains.
            assert_eq!(std::fs::read_dir(dir.join("state")).unwrap().count(), 1);
            report("migrated both");
            end()
        });
    }

    let prepared = prepare_node();
    run(async { open_alone(prepared.path()).await.shutdown().await.unwrap() });
    share_slots(prepared.path());
    let calls = &["write", "fdatasync", "fsync", "unlink"];
    Procedure { test: "single_node::a_migration", prepared: prepared.path(), calls }
        .crash_at_every_point(|dir, child| check_recovery(prepared.path(), dir, child));
}

/// Returns the id of the last entry in the newest checkpoint.
fn newest_checkpoint_id(store: &StateStore) -> ratequeue_storage::LogId {
    let group = GroupName::new("test").unwrap();
    let headers = Slot::ALL.into_iter().filter_map(|slot| store.header(&group, slot).ok());
    headers.filter_map(|header| header.applied).max().unwrap()
}

/// A node crashes while it purges its log up to the newest checkpoint.
#[test]
fn a_purge() {
    if let Some(dir) = child_dir() {
        return run(async {
            let upto = {
                let store = open_store(&dir);
                let upto = newest_checkpoint_id(&store);
                store.close();
                upto
            };
            let (log, _) = LogStore::open(dir.join("log"), small_chunks()).unwrap();
            let files = count_log_files(&dir);
            begin();
            log.purge(upto).unwrap();
            log.sync().unwrap();
            report("purged it");
            // This waits for the thread that removes the files, however long it is delayed.
            log.close().unwrap();
            assert!(count_log_files(&dir) < files, "no file was removed");
            end()
        });
    }

    let prepared = prepare_node();
    let calls = &["write", "fdatasync", "unlink"];
    Procedure { test: "single_node::a_purge", prepared: prepared.path(), calls }
        .crash_at_every_point(|dir, child| check_recovery(prepared.path(), dir, child));
}
