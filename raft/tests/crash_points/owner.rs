//! Crashes while a node writes its identity and bootstrap files, and during its first start.
//!
//! Each test runs in two roles. In the child process, where `child_dir` returns a directory, it
//! performs the steps between `begin` and `end`, and reports its progress. In the parent, it kills
//! one child at each crash point, and checks the files that the child leaves behind.

use std::path::Path;

use ratequeue_storage::{DataDir, FORMAT, GroupName, Identity, OpenError};
use tempfile::TempDir;

use crate::common::*;
use crate::directory::{retry_while_locked, temp_data_dir};
use crate::points::Procedure;
use crate::shim::{ChildRun, begin, child_dir, end, report};
use crate::single_node::{run, run_workload};

/// The contents of the bootstrap file, before and after it is replaced.
const OLD: &str = "[1, 2, 3]";
const NEW: &str = "[1, 2, 3, 4, 5]";

fn identity() -> Identity {
    Identity {
        format: FORMAT,
        cluster_id: "5f2c".into(),
        cluster_name: "demo".into(),
        node: 1,
        region: "eu-west-1".into(),
        incarnation: 1,
    }
}

/// After a crash, the identity file is complete, or it is absent and was never acknowledged.
#[test]
fn the_identity() {
    if let Some(dir) = child_dir() {
        let data_dir = DataDir::open(&dir).unwrap();
        begin();
        data_dir.write_identity(&identity()).unwrap();
        report("acked it");
        end()
    }

    let prepared = temp_data_dir();
    let calls = &["open", "write", "fsync", "rename"];
    let procedure = Procedure { test: "owner::the_identity", prepared: prepared.path(), calls };
    procedure.crash_at_every_point(|dir, child| {
        let data_dir = DataDir::open(dir.path()).unwrap();
        let acked = child.reported("acked").next().is_some();
        assert!(
            data_dir.identity() == Some(identity()) || (data_dir.identity().is_none() && !acked)
        );

        data_dir.write_identity(&identity()).unwrap();
        drop(data_dir);
        assert_eq!(DataDir::open(dir.path()).unwrap().identity(), Some(identity()));
    });
}

/// The node's bootstrap configuration, which `DataDir` calls its *founding*, is replaced and then
/// removed.
#[test]
fn the_founding() {
    if let Some(dir) = child_dir() {
        let data_dir = DataDir::open(&dir).unwrap();
        begin();
        data_dir.write_founding(Some(NEW)).unwrap();
        report("acked new");
        data_dir.write_founding(None).unwrap();
        report("acked none");
        end()
    }

    let prepared = temp_data_dir();
    let data_dir = DataDir::open(prepared.path()).unwrap();
    data_dir.write_identity(&identity()).unwrap();
    data_dir.write_founding(Some(OLD)).unwrap();
    drop(data_dir);

    let calls = &["open", "write", "fsync", "rename", "unlink"];
    let procedure = Procedure { test: "owner::the_founding", prepared: prepared.path(), calls };
    procedure.crash_at_every_point(|dir, child| {
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert_eq!(data_dir.identity(), Some(identity()));
        let found = data_dir.founding().unwrap();
        // The file reflects either the last acknowledged write or the one after it.
        let allowed = match child.reported("acked").last() {
            None => [Some(OLD), Some(NEW)],
            Some("new") => [Some(NEW), None],
            _ => [None, None],
        };
        assert!(allowed.contains(&found.as_deref()), "{found:?}");

        data_dir.write_founding(Some(OLD)).unwrap();
        drop(data_dir);
        let data_dir = retry_while_locked(
            || DataDir::open(dir.path()),
            |error| matches!(error, OpenError::Locked { .. }),
        );
        assert_eq!(data_dir.founding().unwrap().as_deref(), Some(OLD));
    });
}

/// Opens the directory as a standalone node does: the identity first, then checkpoints and the log.
async fn start(dir: &Path) -> ratequeue_raft::Group {
    let data_dir = DataDir::open(dir).unwrap();
    data_dir.write_identity(&identity()).unwrap();
    assert_eq!(data_dir.state_dir(), dir.join("state"));
    let name = GroupName::new("test").unwrap();
    let setup = NodeSetup { log_dir: Some(data_dir.log_dir(&name)), ..NodeSetup::default() };
    open_alone_with(dir, &setup).await
}

/// A node crashes while it creates its data directory and commits its first command.
#[test]
fn the_first_start() {
    if let Some(dir) = child_dir() {
        return run(async {
            begin();
            let group = start(&dir).await;
            group.submit_local(put("first", 1)).await.unwrap().outcome.unwrap();
            report("acked it");
            end()
        });
    }

    let prepared = temp_data_dir();
    let calls = &["open", "write", "fsync", "fdatasync", "rename", "mkdir"];
    Procedure { test: "owner::the_first_start", prepared: prepared.path(), calls }
        .crash_at_every_point(check_restart);
}

/// Checks that a node can start from the files of an interrupted first start, and then works.
fn check_restart(dir: TempDir, child: &ChildRun) {
    let digest = run(async {
        let group = start(dir.path()).await;
        group.read_barrier_local().await.unwrap();
        let has_resource = group.read(|state| state.resource(&name("first")).is_some());
        assert!(
            has_resource || child.reported("acked").next().is_none(),
            "an acknowledged put was lost"
        );
        run_workload(&group, 0).await;
        group.checkpoint().await.unwrap();
        run_workload(&group, 1).await;
        group.digest().await.1
    });
    run(async {
        let group = start(dir.path()).await;
        group.read_barrier_local().await.unwrap();
        assert_eq!(group.digest().await.1, digest, "after a second restart");
    });
}
