//! Shared helpers for the group's tests: nodes in temporary directories, and command builders.
#![allow(
    dead_code,
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

pub mod hub;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ratequeue_limiter::{
    Acquire, Command, Cost, Event, LEVEL_MAX, LeaseId, LeaseSpec, LeaseView, LimitName, LimitSpec,
    Phase, PutResource, Release, Reply, RequestId, ResourceName, ResourceSpec, Rule, TtlMs, WaitMs,
};
use ratequeue_raft::{
    Address, Attachment, CheckpointPolicy, EventBatch, Group, GroupOptions, JournalEntry,
    LevelCeiling, NoTransport, OpenError, Timing, Transport, Woken,
};
use ratequeue_storage::{SpaceProbe, StateOptions, StateStore};

/// The timeout of every wait in these tests.
pub const DEADLINE: Duration = Duration::from_secs(20);

pub fn init_log() {
    let filter =
        tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "off".into());
    let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
}

pub fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

pub fn request(text: &str) -> RequestId {
    RequestId::new(text).unwrap()
}

/// Builds a put of a resource with `quota` concurrency slots.
pub fn put(resource: &str, quota: u64) -> Command {
    let limit = LimitSpec::new(Rule::Concurrency { quota }, Cost::One);
    let spec = ResourceSpec {
        limits: BTreeMap::from([(LimitName::new("slots").unwrap(), limit)]),
        lease: LeaseSpec { default_ttl_ms: 60_000, max_ttl_ms: 900_000 },
        ..ResourceSpec::default()
    };
    let resource = name(resource);
    let request = request(&format!("put-{resource}-{quota}"));
    Command::PutResource(PutResource::new(request, resource, spec))
}

/// Builds an acquire of one unit with the request id `id`, a maximum wait and a TTL.
pub fn acquire_for(resource: &str, id: &str, wait_ms: u64, ttl_ms: u64) -> Command {
    Command::Acquire(Acquire {
        wait_ms: WaitMs::new(wait_ms).unwrap(),
        ttl_ms: Some(TtlMs::new(ttl_ms).unwrap()),
        ..Acquire::new(request(id), name(resource))
    })
}

/// Builds an acquire that waits for up to a minute, and whose lease has a TTL of one minute.
pub fn acquire(resource: &str, id: &str) -> Command {
    acquire_for(resource, id, 60_000, 60_000)
}

pub fn release(lease: LeaseId) -> Command {
    Command::Release(Release::new(lease, None))
}

/// Submits an acquire, asserts that it is accepted, and returns its lease, held or waiting.
pub async fn acquired(group: &Group, command: Command) -> LeaseView {
    match group.submit_local(command).await.unwrap().outcome {
        Ok(Reply::Acquired(view)) => view,
        other => panic!("not acquired: {other:?}"),
    }
}

/// Returns the events of a batch.
pub fn events_of(batch: &EventBatch) -> &[Event] {
    match &batch.what {
        JournalEntry::Events(events) => events,
        JournalEntry::NewLeader { .. } => &[],
    }
}

pub fn is_held(view: &LeaseView) -> bool {
    matches!(view.phase, Phase::Held(_))
}

/// Reads a lease from the node's local state.
pub fn lease(group: &Group, id: LeaseId) -> Option<LeaseView> {
    group.read_now(|state, now| state.lease(id, now))
}

/// Polls `ready` every few milliseconds until it returns a value. Panics after [`DEADLINE`].
pub async fn eventually<T>(what: &str, mut ready: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = ready() {
            return value;
        }
        assert!(started.elapsed() < DEADLINE, "{what}: not within {DEADLINE:?}");
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

/// Awaits a future. Panics after [`DEADLINE`].
pub async fn within_deadline<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, future).await {
        Ok(value) => value,
        Err(_) => panic!("{what}: not within {DEADLINE:?}"),
    }
}

/// Starts waiting on an attachment at once, rather than when the returned future is first polled.
/// The test then exercises the wake-up of a blocked request, and not only the initial check.
/// An attachment represents a client's open request for a waiting lease.
pub fn spawn_waiter(mut attachment: Attachment) -> impl Future<Output = Woken> {
    let woken = tokio::spawn(async move { attachment.ended_waiting().await });
    async { woken.await.unwrap() }
}

/// The options with which a test opens a node.
#[derive(Clone)]
pub struct NodeSetup {
    pub node: u64,
    pub timing: Timing,
    pub checkpoint: CheckpointPolicy,
    pub transport: Arc<dyn Transport>,
    /// The other nodes of the group, and their addresses.
    pub others: Vec<(u64, Address)>,
    /// The source of the free disk space, which a test can simulate.
    pub space: SpaceProbe,
    /// The highest feature level to which the leader may raise the group.
    pub level_ceiling: LevelCeiling,
    /// The log directory. The default is `log` in the data directory.
    pub log_dir: Option<PathBuf>,
}

impl Default for NodeSetup {
    fn default() -> Self {
        // No automatic checkpoints: a test requests them explicitly.
        let checkpoint =
            CheckpointPolicy { log_bytes: u64::MAX, interval: Duration::from_secs(3600) };
        Self {
            node: 1,
            timing: Timing::default(),
            checkpoint,
            transport: Arc::new(NoTransport),
            others: Vec::new(),
            space: SpaceProbe::default(),
            level_ceiling: tokio::sync::watch::channel(Some(LEVEL_MAX)).1,
            log_dir: None,
        }
    }
}

/// Copies a directory recursively.
pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Opens the checkpoint store in the data directory `dir`.
pub fn open_store(dir: &Path) -> StateStore {
    open_store_in(dir, SpaceProbe::default())
}

pub fn open_store_in(dir: &Path, space: SpaceProbe) -> StateStore {
    let options = StateOptions { pause: Duration::ZERO, space, ..StateOptions::default() };
    StateStore::open(dir.join("state"), options).unwrap().0
}

/// Opens a node's group in `dir`, without bootstrapping it.
pub async fn try_open(dir: &Path, setup: &NodeSetup) -> Result<Group, OpenError> {
    init_log();
    let options = GroupOptions {
        level_max: LEVEL_MAX,
        level_ceiling: setup.level_ceiling.clone(),
        name: "test".into(),
        node: setup.node,
        log_dir: setup.log_dir.clone().unwrap_or_else(|| dir.join("log")),
        // Open the store on another thread. It blocks on the locks of the node's previous instance,
        // whose tasks need this thread to finish.
        store: tokio::task::spawn_blocking({
            let (dir, space) = (dir.to_path_buf(), setup.space.clone());
            move || open_store_in(&dir, space)
        })
        .await
        .unwrap(),
        timing: setup.timing,
        may_delay_notices: true,
        checkpoint: setup.checkpoint,
        transport: Arc::clone(&setup.transport),
        others: setup.others.clone(),
        may_lead: true,
        is_store_replaceable: !setup.others.is_empty(),
    };

    // The node's previous instance releases its locks shortly after it is dropped.
    let started = Instant::now();
    loop {
        match Group::open(options.clone()).await {
            Err(error) if error.to_string().contains("in use") && started.elapsed() < DEADLINE => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            other => return other,
        }
    }
}

/// Opens and bootstraps a single-node group, and waits until the node leads.
pub async fn open_alone(dir: &Path) -> Group {
    open_alone_with(dir, &NodeSetup::default()).await
}

pub async fn open_alone_with(dir: &Path, setup: &NodeSetup) -> Group {
    let group = try_open(dir, setup).await.unwrap();
    group.form(BTreeMap::from([(setup.node, Address::default())])).await.unwrap();
    // A new leader first raises the feature level, so wait for that too.
    eventually("the node leads", || {
        (group.is_leader() && group.level() == LEVEL_MAX).then_some(())
    })
    .await;
    group
}
