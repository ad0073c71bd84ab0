//! The groups of requests that take turns.

use std::fmt;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Arc;

use ratequeue_limiter::{KeyId, LaneName, ResourceName};

use super::rotation::Path;

/// Requests that share their turns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Flow {
    Acquires {
        key: Option<KeyId>,
        resource: ResourceName,
        lane: LaneName,
    },
    /// New connections that have not been read. `path` is that of their first request.
    Connections {
        from: Option<IpAddr>,
        path: Arc<str>,
    },
}

impl Flow {
    /// Returns the flow's place in the rotation. All new connections together count as one API key.
    pub(super) fn path(&self, hasher: &impl BuildHasher) -> Path {
        match self {
            Self::Acquires { key, resource, lane } => {
                [hasher.hash_one(key), hasher.hash_one(resource), hasher.hash_one(lane)]
            }
            Self::Connections { from, path } => [0, hasher.hash_one(from), hasher.hash_one(path)],
        }
    }
}

impl fmt::Display for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquires { key, resource, lane } => {
                write!(f, "acquires of {resource} in lane {lane}")?;
                key.map_or(Ok(()), |key| write!(f, " with API key {key}"))
            }
            Self::Connections { from, path } => {
                f.write_str("new connections")?;
                from.map_or(Ok(()), |from| write!(f, " from {from}"))?;
                write!(f, " for {}", path.escape_debug())
            }
        }
    }
}
