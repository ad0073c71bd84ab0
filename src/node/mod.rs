//! A node's lifecycle, its two groups, the catalog, and requests between nodes.

mod access;
mod bootstrap;
pub mod candidacy;
pub mod catalog;
pub mod changes;
pub mod checkup;
pub mod copies;
pub mod descriptors;
mod error;
pub mod health;
pub mod holders;
mod levels;
pub mod member;
mod options;
pub mod overload;
pub mod peer_calls;
pub mod regions;
mod restore_gap;
pub mod restored;
pub mod restored_region;
pub mod slow_reads;
pub mod stalls;
mod voters;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_api::cluster::Founding;
use ratequeue_limiter::ResourceName;
use ratequeue_raft::{
    Address, Calls, Group, GroupOptions, LevelCeiling, LinkOptions, NoTransport, NodeId, Peers,
    Timing, Transport,
};
use ratequeue_storage::{DataDir, FORMAT, GroupName, Identity, StateOptions, StateStore, keys};
use rustix::fs::Mode;
use tokio::sync::{Notify, OnceCell, Semaphore, watch};
use tokio_util::context::TokioContext;
use tokio_util::task::AbortOnDropHandle;

pub use error::{Ended, ShutdownError, StartError};
pub use member::{Member, NoRegion};
pub use options::{Auth, DEV_REGION, NodeOptions, Origin, WebOptions};
pub use voters::{
    VOTERS_OF_LARGE_REGION, VOTERS_OF_ONE_REGION, full_per_region, global_voters, initial_voters,
    kept_per_region, possible_voters,
};

use crate::auth::keyring::Keyring;
use crate::config::GLOBAL;
use crate::telemetry::fast::FastCounters;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::relayed::RelayedGrants;
use crate::telemetry::stats::{HistorySaver, Stats};
use access::AtStart;
use candidacy::Candidacy;
use changes::Changes;
use holders::Holders;
use overload::AdmissionControl;
use regions::{Regions, address};
use slow_reads::SlowReadQueue;

/// Timing for a single node. It has no followers and elects itself immediately, so long intervals
/// avoid idle wakeups.
const ALONE: Timing = Timing {
    round_trip: Duration::ZERO,
    heartbeat: Duration::from_secs(2),
    election_min: Duration::from_secs(6),
    election_max: Duration::from_secs(12),
};

/// Minimum delay between metrics responses. The text is cached for a second, but is large to send.
const SCRAPE_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Maximum number of open event streams per node.
pub const EVENT_STREAMS_MAX: u32 = 256;

/// The shutdown stage of a node. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Running,
    Leaving,
    Stopping,
}

/// A running node. It responds from startup, and decides requests once it belongs to a cluster.
#[derive(Debug)]
pub struct Node {
    pub options: NodeOptions,
    pub stats: Arc<Stats>,
    history: HistorySaver,
    /// The queue for list requests.
    pub lists: SlowReadQueue,
    /// The queue for reviews of large edits.
    pub reviews: SlowReadQueue,
    /// The queue for rendering metrics.
    pub scrapes: SlowReadQueue,
    pub metrics: Metrics,
    pub fast: FastCounters,
    pub relayed: RelayedGrants,
    pub admission_control: Arc<AdmissionControl>,
    pub stalls: stalls::Stalls,
    /// Permits for event streams.
    pub event_streams: Arc<Semaphore>,
    pub changes: Changes,
    pub candidacy: Candidacy,
    pub keyring: Keyring,
    at_start: AtStart,
    pub forming: bootstrap::BootstrapRequest,
    /// The bootstrap configuration, or `None` on a node that joins an existing cluster.
    founding: Mutex<Option<Founding>>,
    /// The cluster is restored from a backup, and may still be waiting for nodes.
    may_wait: AtomicBool,
    /// The node has a backup of its region, which has yet to rejoin the cluster.
    restores_region: AtomicBool,
    pub restored_templates: Mutex<restored_region::Templates>,
    data: Arc<DataDir>,
    member: OnceCell<Member>,
    /// Signals that the node has joined a cluster.
    joined: Notify,
    stage: watch::Sender<Stage>,
}

/// The node is not part of a cluster yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotJoined;

impl Node {
    /// Opens the data directory and resumes the node's membership. A single-node cluster is
    /// bootstrapped immediately.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn open(options: NodeOptions, data: &Path) -> Result<Self, StartError> {
        // raft-log and sled take no file mode, so the umask keeps their files private.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        let data = Arc::new(DataDir::open(data)?);
        let identity = data.identity();
        let founding = data.founding()?.map(|text| serde_json::from_str(&text)).transpose();
        let founding = founding.map_err(StartError::Founding)?;

        let founding = match restored::found(&data)?.filter(|_| identity.is_none()) {
            // A restored node can only bootstrap the cluster in its file.
            Some(restored) => {
                restored::check_regions(&data, &options.cluster)?;
                Some(Founding { restored: Some(restored), ..options.cluster.founding() })
            }
            None => founding,
        };

        let keyring = Keyring::new(options.connections, EVENT_STREAMS_MAX);
        let stats = Arc::new(Stats::new(options.pinned.clone()));
        let mut node = Self {
            options,
            history: HistorySaver::new(Arc::clone(&stats), data.path().join(keys::DIR_HISTORY)),
            stats,
            lists: SlowReadQueue::new(Duration::ZERO),
            reviews: SlowReadQueue::new(Duration::ZERO),
            scrapes: SlowReadQueue::new(SCRAPE_INTERVAL_MIN),
            metrics: Metrics::default(),
            fast: FastCounters::default(),
            relayed: RelayedGrants::default(),
            admission_control: Arc::default(),
            stalls: stalls::Stalls::default(),
            event_streams: Arc::new(Semaphore::new(EVENT_STREAMS_MAX as usize)),
            changes: Changes::default(),
            candidacy: Candidacy::default(),
            keyring,
            at_start: AtStart::default(),
            forming: bootstrap::BootstrapRequest::default(),
            may_wait: AtomicBool::new(bootstrap::is_restored(founding.as_ref())),
            restores_region: AtomicBool::new(restored_region::is_pending(&data)?),
            restored_templates: Mutex::default(),
            founding: Mutex::new(founding),
            data,
            member: OnceCell::new(),
            joined: Notify::new(),
            stage: watch::Sender::new(Stage::Running),
        };

        let alone = node.options.cluster.ids().len() == 1;
        if alone && node.restores_region() {
            return Err(StartError::RegionAlone);
        }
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

        node.at_start = AtStart::of(&node);
        Ok(node)
    }

    /// Joins a cluster unless the node already belongs to one, and returns its cluster's id.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn join(&self, cluster_id: &str) -> Result<String, StartError> {
        let opening =
            || TokioContext::new(self.open_member(cluster_id), self.options.consensus.clone());
        let member = self.member.get_or_try_init(opening).await?;
        self.joined.notify_waiters();
        Ok(member.identity.cluster_id.clone())
    }

    /// Opens the groups and the peer link. Poll it in the context of the consensus runtime, so that
    /// its tasks are spawned there.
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

        // Verifies an existing identity, or writes a new one.
        self.data.write_identity(&identity)?;
        restored::begin(&self.data, self.founding(), &options.region).await?;
        let restore = restore_gap::pending(&self.data)?;
        self.apply_region_backup().await?;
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

        // Open the groups concurrently and serve each at once, so that one that is fetching its
        // state does not block the other.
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
        let regions = Regions::new(options, global.clone(), peers);
        let moved_aside = opened.moved_aside.is_some();
        let holders = [&region, &global].map(|group| Holders::new(group, &self.fast));
        let regions = Arc::new(regions);
        Ok(Member { identity, region, global, holders, regions, moved_aside, restore, _levels })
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
            // Every node reads the API keys and the catalog from its own replica.
            may_delay_notices: name != GLOBAL,
            level_max: self.options.level_max,
            level_ceiling,
            checkpoint: self.options.checkpoint,
            transport: Arc::clone(transport),
            others: self.others_in(name),
            // A restored cluster holds no elections until all its nodes are present.
            may_lead: is_alone || !bootstrap::is_restored(self.founding().as_ref()),
            is_store_replaceable: !self.others_in(&self.options.region).is_empty(),
        };
        Ok(Group::open(options).await?)
    }

    /// Returns the other nodes in the cluster file that belong to a group.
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
            peer_level_min: ratequeue_limiter::LEVEL_SERVED_MIN,
            listen: self.options.peer.clone(),
            tls: self.options.tls.clone(),
        };
        Ok(Peers::start(options).await?)
    }

    /// Returns the node's membership, if it has joined a cluster.
    pub fn member(&self) -> Option<&Member> {
        self.member.get()
    }

    /// Returns the node's membership if it may serve requests.
    pub fn joined_member(&self) -> Result<&Member, NotJoined> {
        let may_serve = !self.waits_for_restored_nodes() && !self.restores_region();
        self.member.get().filter(|_| may_serve).ok_or(NotJoined)
    }

    /// Waits until the node has joined a cluster.
    pub async fn joined(&self) -> &Member {
        loop {
            let joined = self.joined.notified();
            if let Some(member) = self.member.get() {
                return member;
            }
            joined.await;
        }
    }

    /// Returns true once the node is draining.
    pub fn is_leaving(&self) -> bool {
        *self.stage.borrow() >= Stage::Leaving
    }

    /// Returns true once the node is stopping.
    pub fn is_stopping(&self) -> bool {
        *self.stage.borrow() >= Stage::Stopping
    }

    /// Waits until the node is stopping.
    pub async fn stopping(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.stage.subscribe().wait_for(|stage| *stage >= Stage::Stopping).await;
    }

    /// Starts draining: the node reports not ready, but keeps serving requests.
    pub fn leave(&self) {
        self.stage.send_replace(Stage::Leaving);
    }

    /// Ends all waiting requests, so that connections can close.
    pub fn stop(&self) {
        self.stage.send_replace(Stage::Stopping);
    }

    /// Collects statistics from the groups' events. Runs forever.
    pub async fn count(&self) {
        let member = self.joined().await;
        tokio::join!(
            self.stats.follow(&member.region),
            self.stats.follow(&member.global),
            self.stats.sample(member.groups()),
            self.history.run(member.groups())
        );
    }

    /// Makes a local read of a resource include the latest grants, which are settled, announced to
    /// followers and counted in batches.
    pub async fn refresh(&self, group: &Group, resource: &ResourceName) {
        self.flush_permits(group, resource).await;
        group.refresh().await;
        self.stats.refresh(group);
    }

    /// Settles the fast grants of a resource that this node has made so far.
    pub async fn flush_permits(&self, group: &Group, resource: &ResourceName) {
        let mut holders = self.member().into_iter().flat_map(|member| &member.holders);
        if let Some(holders) = holders.find(|holders| holders.group.name() == group.name()) {
            holders.flush(Some(resource)).await;
        }
    }

    /// Reports fast grants to both groups. Runs forever.
    pub async fn sync_blocks(&self) {
        let [region, global] = &self.joined().await.holders;
        tokio::join!(region.sync(), global.sync());
    }

    /// Gives back the blocks of fast grants. [`Node::sync_blocks`] must still be running.
    pub async fn close_blocks(&self) {
        if let Some([region, global]) = self.member().map(|member| &member.holders) {
            tokio::join!(region.close(), global.close());
        }
    }

    /// Pings the other nodes. Runs forever.
    pub async fn watch_regions(&self) {
        self.joined().await.regions.watch().await;
    }

    /// Serves other nodes' requests with `calls` for as long as it lives.
    pub async fn answer(&self, calls: Weak<dyn Calls>) {
        if let Some(peers) = self.joined().await.regions.peers() {
            peers.serve(calls);
        }
    }

    /// Waits until a group fails or the cluster rejects this node, after which the process must exit.
    pub async fn failed(&self) -> Ended {
        let member = self.joined().await;
        tokio::select! {
            ended = Ended::of(&member.region) => ended,
            ended = Ended::of(&member.global) => ended,
            ended = Ended::retired(member) => ended,
        }
    }

    /// Shuts down the groups and the peer link gracefully.
    ///
    /// # Errors
    /// The first error. The node is stopped regardless.
    pub async fn shutdown(&self) -> Result<(), ShutdownError> {
        let Some(member) = self.member.get() else { return Ok(()) };
        self.stats.sample_rest(member.groups());
        let saving = self.history.finish(member.groups());
        let (region, global, ()) = tokio::join!(
            error::shut_down(&member.region),
            error::shut_down(&member.global),
            saving
        );
        if let Some(peers) = member.regions.peers() {
            peers.shutdown().await;
        }
        // After a hung sync, this would wait for the disk too.
        if member.groups().iter().all(|group| group.fsyncs().pending().is_zero()) {
            self.raise_format(member.level()).await;
        }
        region.and(global)
    }
}

/// Returns the incarnation of a new data directory. The wall clock is used only to order two
/// directories of the same node.
fn new_incarnation() -> u64 {
    let since =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
