//! Opens and bootstraps a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::errors::{InitializeError, RaftError};
use openraft::metrics::RaftMetrics;
use parking_lot::Mutex;
use ratequeue_limiter::LogTime;
use ratequeue_storage::{GroupName, LogOptions, LogStore};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use crate::caps;
use crate::checkpoint::load;
use crate::checkpoint::slots::Slots;
use crate::checkpoint::thread::Checkpointer;
use crate::consensus::campaign::Campaigns;
use crate::consensus::config::config;
use crate::consensus::fetch::Sources;
use crate::consensus::log::Log;
use crate::consensus::network::Network;
use crate::consensus::reversion::OwnEntries;
use crate::consensus::state_machine::{Applier, Raft};
use crate::error::{FormError, OpenError};
use crate::format::membership::check_size;
use crate::format::types::Types;
use crate::group::handle::Group;
use crate::group::inner::Inner;
use crate::group::options::GroupOptions;
use crate::health::Health;
use crate::node::{Address, NodeId};
use crate::propose::space::Space;
use crate::replica::checkpoint_trigger::CheckpointTrigger;
use crate::replica::clock::{Clock, LogClock, SystemClock};
use crate::replica::{Machine, Replica};

/// The data that a group starts from.
struct Start {
    log: LogStore,
    machine: Machine,
    time: LogTime,
    slots: Arc<Slots>,
}

/// Opens the log and recovers the state from a checkpoint, the log alone, or another node.
async fn start(options: &GroupOptions, group: GroupName) -> Result<Start, OpenError> {
    let name = &options.name;
    let io = |detail: String| OpenError::Io { group: name.clone(), detail };
    let (store, dir) = (options.store.clone(), options.log_dir.clone());
    let (level_max, replaceable) = (options.level_max, options.is_store_replaceable);

    let opening = tokio::task::spawn_blocking(move || {
        let (log, _) = LogStore::open(dir, LogOptions::default())
            .map_err(|error| OpenError::of_log(group.as_str(), &error))?;
        let loaded = load::load(&store, &group, &log, level_max)?;
        Ok((log, loaded, store, group))
    });

    let (log, loaded, store, group) = opening.await.map_err(|error| io(error.to_string()))??;
    let (machine, time, slots) = match loaded {
        Ok(loaded) => (
            loaded.machine,
            loaded.time,
            Slots::new(store, group, loaded.slots, level_max, replaceable),
        ),
        Err(missing) if options.others.is_empty() => {
            return Err(OpenError::Damaged { group: name.clone(), detail: missing.detail });
        }
        Err(missing) => {
            let slots = Slots::new(store, group.clone(), missing.slots, level_max, replaceable);
            let transport = Arc::clone(&options.transport);
            let sources =
                Sources { nodes: options.others.clone(), transport, purged: missing.purged };
            let fetched = sources.fetch(&slots).await;
            let machine = fetched.map_err(|error| OpenError::of_level(&group, error))?;
            let following = log.clone();
            let followed = tokio::task::spawn_blocking(move || {
                let time = load::continue_from(&following, &machine, &group)?;
                Ok((machine, time))
            });
            let (machine, time) = followed.await.map_err(|error| io(error.to_string()))??;
            (machine, time, slots)
        }
    };

    Ok(Start { log, machine, time, slots })
}

/// Starts openraft on the recovered data.
async fn consensus(
    options: &GroupOptions,
    config: Arc<openraft::Config>,
    replica: &Arc<Replica>,
    slots: &Arc<Slots>,
    log: &LogStore,
    campaigns: &Arc<Campaigns>,
    health: &watch::Sender<Health>,
) -> Result<Raft, OpenError> {
    let group = options.name.clone();
    let applier = Applier::new(Arc::clone(replica), Arc::clone(slots), log.clone(), health.clone());
    let own = OwnEntries::new(replica.group.clone(), replica.node);
    let campaigns = Arc::clone(campaigns);
    let (clock, measures) = (Arc::clone(&replica.clock), Arc::clone(&replica.measures));
    let log_adapter = Log::new(log.clone(), clock, measures, own, Arc::clone(&campaigns));
    let (contact, fsyncs) = (Arc::clone(&replica.leader_contact), log.watch_fsyncs());
    let may_campaign = move || {
        campaigns.is_due(contact.silence(), fsyncs().expected(), tokio::time::Instant::now())
    };
    let network = Network {
        group: group.clone(),
        transport: Arc::clone(&options.transport),
        timing: options.timing,
        may_campaign: Arc::new(may_campaign),
        forwarders: Arc::clone(&replica.forwarders),
        notice_delay: caps::COMMIT_NOTICE_DELAY * u32::from(options.may_delay_notices),
        snapshots_sent: Arc::clone(&replica.snapshots_sent),
    };

    let raft = Raft::new(options.node, config, network, log_adapter, applier).await;
    raft.map_err(|error| match &*health.borrow() {
        Health::Outdated(detail) => OpenError::Outdated { group, detail: detail.clone() },
        Health::Running | Health::Stopped | Health::Failed(_) => {
            OpenError::Io { group, detail: error.to_string() }
        }
    })
}

impl Group {
    /// Opens the group on this node: loads the newest intact checkpoint, replays the log and joins
    /// the protocol. Must be called on a tokio runtime that outlives the group.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if a restart cannot help, [`OpenError::Io`] if it may.
    pub fn open(options: GroupOptions) -> BoxFuture<'static, Result<Self, OpenError>> {
        Self::open_with_clock(options, Arc::new(SystemClock::default()))
    }

    /// Like [`Group::open`], with log time driven by `clock`.
    ///
    /// # Errors
    /// As [`Group::open`].
    pub fn open_with_clock(
        options: GroupOptions,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        // An async function would be instantiated, with all of openraft, in each calling crate.
        Box::pin(Self::start(options, clock))
    }

    async fn start(options: GroupOptions, clock: Arc<dyn Clock>) -> Result<Self, OpenError> {
        let (name, may_lead) = (options.name.clone(), options.may_lead);
        let invalid = |detail: String| OpenError::Invalid { group: name.clone(), detail };
        let io = |detail: String| OpenError::Io { group: name.clone(), detail };
        let group =
            GroupName::new(options.name.clone()).map_err(|error| invalid(error.to_string()))?;
        let config = config(&options.name, options.timing, options.may_lead)
            .map_err(|error| invalid(error.to_string()))?;

        let Start { log, machine, time, slots } = start(&options, group).await?;
        let (checkpoints, requests) = CheckpointTrigger::new(options.checkpoint);
        let log_clock = Arc::new(LogClock::new(clock, time));
        let replica = Arc::new(Replica::new(
            options.name.clone(),
            options.node,
            machine,
            log_clock,
            checkpoints,
            log.state().last.map_or(0, |id| id.index),
            options.level_max,
        ));
        let (done, made) = watch::channel(None);
        let health = watch::Sender::new(Health::Running);
        let checkpointer = Checkpointer::start(
            Arc::clone(&replica),
            requests,
            Arc::clone(&slots),
            log.clone(),
            done,
            health.clone(),
        )
        .map_err(|error| io(error.to_string()))?;

        let campaigns = Arc::new(Campaigns::new(options.name.clone(), options.timing));
        let raft = consensus(&options, config, &replica, &slots, &log, &campaigns, &health).await?;

        let (queue, commands) = mpsc::channel(caps::COMMANDS_WAITING_MAX);
        let space = Arc::new(Space::new(options.log_dir, Arc::clone(&replica), Arc::clone(&slots)));
        let inner = Inner {
            replica,
            raft,
            log,
            space,
            slots,
            queue,
            gather: Arc::default(),
            in_flight: Arc::new(Semaphore::new(options.timing.entries_in_flight())),
            campaigns,
            health,
            stop: watch::Sender::new(false),
            drained: watch::Sender::new(false),
            timing: options.timing,
            may_delay_notices: options.may_delay_notices,
            transport: options.transport,
            ceiling: options.level_ceiling,
            tasks: Mutex::new(JoinSet::new()),
            checkpointer: Mutex::new(Some(checkpointer)),
        };
        inner.start_tasks(commands, made);
        let group = Self { inner: Arc::new(inner) };
        group.inner.start_tasks_of(&group);
        if may_lead {
            group.lead_if_alone().await;
        }
        Ok(group)
    }

    /// Starts an election immediately if this node is the only voter.
    async fn lead_if_alone(&self) {
        let alone = |metrics: &RaftMetrics<Types>| {
            let mut voters = metrics.membership_config.voter_ids();
            voters.next() == Some(self.node()) && voters.next().is_none()
        };

        if !self.is_formed().await {
            return;
        }

        // openraft publishes its membership shortly after it starts.
        let shown =
            |metrics: &RaftMetrics<Types>| metrics.membership_config.voter_ids().next().is_some();
        let metrics =
            self.inner.raft.wait(Some(caps::START_TIMEOUT)).metrics(shown, "members").await;

        if metrics.is_ok_and(|metrics| alone(&metrics)) {
            // Fails only if the core has stopped, which the group's health reports.
            let _ = self.inner.raft.trigger().elect(false).await;
        }
    }

    /// Bootstraps the group with its first voters, which must include this node. Needed on one node
    /// only, and idempotent for the same voters.
    ///
    /// # Errors
    /// See [`FormError`].
    pub async fn form(&self, voters: BTreeMap<NodeId, Address>) -> Result<(), FormError> {
        if !voters.contains_key(&self.node()) {
            return Err(FormError::NotAVoter);
        }

        check_size(voters.len(), voters.values())?;
        let ids: BTreeSet<NodeId> = voters.keys().copied().collect();
        match self.inner.raft.initialize(voters).await {
            Ok(()) => Ok(()),
            // A set of voters is invalid only if it is empty.
            Err(RaftError::APIError(
                InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_),
            )) => Err(FormError::NotAVoter),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                let current = self.status().voters.into_keys().collect();
                if ids == current {
                    Ok(())
                } else {
                    Err(FormError::AlreadyFormed { voters: current })
                }
            }
            Err(RaftError::Fatal(_)) => Err(FormError::Stopped),
        }
    }
}
