//! Checkpoints, log purging and recovery from corruption. Every restart must give the same state.
//!
//! A group keeps its two newest checkpoints in two *slots*, and overwrites them in turn. The log is
//! purged only up to the older checkpoint. Tests compare states by their *digest*, a hash:
//! `Group::digest` returns the applied index and that hash.

mod corruption;
mod full_disk;
mod migration;
mod triggers;

use std::path::Path;

use crate::common::*;
use ratequeue_limiter::LeaseId;
use ratequeue_raft::Group;
use ratequeue_storage::{GroupName, Header, Slot, StateStore};

/// Submits a workload that touches every kind of record. Only its names depend on `round`.
/// Returns the last lease of the resource `shared`.
async fn run_workload(group: &Group, round: usize) -> LeaseId {
    group.submit_local(put(&format!("r{round}"), 2)).await.unwrap().outcome.unwrap();
    group.submit_local(put("shared", 3)).await.unwrap().outcome.unwrap();
    let mut last = None;
    for n in 0..6 {
        let view = acquired(group, acquire("shared", &format!("{round}-{n}"))).await;
        if n % 2 == 0 {
            group.submit_local(release(view.id)).await.unwrap().outcome.unwrap();
        }
        last = Some(view.id);
    }
    acquired(group, acquire(&format!("r{round}"), &format!("own-{round}"))).await;
    last.unwrap()
}

/// Restarts a single node from `dir`, and asserts that its state has this digest.
async fn reopen_and_assert_digest(dir: &Path, digest: u64) -> Group {
    let group = open_alone(dir).await;
    group.read_barrier_local().await.unwrap();
    assert_eq!(group.digest().await.1, digest);
    group
}

/// Returns the group's checkpoint slots, newest first.
fn slots(dir: &Path) -> Vec<(Slot, Header)> {
    let store = open_store(dir);
    let slots = slots_of(&store);
    store.close();
    slots
}

fn slots_of(store: &StateStore) -> Vec<(Slot, Header)> {
    let headers = store.slots(&GroupName::new("test").unwrap());
    let mut slots: Vec<_> = Slot::ALL
        .into_iter()
        .zip(headers)
        .filter_map(|(slot, header)| Some((slot, header?)))
        .collect();
    slots.sort_by_key(|(_, header)| std::cmp::Reverse(header.sequence));
    slots
}
