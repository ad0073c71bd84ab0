//! Crashes while a node writes its identity and bootstrap files, and during its first start.

use std::path::Path;

use ratequeue_storage::{DataDir, FORMAT, GroupName, Identity, OpenError};
use tempfile::TempDir;

use crate::common::*;
use crate::directory::{retry_while_locked, temporary};
use crate::points::Procedure;
use crate::shim::{ChildRun, begin, child_dir, end, report};
use crate::single_node::{run, work};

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

#[test]
fn the_identity() {
    if let Some(dir) = child_dir() {
        let data = DataDir::open(&dir).unwrap();
        begin();
        data.write_identity(&identity()).unwrap();
        report("acked it");
        end()
    }

    let prepared = temporary();
    let calls = &["open", "write", "fsync", "rename"];
    let procedure = Procedure { test: "owner::the_identity", prepared: prepared.path(), calls };
    procedure.crash_at_every_point(|dir, ran| {
        let data = DataDir::open(dir.path()).unwrap();
        let acked = ran.reported("acked").next().is_some();
        assert!(data.identity() == Some(identity()) || (data.identity().is_none() && !acked));

        data.write_identity(&identity()).unwrap();
        drop(data);
        assert_eq!(DataDir::open(dir.path()).unwrap().identity(), Some(identity()));
    });
}

/// The node's bootstrap configuration is replaced, and then removed.
#[test]
fn the_founding() {
    if let Some(dir) = child_dir() {
        let data = DataDir::open(&dir).unwrap();
        begin();
        data.write_founding(Some(NEW)).unwrap();
        report("acked new");
        data.write_founding(None).unwrap();
        report("acked none");
        end()
    }

    let prepared = temporary();
    let data = DataDir::open(prepared.path()).unwrap();
    data.write_identity(&identity()).unwrap();
    data.write_founding(Some(OLD)).unwrap();
    drop(data);

    let calls = &["open", "write", "fsync", "rename", "unlink"];
    let procedure = Procedure { test: "owner::the_founding", prepared: prepared.path(), calls };
    procedure.crash_at_every_point(|dir, ran| {
        let data = DataDir::open(dir.path()).unwrap();
        assert_eq!(data.identity(), Some(identity()));
        let found = data.founding().unwrap();
        let allowed = match ran.reported("acked").last() {
            None => [Some(OLD), Some(NEW)],
            Some("new") => [Some(NEW), None],
            _ => [None, None],
        };
        assert!(allowed.contains(&found.as_deref()), "{found:?}");

        data.write_founding(Some(OLD)).unwrap();
        drop(data);
        let data = retry_while_locked(
            || DataDir::open(dir.path()),
            |error| matches!(error, OpenError::Locked { .. }),
        );
        assert_eq!(data.founding().unwrap().as_deref(), Some(OLD));
    });
}

/// Opens the directory as a standalone node does: the identity first, then checkpoints and the log.
async fn start(dir: &Path) -> ratequeue_raft::Group {
    let data = DataDir::open(dir).unwrap();
    data.write_identity(&identity()).unwrap();
    assert_eq!(data.state_dir(), dir.join("state"));
    let name = GroupName::new("test").unwrap();
    let setup = NodeSetup { log_dir: Some(data.log_dir(&name)), ..NodeSetup::default() };
    open_alone_with(dir, &setup).await
}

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

    let prepared = temporary();
    let calls = &["open", "write", "fsync", "fdatasync", "rename", "mkdir"];
    Procedure { test: "owner::the_first_start", prepared: prepared.path(), calls }
        .crash_at_every_point(started_again);
}

/// Checks that a node can start from the files of an interrupted first start, and then works.
fn started_again(dir: TempDir, ran: &ChildRun) {
    let digest = run(async {
        let group = start(dir.path()).await;
        group.read_barrier_local().await.unwrap();
        let is_there = group.read(|state| state.resource(&name("first")).is_some());
        assert!(is_there || ran.reported("acked").next().is_none(), "an acknowledged put was lost");
        work(&group, 0).await;
        group.checkpoint().await.unwrap();
        work(&group, 1).await;
        group.digest().await.1
    });
    run(async {
        let group = start(dir.path()).await;
        group.read_barrier_local().await.unwrap();
        assert_eq!(group.digest().await.1, digest, "after a second restart");
    });
}
