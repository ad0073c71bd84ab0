//! Migration from the shared database to one database per slot.
//!
//! A group keeps its checkpoints in two *slots*. Below feature level 5 they share the database
//! `db`. From level 5 on, each is copied to its own database as soon as the disk has space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ratequeue_limiter::LEVEL_MAX;
use ratequeue_raft::Address;
use ratequeue_storage::SpaceProbe;
use tokio::sync::watch;

use super::{reopen_and_assert_digest, run_workload};
use crate::common::*;

#[tokio::test]
async fn slots_stay_shared_below_level_5_and_without_space_for_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let exists = |file: &str| dir.path().join("state").join(file).exists();
    // Reports which databases exist: the shared one, that of slot 0, and that of slot 1.
    let layout = || ["db", "slots/test.0", "slots/test.1"].map(exists);
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let probed = Arc::clone(&free);
    let space = SpaceProbe::new(move |_| Ok(probed.load(Ordering::SeqCst)));
    let (ceiling, level_ceiling) = watch::channel(Some(4));

    let setup = NodeSetup { space, level_ceiling, ..NodeSetup::default() };
    let group = try_open(dir.path(), &setup).await.unwrap();
    group.form(BTreeMap::from([(1, Address::default())])).await.unwrap();
    eventually("the node leads", || (group.is_leader() && group.level() == 4).then_some(())).await;
    for round in 0..3 {
        run_workload(&group, round).await;
        group.checkpoint().await.unwrap();
    }
    assert_eq!(layout(), [true, false, false]);

    // The level now allows the migration, but the free space does not.
    free.store(60 * 1024 * 1024, Ordering::SeqCst);
    ceiling.send_replace(Some(LEVEL_MAX));
    eventually("the level is raised", || (group.level() == LEVEL_MAX).then_some(())).await;
    assert_eq!(group.checkpoint().await.unwrap(), group.applied_index());
    assert_eq!(layout(), [true, false, false]);

    free.store(u64::MAX, Ordering::SeqCst);
    group.checkpoint().await.unwrap();
    eventually("migrated", || (layout() == [false, true, true]).then_some(())).await;
    let digest = group.digest().await.1;
    drop(group);
    reopen_and_assert_digest(dir.path(), digest).await;
}
