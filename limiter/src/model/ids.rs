//! The numbers that identify records within a group. Each kind has a separate type, so that one
//! cannot be passed for another. They are stored as plain numbers.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident;)+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(transparent)]
        pub(crate) struct $name(pub u64);

        impl From<u64> for $name {
            fn from(number: u64) -> Self {
                Self(number)
            }
        }

        impl From<$name> for u64 {
            fn from(id: $name) -> Self {
                id.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )+};
}

ids! {
    /// A resource, a template or an instance.
    ResourceId;
    /// The number of a lease, which increases with arrival.
    LeaseSeq;
    /// A lane of one resource.
    LaneId;
    /// A block of fast grants, which has the number of its first permit.
    BlockId;
    /// A row of daily usage.
    RowId;
}

impl ResourceId {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl LeaseSeq {
    /// Sorts before every lease.
    pub const FIRST: Self = Self(0);
    /// The number of a request that has no lease yet. It sorts after every lease.
    pub const NEW: Self = Self(u64::MAX);

    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl BlockId {
    /// The lease number of the permit at this position.
    pub fn permit(self, nth: u64) -> LeaseSeq {
        LeaseSeq(self.0 + nth)
    }

    /// The position of a permit, which must not be before the block.
    pub fn position(self, permit: LeaseSeq) -> u64 {
        permit.0 - self.0
    }
}
