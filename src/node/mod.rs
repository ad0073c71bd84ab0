//! A node: its identity, its two groups, and what it knows about itself and the others.
//!
//! ```text
//!   options.rs      what it needs to open
//!   member.rs       its part in a cluster: the group of its region, and the global one
//!   peer_calls.rs   what nodes ask of each other, beside their groups
//!   regions.rs      who is in which region, and whether it can be reached
//!   catalog.rs      where a resource lives; claiming its name
//!   counters/       what it remembers of what it did
//!   metrics/        the same, and how it stands, for Prometheus
//!   aside.rs        reads that are long: one at a time, on a thread of their own
//!   changes.rs      what it keeps of the changes of members in which it takes part
//!   keyring.rs      API keys, as it checks them; shares.rs: how much of the node one may take
//!   descriptors.rs  how many files and connections the process may have
//!   founding.rs     with whom it founds its cluster
//!   restored.rs     beginning with a backup         voters.rs  who votes in the global group
//!   ends.rs         why it does not start, or cannot go on
//! ```

mod bootstrap;
pub mod catalog;
pub mod changes;
pub mod descriptors;
mod error;
mod levels;
pub mod member;
mod options;
pub mod peer_calls;
pub mod regions;
pub mod restored;
pub mod slow_reads;
mod voters;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_api::cluster::Founding;
use ratequeue_raft::{
    Address, Calls, Group, GroupOptions, LevelCeiling, LinkOptions, NoTransport, NodeId, Peers,
    Timing, Transport,
};
use ratequeue_storage::{DataDir, FORMAT, GroupName, Identity, StateOptions, StateStore};
use rustix::fs::Mode;
use tokio::sync::{Notify, OnceCell, Semaphore, watch};
use tokio_util::context::TokioContext;
use tokio_util::task::AbortOnDropHandle;

pub use error::{Ended, ShutdownError, StartError};
pub use member::{Member, NoRegion};
pub use options::{NodeOptions, Origin, WebOptions};
pub use voters::global_voters;

use crate::auth::keyring::Keyring;
use crate::config::GLOBAL;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::stats::Stats;
use changes::Changes;
use regions::{Regions, address};
use slow_reads::SlowReadQueue;

/// A group of one has nobody to tell that it is there, and elects itself at once: it need not wake
/// up for either.
const ALONE: Timing = Timing {
    round_trip: Duration::ZERO,
    heartbeat: Duration::from_secs(2),
    election_min: Duration::from_secs(6),
    election_max: Duration::from_secs(12),
};

/// Between two answers with the metrics: a text serves everybody for a second, but it is long to
/// send.
const SCRAPES_APART: Duration = Duration::from_millis(50);

/// Streams of events that are open at a node.
pub const EVENT_STREAMS_MAX: u32 = 256;

/// Where a node that is open is on its way. It only goes forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Running,
    Leaving,
    Stopping,
}

/// A running node. It answers from its first start on; it decides once it is part of a cluster.
#[derive(Debug)]
pub struct Node {
    pub options: NodeOptions,
    pub stats: Stats,
    /// Where lists are made.
    pub lists: SlowReadQueue,
    /// Where the metrics are rendered.
    pub scrapes: SlowReadQueue,
    pub metrics: Metrics,
    /// Places for those who read events.
    pub event_streams: Arc<Semaphore>,
    pub changes: Changes,
    pub keyring: Keyring,
    pub forming: bootstrap::Forming,
    /// The nodes that this one founds its cluster with; `None` when it joins one.
    founding: Mutex<Option<Founding>>,
    /// The cluster begins with a backup, and not all of its nodes may have come yet.
    may_wait: AtomicBool,
    data: Arc<DataDir>,
    member: OnceCell<Member>,
    /// Told when the node became part of a cluster.
    joined: Notify,
    stage: watch::Sender<Stage>,
}

/// The node is not part of a cluster yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotJoined;

impl Node {
    /// Opens the data folder, and goes on as the member it was. A cluster of one node is formed at
    /// once.
    ///
    /// # Errors
    /// [`StartError`] says what is wrong and what to do.
    pub async fn open(options: NodeOptions, data: &Path) -> Result<Self, StartError> {
        // raft-log and sled take no file mode, so the umask keeps their files private.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        let data = Arc::new(DataDir::open(data)?);
        let identity = data.identity();
        let founding = data.founding()?.map(|text| serde_json::from_str(&text)).transpose();
        let founding = founding.map_err(StartError::Founding)?;

        let founding = match restored::found(&data)?.filter(|_| identity.is_none()) {
            // It founds the cluster of its file, and nothing else.
            Some(restored) => {
                Some(Founding { restored: Some(restored), ..options.cluster.founding() })
            }
            None => founding,
        };

        let keyring = Keyring::new(options.connections, EVENT_STREAMS_MAX);
        let stats = Stats::new(options.pinned.clone());
        let node = Self {
            options,
            stats,
            lists: SlowReadQueue::new(Duration::ZERO),
            scrapes: SlowReadQueue::new(SCRAPES_APART),
            metrics: Metrics::default(),
            event_streams: Arc::new(Semaphore::new(EVENT_STREAMS_MAX as usize)),
            changes: Changes::default(),
            keyring,
            forming: bootstrap::Forming::default(),
            may_wait: AtomicBool::new(bootstrap::is_restored(founding.as_ref())),
            founding: Mutex::new(founding),
            data,
            member: OnceCell::new(),
            joined: Notify::new(),
            stage: watch::Sender::new(Stage::Running),
        };

        let alone = node.options.cluster.ids().len() == 1;
        match identity {
            Some(identity) => drop(node.join(&identity.cluster_id).await?),
            None if alone => {
                node.number_from(restored::first_number())?;
                drop(node.join(&format!("{:032x}", rand::random::<u128>())).await?);
            }
            None => {}
        }

        if let (true, Some(member)) = (alone, node.member()) {
            let place = address(&node.options.own);
            for group in member.groups() {
                group.form(BTreeMap::from([(node.options.id, place.clone())])).await?;
            }
            if member.region.is_new() {
                // Requests that skip `/readyz` should find the level raised too. An error is
                // reported there.
                let _ = member.ready().await;
            }
        }

        Ok(node)
    }

    /// Makes the node part of a cluster, unless it is part of one already; says of which.
    ///
    /// # Errors
    /// [`StartError`] says what is wrong and what to do.
    pub async fn join(&self, cluster_id: &str) -> Result<String, StartError> {
        let opening =
            || TokioContext::new(self.open_member(cluster_id), self.options.consensus.clone());
        let member = self.member.get_or_try_init(opening).await?;
        self.joined.notify_waiters();
        Ok(member.identity.cluster_id.clone())
    }

    /// Opens the groups and the peer link. Whatever it spawns runs where it is polled: in the
    /// context of `consensus`.
    async fn open_member(&self, cluster_id: &str) -> Result<Member, StartError> {
        let options = &self.options;
        let expected = |cluster_id: String, incarnation: u64| Identity {
            format: FORMAT,
            cluster_id,
            cluster_name: options.cluster.name.clone(),
            node: options.id,
            region: options.region.clone(),
            incarnation,
        };

        let identity = match self.data.identity() {
            Some(found) => expected(found.cluster_id, found.incarnation),
            None => expected(cluster_id.to_owned(), new_incarnation()),
        };

        // Compares when there is one, and writes when there is none.
        self.data.write_identity(&identity)?;
        restored::begin(&self.data, self.founding(), &options.region).await?;
        let (store, opened) = StateStore::open(self.data.state_dir(), StateOptions::default())?;

        let peers = if options.cluster.ids().len() > 1 {
            Some(self.start_peers(&identity).await?)
        } else {
            None
        };

        let transport: Arc<dyn Transport> = match &peers {
            Some(peers) => Arc::new(peers.clone()),
            None => Arc::new(NoTransport),
        };

        let (near, far) = match &peers {
            Some(_) => (Timing::default(), Timing::for_round_trip(options.cluster.round_trip())),
            None => (ALONE, ALONE),
        };

        // Side by side, and at work as soon as it is open: what one group lacks does not stop the
        // other.
        let open = async |name: &str, timing: Timing, ceiling: LevelCeiling| {
            let group = self.open_group(name, timing, ceiling, &store, &transport).await?;
            if let Some(peers) = &peers {
                peers.open(group.clone());
            }
            Ok::<_, StartError>(group)
        };

        let (of_region, of_global) = (watch::Sender::new(None), watch::Sender::new(None));
        let (region, global) = tokio::try_join!(
            open(&options.region, near, of_region.subscribe()),
            open(GLOBAL, far, of_global.subscribe())
        )?;

        let founders = self.founding().into_iter().flat_map(|founding| founding.nodes);
        let founders = founders.map(|node| node.id).collect();
        let (group, level_max) = (global.clone(), options.level_max);
        let _levels = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::join!(
                levels::cap_region(group.clone(), level_max, of_region),
                levels::cap_global(group, founders, &*transport, level_max, of_global)
            );
        }));
        let regions =
            Regions::new(options.own.clone(), options.cluster.clone(), global.clone(), peers);
        let moved_aside = opened.moved_aside.is_some();
        Ok(Member { identity, region, global, regions: Arc::new(regions), moved_aside, _levels })
    }

    async fn open_group(
        &self,
        name: &str,
        timing: Timing,
        level_ceiling: LevelCeiling,
        store: &StateStore,
        transport: &Arc<dyn Transport>,
    ) -> Result<Group, StartError> {
        let log_dir = self.data.log_dir(&GroupName::new(name)?);
        let is_alone = self.options.cluster.ids().len() == 1;
        let options = GroupOptions {
            name: name.to_owned(),
            node: self.options.id,
            log_dir,
            store: store.clone(),
            timing,
            level_max: self.options.level_max,
            level_ceiling,
            checkpoint: self.options.checkpoint,
            transport: Arc::clone(transport),
            others: self.others_in(name),
            // Who is alone waits for nobody.
            may_lead: is_alone || !bootstrap::is_restored(self.founding().as_ref()),
            is_store_replaceable: !self.others_in(&self.options.region).is_empty(),
        };
        Ok(Group::open(options).await?)
    }

    /// The other nodes of the cluster file that are in a group.
    fn others_in(&self, group: &str) -> Vec<(NodeId, Address)> {
        let views = self.options.cluster.views().filter(|node| node.id != self.options.id);
        let views = views.filter(|node| group == GLOBAL || node.region == group);
        views.map(|node| (node.id, address(&node))).collect()
    }

    async fn start_peers(&self, identity: &Identity) -> Result<Peers, StartError> {
        let options = LinkOptions {
            cluster_id: identity.cluster_id.clone(),
            node: identity.node,
            incarnation: identity.incarnation,
            feature_level: self.options.level_max,
            listen: self.options.peer.clone(),
            tls: self.options.tls.clone(),
        };
        Ok(Peers::start(options).await?)
    }

    /// The node's part in its cluster, if it has one.
    pub fn member(&self) -> Option<&Member> {
        self.member.get()
    }

    /// The node's part in its cluster, which a call needs.
    pub fn joined_member(&self) -> Result<&Member, NotJoined> {
        self.member.get().filter(|_| !self.waits_for_founders()).ok_or(NotJoined)
    }

    /// Resolves once the node is part of a cluster.
    pub async fn joined(&self) -> &Member {
        loop {
            let joined = self.joined.notified();
            if let Some(member) = self.member.get() {
                return member;
            }
            joined.await;
        }
    }

    /// True once the node is on its way to stop: no new callers should come.
    pub fn is_leaving(&self) -> bool {
        *self.stage.borrow() >= Stage::Leaving
    }

    /// True once the node is stopping.
    pub fn is_stopping(&self) -> bool {
        *self.stage.borrow() >= Stage::Stopping
    }

    /// Resolves once the node is stopping.
    pub async fn stopping(&self) {
        // The sender lives as long as the node, so this ends with a value.
        let _ = self.stage.subscribe().wait_for(|stage| *stage >= Stage::Stopping).await;
    }

    /// Says from now on that the node is not ready. Calls go on.
    pub fn leave(&self) {
        self.stage.send_replace(Stage::Leaving);
    }

    /// Answers every waiting call, so that connections can end.
    pub fn stop(&self) {
        self.stage.send_replace(Stage::Stopping);
    }

    /// Counts what happens in the groups, for as long as the node runs.
    pub async fn count(&self) {
        let member = self.joined().await;
        tokio::join!(
            self.stats.follow(&member.region),
            self.stats.follow(&member.global),
            self.stats.sample(member.groups())
        );
    }

    /// Asks the other regions whether they are there, for as long as the node runs.
    pub async fn watch_regions(&self) {
        self.joined().await.regions.watch().await;
    }

    /// Answers what other nodes pass on, for as long as somebody keeps `calls`.
    pub async fn answer(&self, calls: Weak<dyn Calls>) {
        if let Some(peers) = self.joined().await.regions.peers() {
            peers.serve(calls);
        }
    }

    /// Resolves when a group has failed and the process has to end; says why.
    pub async fn failed(&self) -> Ended {
        let member = self.joined().await;
        tokio::select! {
            ended = Ended::of(&member.region) => ended,
            ended = Ended::of(&member.global) => ended,
        }
    }

    /// Hands over what this node leads, so that nobody has to wait for an election.
    pub async fn hand_over(&self) {
        let Some(member) = self.member.get() else { return };
        if member.regions.peers().is_none() {
            return;
        }
        for group in member.groups() {
            if group.is_leader()
                && group.status().voters.len() > 1
                && let Err(error) = group.hand_over(None).await
            {
                tracing::warn!(group = group.name(), %error, "leadership could not be handed over");
            }
        }
    }

    /// Stops the node's part in its cluster cleanly.
    ///
    /// # Errors
    /// What went wrong on the way; it is stopped all the same.
    pub async fn shutdown(&self) -> Result<(), ShutdownError> {
        let Some(member) = self.member.get() else { return Ok(()) };
        let (region, global) =
            tokio::join!(error::shut_down(&member.region), error::shut_down(&member.global));
        if let Some(peers) = member.regions.peers() {
            peers.shutdown().await;
        }
        region.and(global)
    }
}

/// Tells apart the folders that a node ever had: later ones are higher. The one use of the wall
/// clock, by people's measure of later; it decides nothing but which of two folders of the same
/// node is the new one.
fn new_incarnation() -> u64 {
    let since =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
