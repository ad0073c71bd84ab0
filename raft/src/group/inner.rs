//! The state shared by a group's handles.

use std::sync::Arc;

use parking_lot::Mutex;
use ratequeue_storage::LogStore;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use crate::checkpoint::slots::Slots;
use crate::checkpoint::thread::Checkpointer;
use crate::consensus::campaign::Campaigns;
use crate::consensus::state_machine::Raft;
use crate::group::options::LevelCeiling;
use crate::health::Health;
use crate::propose::gather::Gather;
use crate::propose::proposal::Submitted;
use crate::propose::space::Space;
use crate::replica::Replica;
use crate::timing::Timing;
use crate::transport::Transport;

pub(crate) struct Inner {
    pub replica: Arc<Replica>,
    pub raft: Raft,
    pub log: LogStore,
    pub slots: Arc<Slots>,
    pub space: Arc<Space>,
    pub queue: mpsc::Sender<Submitted>,
    pub gather: Arc<Gather>,
    /// One permit for each entry that the proposer may have in flight.
    pub in_flight: Arc<Semaphore>,
    pub campaigns: Arc<Campaigns>,
    pub health: watch::Sender<Health>,
    pub stop: watch::Sender<bool>,
    /// Set when the proposer has exited.
    pub drained: watch::Sender<bool>,
    pub timing: Timing,
    pub may_delay_notices: bool,
    pub transport: Arc<dyn Transport>,
    pub ceiling: LevelCeiling,
    /// Aborted when the last handle is dropped.
    pub tasks: Mutex<JoinSet<()>>,
    pub checkpointer: Mutex<Option<Checkpointer>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        // An open stream from a peer would otherwise keep openraft's core alive indefinitely.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let raft = self.raft.clone();
            runtime.spawn(async move { raft.shutdown().await });
        }
    }
}
