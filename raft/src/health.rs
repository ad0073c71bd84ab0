//! The health of a group.

use tokio::sync::watch;

/// The health of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// The group is running.
    Running,
    /// The group was shut down.
    Stopped,
    /// The group has failed permanently. The process must exit.
    Failed(String),
    /// The group's feature level needs a newer version. A restart does not help.
    Outdated(String),
}

impl Health {
    /// Returns the cause if the group has failed.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Running | Self::Stopped => None,
            Self::Failed(why) | Self::Outdated(why) => Some(why),
        }
    }
}

/// Marks the group as failed, unless it has already ended.
pub(crate) fn fail(health: &watch::Sender<Health>, detail: String) {
    end(health, Health::Failed(detail));
}

/// Ends the group with this health, unless it has already ended.
pub(crate) fn end(health: &watch::Sender<Health>, how: Health) {
    health.send_if_modified(|health| {
        let first = *health == Health::Running;
        if first {
            *health = how;
        }
        first
    });
}
