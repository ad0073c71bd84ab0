//! Crashes of a follower while it receives and installs a snapshot from the leader.
//!
//! The test runs in two roles. In the child process, where `child_dir` returns a directory, it
//! performs the steps between `begin` and `end`, and reports its progress. In the parent, it kills
//! one child at each crash point, and checks the files that the child leaves behind.

use std::path::Path;

use bytes::Bytes;
use futures::StreamExt;
use ratequeue_raft::{Channel, NodeId};
use tempfile::TempDir;

use crate::common::hub::Cluster;
use crate::common::*;
use crate::directory::{split_log_into_small_chunks, temp_data_dir};
use crate::points::Procedure;
use crate::shim::{ChildRun, begin, child_dir, end, report};
use crate::single_node::{count_log_files, run, wait_for_file_removal};

/// The files that pass the snapshot's frames and the follower's node id to the child.
const FRAMES: &str = "frames";
const ID: &str = "id";

/// A cluster with a stopped follower that is so far behind that it needs a snapshot.
struct LaggingFollower {
    cluster: Cluster,
    follower: NodeId,
    /// The follower's data directory, together with the snapshot's frames.
    prepared: TempDir,
    /// The follower's applied index and digest before the snapshot.
    before: (u64, u64),
    /// The applied index and digest after the snapshot. Set by the first run, which does not crash.
    after: Option<(u64, u64)>,
}

async fn put_and_acquire(cluster: &Cluster, round: &str) {
    for n in 0..8 {
        let name = format!("{round}-{n}");
        cluster.submit(put(&name, 1)).await.outcome.unwrap();
        cluster.submit(acquire(&name, &name)).await.outcome.unwrap();
    }
}

impl LaggingFollower {
    async fn start() -> Self {
        let mut cluster = Cluster::start(3, NodeSetup::default()).await;
        let leader = cluster.leader().await;
        let follower = cluster.followers(leader)[0];
        for round in ["a", "b"] {
            put_and_acquire(&cluster, round).await;
            cluster.wait_for_convergence().await;
            cluster.group(follower).checkpoint().await.unwrap();
        }
        put_and_acquire(&cluster, "c").await;
        cluster.wait_for_convergence().await;
        let dir = cluster.dir(follower);
        cluster.kill(follower);

        for round in ["d", "e", "f"] {
            put_and_acquire(&cluster, round).await;
            cluster.wait_for_convergence().await;
            for node in cluster.nodes() {
                cluster.group(node).checkpoint().await.unwrap();
            }
        }
        for node in cluster.nodes() {
            eventually("purged", || cluster.group(node).status().purged).await;
        }
        let prepared = temp_data_dir();
        let to = prepared.path().to_path_buf();
        tokio::task::spawn_blocking(move || {
            split_log_into_small_chunks(&dir);
            copy(&dir, &to);
        })
        .await
        .unwrap();
        let before = recovered_state(prepared.path(), follower).await;

        // Let the follower catch up once, to record the frames of a real snapshot.
        cluster.open(follower).await;
        cluster.wait_for_convergence().await;
        let frames = cluster.network.snapshot_frames();
        cluster.kill(follower);
        write_frames(&prepared.path().join(FRAMES), &frames);
        std::fs::write(prepared.path().join(ID), follower.to_string()).unwrap();
        Self { cluster, follower, prepared, before, after: None }
    }

    /// Checks that the follower has either its old state or the new one, and can rejoin the
    /// cluster.
    async fn check(&mut self, dir: TempDir, child: &ChildRun) {
        let id = self.follower;
        let alone = NodeSetup { node: id, ..NodeSetup::default() };
        let group = try_open(dir.path(), &alone).await.unwrap();
        let recovered = state_when_idle(&group).await;
        let acked = child.reported("acked").next().is_some();
        let after = *self.after.get_or_insert(recovered);
        // Compare the applied indexes. The old state may remain only if the child did not
        // acknowledge the snapshot.
        assert!(after.0 > self.before.0, "the snapshot is not newer: {after:?}");
        assert!(recovered == after || (recovered == self.before && !acked), "{recovered:?}");
        drop(group);

        // The leader may have seen this node acknowledge more entries than this copy contains. A
        // new leader has no such record, so transfer leadership.
        let leader = self.cluster.leader().await;
        let next = self.cluster.followers(leader)[0];
        self.cluster.group(leader).transfer_leadership(Some(next)).await.unwrap();
        self.cluster.replace_dir(id, dir);
        for round in 0..2 {
            self.cluster.open(id).await;
            self.cluster.submit(put(&format!("later-{round}"), 1)).await.outcome.unwrap();
            self.cluster.wait_for_convergence().await;
            self.cluster.group(id).checkpoint().await.unwrap();
            self.cluster.kill(id);
        }
    }
}

/// Returns the state that a node recovers from a directory without any peers. An earlier reading
/// would not do: the follower may have received more entries just before it was killed.
async fn recovered_state(dir: &Path, node: u64) -> (u64, u64) {
    let (copied, from) = (temp_data_dir(), dir.to_path_buf());
    let to = copied.path().to_path_buf();
    tokio::task::spawn_blocking(move || copy(&from, &to)).await.unwrap();
    let alone = NodeSetup { node, ..NodeSetup::default() };
    let group = try_open(copied.path(), &alone).await.unwrap();
    state_when_idle(&group).await
}

/// Waits until a group without peers stops applying entries, and returns its index and digest.
async fn state_when_idle(group: &ratequeue_raft::Group) -> (u64, u64) {
    const QUIET_PERIOD: std::time::Duration = std::time::Duration::from_millis(150);
    let mut state = group.digest().await;
    loop {
        tokio::time::sleep(QUIET_PERIOD).await;
        let now = group.digest().await;
        if now == state {
            return state;
        }
        state = now;
    }
}

/// Writes each frame after its length, a little-endian `u32`.
fn write_frames(path: &Path, frames: &[Bytes]) {
    let mut bytes = Vec::new();
    for frame in frames {
        bytes.extend(u32::try_from(frame.len()).unwrap().to_le_bytes());
        bytes.extend(frame);
    }
    std::fs::write(path, bytes).unwrap();
}

fn read_frames(path: &Path) -> Vec<Bytes> {
    let (mut bytes, mut frames) = (Bytes::from(std::fs::read(path).unwrap()), Vec::new());
    while !bytes.is_empty() {
        let length = bytes.split_to(4);
        let length = u32::from_le_bytes(length.as_ref().try_into().unwrap());
        frames.push(bytes.split_to(usize::try_from(length).unwrap()));
    }
    frames
}

/// After a crash, the follower has its old state or the snapshot, and can rejoin the cluster.
#[test]
fn a_snapshot_from_the_leader() {
    if let Some(dir) = child_dir() {
        return run(install_snapshot(&dir));
    }

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.unwrap();
    let mut lagging = runtime.block_on(LaggingFollower::start());
    let prepared = temp_data_dir();
    copy(lagging.prepared.path(), prepared.path());

    let (test, calls) = ("install::a_snapshot_from_the_leader", &["write", "fdatasync", "unlink"]);
    Procedure { test, prepared: prepared.path(), calls }
        .crash_at_every_point(|dir, child| runtime.block_on(lagging.check(dir, child)));
}

/// Runs in the child: installs the recorded snapshot, and waits for the log purge that follows.
async fn install_snapshot(dir: &Path) {
    let node = std::fs::read_to_string(dir.join(ID)).unwrap().parse().unwrap();
    let frames = read_frames(&dir.join(FRAMES));
    let group = try_open(dir, &NodeSetup { node, ..NodeSetup::default() }).await.unwrap();
    let (old_checkpoint, files) = (group.status().checkpoint.unwrap(), count_log_files(dir));
    begin();
    let frames = futures::stream::iter(frames).boxed();
    group.receive_stream(Channel::Bulk, frames).next().await.unwrap();
    let newer = || {
        group.status().checkpoint.filter(|checkpoint| checkpoint.sequence > old_checkpoint.sequence)
    };
    let installed = eventually("installed", newer).await;
    report("acked it");
    eventually("purged", || (group.status().purged == installed.applied).then_some(())).await;
    wait_for_file_removal(&group, dir, files).await;
    end()
}
