//! An in-process network that can partition, delay and drop frames, and a cluster that runs on it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use ratequeue_limiter::{Command, LEVEL_MAX};
use ratequeue_raft::{
    Address, Applied, Channel, Group, NodeId, Responses, SubmitError, Target, Transport,
    TransportError,
};
use tempfile::TempDir;

use super::{DEADLINE, NodeSetup, eventually, try_open};

/// The interval at which a blocked log frame checks whether it may reach its node.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
struct Faults {
    /// One-way partitions, as (sender, receiver). Frames are dropped without an error.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that receive no log entries. All other traffic reaches them.
    entries_blocked: BTreeSet<NodeId>,
    delay: Duration,
    /// The bandwidth of streams to these nodes, in bytes per second.
    bytes_per_s: BTreeMap<NodeId, u32>,
    /// The number of frames in a thousand that break their connection.
    broken_permille: u64,
    /// If set, every snapshot transfer fails after its first chunk of records.
    breaks_snapshots: bool,
    /// The feature level that each node advertises. The default is `LEVEL_MAX`.
    levels: BTreeMap<NodeId, u32>,
}

/// A simulated network that delivers frames between the groups of one process, and injects faults.
#[derive(Debug, Default)]
pub struct Network {
    groups: Mutex<BTreeMap<NodeId, Group>>,
    faults: Mutex<Faults>,
    frames: AtomicU64,
    bulk_frames: AtomicU64,
    /// The frames of the append streams, by their receiver.
    appends: Mutex<BTreeMap<NodeId, u64>>,
    snapshots_broken: AtomicU64,
    /// The frames of the most recent snapshot.
    snapshot: Mutex<Vec<Bytes>>,
}

impl Network {
    /// Drops all frames from `from` to `to`. The opposite direction still works.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.faults.lock().cut.insert((from, to));
    }

    /// Partitions a node from `others`, in both directions.
    pub fn isolate(&self, node: NodeId, others: impl IntoIterator<Item = NodeId>) {
        for other in others {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Blocks the replication of log entries to a node. All its other traffic still flows.
    pub fn block_entries(&self, node: NodeId) {
        self.faults.lock().entries_blocked.insert(node);
    }

    /// Resumes the replication of log entries to a node. Other faults stay in effect.
    pub fn unblock_entries(&self, node: NodeId) {
        self.faults.lock().entries_blocked.remove(&node);
    }

    /// Removes all faults.
    pub fn heal(&self) {
        *self.faults.lock() = Faults::default();
    }

    pub fn set_level(&self, node: NodeId, level: u32) {
        self.faults.lock().levels.insert(node, level);
    }

    pub fn set_delay(&self, delay: Duration) {
        self.faults.lock().delay = delay;
    }

    pub fn set_bandwidth(&self, to: NodeId, bytes_per_s: u32) {
        self.faults.lock().bytes_per_s.insert(to, bytes_per_s);
    }

    /// Makes `permille` of every thousand frames break their connection.
    pub fn set_broken_permille(&self, permille: u64) {
        self.faults.lock().broken_permille = permille;
    }

    /// Makes every snapshot transfer fail after two frames: its header and its first chunk.
    pub fn break_snapshots(&self) {
        self.faults.lock().breaks_snapshots = true;
    }

    /// Returns the number of transfers that [`Network::break_snapshots`] has interrupted.
    pub fn snapshots_broken(&self) -> u64 {
        self.snapshots_broken.load(Ordering::SeqCst)
    }

    /// Returns the number of appends sent to a node so far, without heartbeats.
    pub fn appends_to(&self, node: NodeId) -> u64 {
        self.appends.lock().get(&node).copied().unwrap_or_default()
    }

    /// Returns the number of snapshot frames sent so far.
    pub fn bulk_frames(&self) -> u64 {
        self.bulk_frames.load(Ordering::SeqCst)
    }

    /// Returns the frames that have been sent of the most recent snapshot.
    pub fn snapshot_frames(&self) -> Vec<Bytes> {
        self.snapshot.lock().clone()
    }

    /// Applies the faults to one frame: it passes, is delayed, hangs forever in a partition, or
    /// fails with a broken connection.
    async fn apply_faults(&self, from: NodeId, to: NodeId) -> Result<(), TransportError> {
        let n = self.frames.fetch_add(1, Ordering::SeqCst);
        let (cut, delay, broken) = {
            let faults = self.faults.lock();
            // A deterministic pseudo-random sequence: the multiples of the golden ratio. The top
            // ten bits give a number below 1024.
            let dice = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54;
            (
                faults.cut.contains(&(from, to)),
                faults.delay,
                dice * 1000 / 1024 < faults.broken_permille,
            )
        };

        if broken {
            return Err(TransportError::Broken("by the test".into()));
        }

        if cut {
            std::future::pending::<()>().await;
        }

        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }

        Ok(())
    }

    fn group(&self, node: NodeId) -> Result<Group, TransportError> {
        let groups = self.groups.lock();
        groups
            .get(&node)
            .cloned()
            .ok_or_else(|| TransportError::Unreachable("the node is down".into()))
    }
}

/// One node's transport over the simulated network.
#[derive(Debug)]
pub struct Link {
    network: Arc<Network>,
    from: NodeId,
}

impl Transport for Link {
    fn feature_level(&self, node: NodeId) -> Option<u32> {
        self.network.faults.lock().levels.get(&node).copied().or(Some(LEVEL_MAX))
    }

    fn call(
        &self,
        to: &Target,
        channel: Channel,
        frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (network, from, to) = (Arc::clone(&self.network), self.from, to.node);
        Box::pin(async move {
            network.apply_faults(from, to).await?;
            let group = network.group(to)?;
            let response = match channel {
                Channel::Forward => group
                    .receive_forwarded(from, frame)
                    .await
                    .map_err(|rejection| TransportError::Broken(rejection.0))?,
                Channel::Control | Channel::Log | Channel::Bulk | Channel::Call => {
                    group.receive(frame).await
                }
            };
            assert!(
                response.len() < channel.caps().frame_bytes_max,
                "the response exceeds the frame limit of the real transport"
            );
            drop(group);
            network.apply_faults(to, from).await?;
            Ok(response)
        })
    }

    fn stream(
        &self,
        to: &Target,
        channel: Channel,
        frames: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<Responses, TransportError>> {
        let (network, from, to) = (Arc::clone(&self.network), self.from, to.node);
        Box::pin(async move {
            network.apply_faults(from, to).await?;
            let group = network.group(to)?;
            let frame_network = Arc::clone(&network);
            if channel == Channel::Bulk {
                network.snapshot.lock().clear();
            }
            let frames = frames.then(move |frame| {
                let network = Arc::clone(&frame_network);
                async move {
                    if channel == Channel::Bulk {
                        network.bulk_frames.fetch_add(1, Ordering::SeqCst);
                        network.snapshot.lock().push(frame.clone());
                        if network.faults.lock().breaks_snapshots
                            && network.snapshot.lock().len() > 2
                        {
                            network.snapshots_broken.fetch_add(1, Ordering::SeqCst);
                            return None;
                        }
                    }
                    *network.appends.lock().entry(to).or_default() +=
                        u64::from(channel == Channel::Log);
                    while channel == Channel::Log
                        && network.faults.lock().entries_blocked.contains(&to)
                    {
                        tokio::time::sleep(BLOCKED_POLL_INTERVAL).await;
                    }
                    let bandwidth = network.faults.lock().bytes_per_s.get(&to).copied();
                    if let Some(bytes_per_s) = bandwidth {
                        let time = Duration::from_secs(frame.len() as u64) / bytes_per_s;
                        tokio::time::sleep(time).await;
                    }
                    network.apply_faults(from, to).await.ok().map(|()| frame)
                }
            });
            // The first broken frame breaks the stream.
            let frames = frames
                .take_while(|frame| std::future::ready(frame.is_some()))
                .filter_map(std::future::ready);
            let responses = group.receive_stream(channel, Box::pin(frames));
            let responses = responses.then(move |response| {
                let network = Arc::clone(&network);
                async move { network.apply_faults(to, from).await.map(|()| response) }
            });
            let responses: Responses = Box::pin(responses);
            Ok(responses)
        })
    }
}

/// The nodes of one Raft group, each with its own data directory, on a simulated network.
pub struct Cluster {
    pub network: Arc<Network>,
    dirs: BTreeMap<NodeId, TempDir>,
    groups: BTreeMap<NodeId, Group>,
    setup: NodeSetup,
}

impl Cluster {
    /// Bootstraps a group of nodes 1 to `size`, and waits for a leader.
    pub async fn start(size: u64, setup: NodeSetup) -> Self {
        Self::start_at_level(size, setup, LEVEL_MAX).await
    }

    /// Like [`Cluster::start`], but every node advertises only this feature level.
    pub async fn start_at_level(size: u64, setup: NodeSetup, level: u32) -> Self {
        let dirs = (1..=size).map(|node| (node, tempfile::tempdir().unwrap())).collect();
        let mut cluster = Self { network: Arc::default(), dirs, groups: BTreeMap::new(), setup };
        for node in 1..=size {
            cluster.network.set_level(node, level);
            cluster.open(node).await;
        }

        cluster
            .group(1)
            .form((1..=size).map(|node| (node, Address(format!("node-{node}")))).collect())
            .await
            .unwrap();

        cluster.leader().await;
        // A new leader first raises the feature level. That takes a log entry, so wait for it.
        let is_raised =
            || cluster.groups.values().all(|group| group.level() == level).then_some(());

        eventually("the level is raised", is_raised).await;
        cluster
    }

    /// Starts or restarts a node from its data directory.
    pub async fn open(&mut self, node: NodeId) {
        let setup = NodeSetup {
            node,
            transport: Arc::new(Link { network: Arc::clone(&self.network), from: node }),
            others: self
                .dirs
                .keys()
                .filter(|other| **other != node)
                .map(|other| (*other, Address::default()))
                .collect(),
            ..self.setup.clone()
        };
        let group = try_open(self.dirs[&node].path(), &setup).await.unwrap();
        self.network.groups.lock().insert(node, group.clone());
        self.groups.insert(node, group);
    }

    /// Starts another node, which is not yet a member of the group.
    pub async fn add(&mut self, node: NodeId) {
        self.dirs.insert(node, tempfile::tempdir().unwrap());
        self.open(node).await;
    }

    /// Replaces the data directory of a stopped node. The node uses it when it is next opened.
    pub fn replace_dir(&mut self, node: NodeId, dir: TempDir) {
        self.dirs.insert(node, dir);
    }

    /// Returns a node's data directory.
    pub fn dir(&self, node: NodeId) -> PathBuf {
        self.dirs[&node].path().to_path_buf()
    }

    /// Stops a node without notifying its peers. Its log is closed cleanly: `crash_points/` tests
    /// the files that a real crash leaves behind.
    pub fn kill(&mut self, node: NodeId) {
        self.network.groups.lock().remove(&node);
        self.groups.remove(&node);
    }

    pub fn group(&self, node: NodeId) -> &Group {
        &self.groups[&node]
    }

    pub fn nodes(&self) -> Vec<NodeId> {
        self.groups.keys().copied().collect()
    }

    /// Returns all running nodes except `leader`.
    pub fn followers(&self, leader: NodeId) -> Vec<NodeId> {
        self.nodes().into_iter().filter(|node| *node != leader).collect()
    }

    /// Waits until all running nodes agree on a leader, and returns it.
    pub async fn leader(&self) -> NodeId {
        self.leader_of(self.nodes()).await
    }

    /// Waits until `nodes` agree that one of them is the leader, and returns it.
    pub async fn leader_of(&self, nodes: Vec<NodeId>) -> NodeId {
        eventually("a leader", || {
            let leaders: BTreeSet<Option<NodeId>> =
                nodes.iter().map(|node| self.group(*node).status().leader).collect();
            let leader = *leaders.first()?;
            let leader = leader.filter(|leader| leaders.len() == 1 && nodes.contains(leader))?;
            self.group(leader).is_leader().then_some(leader)
        })
        .await
    }

    /// Submits a command to the current leader. Retries until there is a leader with a quorum.
    pub async fn submit(&self, command: Command) -> Applied {
        let started = std::time::Instant::now();
        loop {
            for node in self.nodes() {
                match self.group(node).submit_local(command.clone()).await {
                    Ok(applied) => return applied,
                    Err(
                        SubmitError::NotLeader { .. }
                        | SubmitError::NoQuorum
                        | SubmitError::UnknownOutcome,
                    ) => {}
                    Err(error) => panic!("node {node} rejected {command:?}: {error}"),
                }
            }
            assert!(started.elapsed() < DEADLINE, "no node accepted {command:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until all running nodes have the same applied index and digest. These may differ from
    /// an earlier reading, because a leader also appends ticks and keepalives automatically.
    pub async fn wait_for_convergence(&self) {
        let started = std::time::Instant::now();
        loop {
            let mut digests = BTreeSet::new();
            for group in self.groups.values() {
                digests.insert(group.digest().await);
            }
            if digests.len() == 1 {
                return;
            }
            assert!(started.elapsed() < DEADLINE, "the nodes did not converge: {digests:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
