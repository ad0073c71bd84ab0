//! Options for opening a group.

use std::path::PathBuf;
use std::sync::Arc;

use ratequeue_storage::StateStore;
use tokio::sync::watch;

use crate::node::{Address, NodeId};
use crate::replica::checkpoint_trigger::CheckpointPolicy;
use crate::timing::Timing;
use crate::transport::Transport;

/// The highest feature level to which a group may be raised for now, or `None` while that is
/// unknown. The last value stays in force when the sender is dropped.
pub type LevelCeiling = watch::Receiver<Option<u32>>;

/// Options for [`Group::open`](crate::Group::open).
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// The group's name: 1 to 64 letters, digits, `-` and `_`.
    pub name: String,
    /// This node's id.
    pub node: NodeId,
    /// The directory of the group's log.
    pub log_dir: PathBuf,
    /// The checkpoint store, shared by the node's groups.
    pub store: StateStore,
    /// Heartbeat and election timing.
    pub timing: Timing,
    /// A follower without clients may learn of a commit up to
    /// [`COMMIT_NOTICE_DELAY`](crate::caps::COMMIT_NOTICE_DELAY) late, which saves messages.
    pub may_delay_notices: bool,
    /// The highest feature level to support, from 1 to [`LEVEL_MAX`](ratequeue_limiter::LEVEL_MAX).
    pub level_max: u32,
    /// Limits raises of the feature level that this node proposes.
    pub level_ceiling: LevelCeiling,
    /// The checkpoint schedule.
    pub checkpoint: CheckpointPolicy,
    /// The transport to other nodes.
    pub transport: Arc<dyn Transport>,
    /// Possible members, from which a lost state can be fetched.
    pub others: Vec<(NodeId, Address)>,
    /// If false, elections are disabled until [`Group::may_lead`](crate::Group::may_lead) is
    /// called.
    pub may_lead: bool,
    /// Every group on this node has other replicas, so a corrupt shared database may be replaced.
    pub is_store_replaceable: bool,
}
