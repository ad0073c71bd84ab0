//! The errors of this crate.

use std::collections::BTreeSet;

use ratequeue_limiter::LEVEL_MAX;
use ratequeue_storage::{GroupName, LogError};
use serde::{Deserialize, Serialize};

use crate::caps;
use crate::node::NodeId;

/// An error opening a group.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data is corrupt or locked by another process. A restart cannot help (exit code 78).
    #[error("group {group}: {detail}")]
    Damaged {
        /// The group.
        group: String,
        /// The problem and its remedy.
        detail: String,
    },
    /// An I/O error. A restart may help.
    #[error("group {group}: {detail}")]
    Io {
        /// The group.
        group: String,
        /// The system's error.
        detail: String,
    },
    /// The group's feature level needs a newer version (exit code 78).
    #[error("group {group}: {detail}")]
    Outdated {
        /// The group.
        group: String,
        /// The group's level and the supported one.
        detail: String,
    },
    /// The options are invalid.
    #[error("group {group}: {detail}")]
    Invalid {
        /// The group.
        group: String,
        /// The invalid option.
        detail: String,
    },
}

impl OpenError {
    /// Returns true if a restart cannot help.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Outdated { .. })
    }

    pub(crate) fn of_damage(group: &GroupName, error: &impl std::error::Error) -> Self {
        Self::Damaged { group: group.to_string(), detail: error.to_string() }
    }

    pub(crate) fn of_level(group: &GroupName, error: Outdated) -> Self {
        Self::Outdated { group: group.to_string(), detail: error.to_string() }
    }

    pub(crate) fn of_log(group: &str, error: &LogError) -> Self {
        let (group, detail) = (group.to_owned(), error.to_string());
        if error.needs_operator() {
            Self::Damaged { group, detail }
        } else {
            Self::Io { group, detail }
        }
    }
}

/// A feature level that this node does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "it is at feature level {level}, but this node supports only up to {level_max}: {}",
    if *level_max < LEVEL_MAX { "start it without --feature-level-max" } else { "install the version that the others run" }
)]
pub(crate) struct Outdated {
    pub level: u32,
    pub level_max: u32,
}

impl Outdated {
    /// Fails if `level` exceeds `level_max`.
    pub fn check(level: u32, level_max: u32) -> Result<(), Self> {
        if level > level_max { Err(Self { level, level_max }) } else { Ok(()) }
    }
}

/// A membership that does not fit into a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TooLarge {
    /// There are too many members.
    #[error("a group has at most {} members", caps::MEMBERS_MAX)]
    Members,
    /// An address is too long.
    #[error("an address has at most {} bytes", caps::ADDRESS_BYTES_MAX)]
    Address,
}

/// An error bootstrapping a group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    /// The group already exists with other voters.
    #[error("the group is already formed with the voters {voters:?}")]
    AlreadyFormed {
        /// Its voters.
        voters: BTreeSet<NodeId>,
    },
    /// This node is not among the voters, or there are none.
    #[error("this node is not among the voters")]
    NotAVoter,
    /// There are too many voters, or an address is too long.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// The reason why a command has no outcome. Only `UnknownOutcome` may have had an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SubmitError {
    /// This node leads, but cannot reach a majority.
    #[error("a majority of the group's voters is unreachable")]
    NoQuorum,
    /// This node is not the leader.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The leader, if known. Never this node.
        leader: Option<NodeId>,
    },
    /// The command may have taken effect, or still may. Retry with the same request id to find out.
    #[error("the outcome is unknown")]
    UnknownOutcome,
    /// The group is shutting down or has failed.
    #[error("the group is shutting down")]
    ShuttingDown,
    /// The command queue is full.
    #[error("too many commands are queued")]
    Overloaded,
    /// The disk is nearly full. Releases are still accepted.
    #[error("the disk is nearly full")]
    StorageFull,
    /// The command needs a feature level that a member does not support.
    #[error("a member of the group runs a version that does not support this feature")]
    FeatureNotEnabled {
        /// The member with the older version, if known.
        behind: Option<NodeId>,
    },
}
