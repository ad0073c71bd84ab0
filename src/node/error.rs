//! Errors of a node's startup, operation and shutdown.

use ratequeue_raft::{Group, Health, LinkError};
use ratequeue_storage::StateError;

use super::member::Member;
use crate::backup::RestoreError;

/// An error starting a node.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is unusable.
    #[error(transparent)]
    Data(#[from] ratequeue_storage::OpenError),
    /// The checkpoints cannot be opened.
    #[error(transparent)]
    State(#[from] StateError),
    /// The group cannot be opened.
    #[error(transparent)]
    Group(#[from] ratequeue_raft::OpenError),
    /// The group cannot be bootstrapped.
    #[error(transparent)]
    Form(#[from] ratequeue_raft::FormError),
    /// The peer link cannot listen.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The bootstrap configuration was written by another version.
    #[error(
        "founding.json cannot be read ({0}): start the version that wrote it, or give the node \
         an empty data directory"
    )]
    Founding(serde_json::Error),
    /// The restore failed.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The cluster is bootstrapped from another backup, or from none.
    #[error("the data directory was restored from a different backup than the rest of the cluster")]
    OtherBackup,
    /// The pending backup has a region that the cluster lacks.
    #[error(
        "the data directory was restored from a backup with region {0}, which this cluster does \
         not have: start `ratequeue node` with the cluster file that was given to `restore`"
    )]
    MissingRegion(String),
    /// The node was prepared to restore a region, but has no cluster to join.
    #[error(
        "the data directory was prepared by `restore --region`, to join a running cluster: start \
         `ratequeue node` with the cluster file that was given to `restore`"
    )]
    RegionAlone,
    /// The region's name is not a valid group name.
    #[error(transparent)]
    Name(#[from] ratequeue_storage::InvalidGroupName),
}

impl StartError {
    /// Returns true if the data directory is foreign, locked or corrupt, so a restart cannot help.
    pub fn is_about_data(&self) -> bool {
        match self {
            Self::Data(error) => error.needs_operator(),
            Self::Group(error) => error.is_damaged(),
            Self::Restore(error) => error.is_about_data(),
            Self::Founding(_) | Self::OtherBackup | Self::MissingRegion(_) | Self::RegionAlone => {
                true
            }
            Self::State(_) | Self::Form(_) | Self::Link(_) | Self::Name(_) => false,
        }
    }
}

/// An error shutting down a group.
#[derive(Debug, thiserror::Error)]
#[error("group {group}: {error}")]
pub struct ShutdownError {
    /// The group.
    pub group: String,
    /// The cause.
    #[source]
    pub error: ratequeue_raft::ShutdownError,
}

/// Shuts a group down gracefully.
pub(super) async fn shut_down(group: &Group) -> Result<(), ShutdownError> {
    let stopped = group.shutdown().await;
    stopped.map_err(|error| ShutdownError { group: group.name().to_owned(), error })
}

/// The failure that stops a node.
#[derive(Debug)]
pub struct Ended {
    /// The cause and its remedy.
    pub why: String,
    /// A restart cannot help: the node needs a newer version, or its data is obsolete.
    pub is_outdated: bool,
}

impl Ended {
    /// Waits until the cluster rejects this node. With enough other old nodes, it would otherwise
    /// grant the same capacity as the restored region.
    pub(super) async fn retired(member: &Member) -> Self {
        let Some(peers) = member.regions.peers() else { return std::future::pending().await };
        peers.retired().await;
        let why = format!(
            "the cluster rejects this node, because region {} was restored without it. To use \
             this machine again, give it a new node id and an empty data directory",
            member.region.name()
        );
        Self { why, is_outdated: true }
    }

    /// Waits until a group fails.
    pub(super) async fn of(group: &Group) -> Self {
        let mut health = group.health();
        loop {
            let ended = health.borrow_and_update().clone();
            if let Some(why) = ended.failure() {
                let is_outdated = matches!(ended, Health::Outdated(_));
                return Self { why: format!("group {}: {why}", group.name()), is_outdated };
            }
            if health.changed().await.is_err() {
                return Self {
                    why: format!("group {} has ended", group.name()),
                    is_outdated: false,
                };
            }
        }
    }
}
