//! Events: what an applied entry did, for whoever watches the group.

use crate::model::feedback::{PauseView, WorkOutcome};
use crate::model::lease_id::LeaseId;
use crate::model::name::{LimitName, ResourceName};
use crate::model::outcome::{LeaseState, Refusal};

/// Something that an applied entry did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The resource it concerns.
    pub resource: ResourceName,
    /// How the resource stands once it has happened; `None` when it is deleted.
    pub standing: Option<QueueCounts>,
    /// What happened.
    pub kind: EventKind,
}

/// How many wait for a resource, and how many hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueCounts {
    /// Leases in its queue.
    pub queue_depth: u64,
    /// Leases held.
    pub held: u64,
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// A lease joined the queue.
    Queued {
        /// Which lease.
        lease: LeaseId,
        /// Its scalar load.
        load: u64,
        /// Its priority.
        priority: u8,
    },
    /// A lease was granted.
    Granted {
        /// Which lease.
        lease: LeaseId,
        /// Its scalar load.
        load: u64,
        /// Its priority.
        priority: u8,
        /// Its fencing token.
        fencing_token: u64,
        /// How long it waited in the queue, in microseconds.
        waited_us: u64,
    },
    /// A lease ended.
    Ended {
        /// Which lease.
        lease: LeaseId,
        /// Its scalar load.
        load: u64,
        /// Its priority.
        priority: u8,
        /// Which end.
        state: LeaseState,
        /// Why the server ended it, when it was [`LeaseState::Rejected`].
        rejection: Option<Rejection>,
        /// How its charges were corrected; `None` when they were not.
        corrections: Option<Box<Corrections>>,
        /// The total usage, if any was reported. Unreported dimensions count as charged.
        used: Option<u64>,
    },
    /// An acquire was refused and left no lease.
    Refused {
        /// Its scalar load.
        load: u64,
        /// Its priority.
        priority: u8,
        /// Why.
        rejection: Rejection,
    },
    /// The limits, the queue's bounds or the leases' times were changed.
    LimitsChanged {
        /// The version from now on.
        version: u64,
    },
    /// The resource was deleted.
    Deleted,
    /// A lease was debited other than at its end: by a running total, by a release after its
    /// expiry, or because its deferral was aborted (then the list may be empty).
    Debited {
        /// The lease.
        lease: LeaseId,
        /// The units by limit.
        debited: Vec<(LimitName, u64)>,
    },
    /// Limits were debited to match what the provider has left.
    Observed {
        /// The reporting lease.
        lease: LeaseId,
        /// The units by limit.
        debited: Vec<(LimitName, u64)>,
    },
    /// A holder reported that its work failed or was throttled.
    Reported {
        /// The reporting lease.
        lease: LeaseId,
        /// `Failed` or `Throttled`.
        outcome: WorkOutcome,
        /// The delay that the provider asked for.
        retry_after_ms: Option<u64>,
    },
    /// A new lease or a usage report carried a map that no limit counts.
    UsageWarning,
    /// A pause began or changed.
    Paused(PauseView),
    /// A pause ran out or was ended by a resume.
    Resumed,
    /// A late grant was refunded, and waits to be charged again. The lease keeps its slots.
    Deferred {
        /// The lease.
        lease: LeaseId,
        /// The units by limit.
        refunded: Vec<(LimitName, u64)>,
    },
    /// A deferred lease was charged its full cost under every rate limit.
    Recharged {
        /// The lease.
        lease: LeaseId,
    },
}

/// How the end of a lease corrected its charges: units by limit, without zeros, in name order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Corrections {
    /// Given back.
    pub refunded: Vec<(LimitName, u64)>,
    /// Charged on top.
    pub debited: Vec<(LimitName, u64)>,
}

impl Corrections {
    /// `None` when there are none.
    pub(crate) fn boxed(self) -> Option<Box<Self>> {
        let are_any = !self.refunded.is_empty() || !self.debited.is_empty();
        are_any.then(|| Box::new(self))
    }
}

/// Why an acquire was refused, or a waiting lease ended by the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The limits do not allow it now, and it does not want to wait.
    LimitExceeded,
    /// As many leases wait as may wait.
    QueueFull,
    /// It could never be granted.
    LoadExceedsCapacity,
    /// A limit counts a dimension, and the load is one number.
    DimensionNeeded,
    /// The group has as many leases as it may have.
    TooManyLeases,
    /// Its resource was deleted.
    ResourceDeleted,
    /// The resource is paused, and the request does not wait.
    Paused,
}

impl Rejection {
    /// The rejection that a refusal is; `None` for one that is about something else.
    pub(crate) fn of(refusal: &Refusal) -> Option<Self> {
        Some(match refusal {
            Refusal::LimitExceeded(_) => Self::LimitExceeded,
            Refusal::QueueFull(_) => Self::QueueFull,
            Refusal::LoadExceedsCapacity { .. } => Self::LoadExceedsCapacity,
            Refusal::DimensionNeeded { .. } => Self::DimensionNeeded,
            Refusal::TooManyLeases => Self::TooManyLeases,
            Refusal::ResourceDeleted => Self::ResourceDeleted,
            Refusal::Paused { .. } => Self::Paused,
            Refusal::ResourceNotFound
            | Refusal::InvalidResource(_)
            | Refusal::VersionConflict { .. }
            | Refusal::TooManyResources
            | Refusal::WaitTimeout(_)
            | Refusal::Malformed(_)
            | Refusal::IdempotencyConflict
            | Refusal::LeaseNotFound
            | Refusal::LeaseExpired
            | Refusal::LeaseNotHeld(_)
            | Refusal::LeaseEnded(_)
            | Refusal::ResourceExists
            | Refusal::ClaimOutdated { .. }
            | Refusal::NamePast(_)
            | Refusal::KeyNotFound
            | Refusal::KeysExist
            | Refusal::TooManyKeys
            | Refusal::TooManySecrets
            | Refusal::LastAdministrator
            | Refusal::Internal(_) => return None,
        })
    }
}
