//! The groups of requests between which admission control shares the node.

use std::fmt;
use std::hash::BuildHasher;

use ratequeue_limiter::{KeyId, LaneName, ResourceName};

use super::rotation::Path;

/// The acquires of one API key, resource and lane, which share one place in the rotation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    pub key: Option<KeyId>,
    /// It is unknown for an unread pool or batch whose body is large or has not arrived.
    pub resource: Option<ResourceName>,
    pub lane: LaneName,
}

impl Flow {
    /// Returns the flow's place in the rotation.
    pub(super) fn path(&self, hasher: &impl BuildHasher) -> Path {
        [hasher.hash_one(self.key), hasher.hash_one(&self.resource), hasher.hash_one(&self.lane)]
    }
}

impl fmt::Display for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.resource {
            Some(resource) => write!(f, "acquires of {resource} in lane {}", self.lane)?,
            None => f.write_str("unread pools and batches")?,
        }
        self.key.map_or(Ok(()), |key| write!(f, " with API key {key}"))
    }
}
