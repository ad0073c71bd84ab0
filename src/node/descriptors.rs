//! The file descriptor budget of the process.
//!
//! Descriptors for the node's files, its peer links and health checks are reserved first. Client
//! connections get the rest, so that clients cannot stop the log from opening its next file.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The maximum number of client connections.
const CONNECTIONS_MAX: u64 = 20_000;
/// A node does not start with fewer client connections than this.
const CONNECTIONS_MIN: u64 = 16;
/// Extra connections that serve only health checks and the 429 for too many connections. One more
/// descriptor is reserved for the connection being accepted.
pub const SURPLUS: u32 = 16;
/// Descriptors for the two logs, the checkpoints and the runtime.
const FILES: u64 = 80;
/// Connections per peer: five channels in each direction.
const LINKS_PER_NODE: u64 = 10;
/// Incoming peer connections that have not identified themselves yet.
const LINKS_UNKNOWN: u64 = 64;
/// macOS reports an unlimited hard limit, but may reject a soft limit above its `OPEN_MAX`.
const MACOS_OPEN_MAX: u64 = 10_240;

/// The open file limit is too low for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this process may open {limit} files, but a node needs {needed}. Raise the limit with `ulimit -n` or systemd's LimitNOFILE; 65536 is recommended"
)]
pub struct TooFewFiles {
    limit: u64,
    needed: u64,
}

/// The division of the process's descriptors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Descriptors {
    /// The open file limit, or `None` if unlimited.
    pub limit: Option<u64>,
    /// The maximum number of client connections.
    pub connections: u32,
}

impl Descriptors {
    /// Raises the open file limit as far as possible and divides it for a node with `others` peers.
    ///
    /// # Errors
    /// If the limit is too low.
    pub fn acquire(others: usize) -> Result<Self, TooFewFiles> {
        Self::share(raise(), others)
    }

    fn share(limit: Option<u64>, others: usize) -> Result<Self, TooFewFiles> {
        let others = u64::try_from(others).unwrap_or(u64::MAX);
        let links = if others == 0 {
            0
        } else {
            others.saturating_mul(LINKS_PER_NODE).saturating_add(LINKS_UNKNOWN)
        };

        let reserve =
            links.saturating_add(FILES).saturating_add(u64::from(SURPLUS)).saturating_add(1);
        let left = limit.unwrap_or(u64::MAX).saturating_sub(reserve);
        let connections = left.min(CONNECTIONS_MAX);

        if connections < CONNECTIONS_MIN {
            let needed = reserve.saturating_add(CONNECTIONS_MIN);
            return Err(TooFewFiles { limit: limit.unwrap_or_default(), needed });
        }

        Ok(Self { limit, connections: u32::try_from(connections).unwrap_or(u32::MAX) })
    }
}

/// Raises the soft limit to the hard limit and returns the limit in effect.
fn raise() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let mut raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if cfg!(target_os = "macos") && limit.maximum.is_none() {
        raised.current = limit.current.map(|current| current.max(MACOS_OPEN_MAX));
    }
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(error) => {
            tracing::warn!(%error, limit = limit.current, "cannot raise the open file limit");
            limit.current
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn connections_get_the_remaining_descriptors() {
        let connections = |limit, others| Descriptors::share(limit, others).unwrap().connections;
        assert_eq!(connections(None, 0), 20_000);
        assert_eq!(connections(Some(65_536), 63), 20_000);
        assert_eq!(connections(Some(1_024), 0), 1_024 - 97);
        assert_eq!(connections(Some(1_024), 8), 1_024 - 97 - 144);
        assert_eq!(connections(Some(256), 0), 159);
    }

    #[test]
    fn too_low_a_limit_reports_the_required_minimum() {
        assert_eq!(Descriptors::share(Some(113), 0).unwrap().connections, 16);
        let text = Descriptors::share(Some(112), 0).unwrap_err().to_string();
        assert!(
            text.contains("112 files") && text.contains("needs 113") && text.contains("ulimit -n"),
            "{text}"
        );
    }
}
