//! The events that applying an entry produces.

use crate::model::block::{BlockEvent, GrantPath};
use crate::model::budget_entry::BudgetEntry;
use crate::model::feedback::{PaceCause, PauseView, WorkOutcome};
use crate::model::lease_id::LeaseId;
use crate::model::load::Load;
use crate::model::name::{LaneName, LimitName, NamePattern, ResourceName};
use crate::model::outcome::{BudgetFault, LeaseState, Refusal};
use crate::model::spec::Cost;

/// An effect of an applied entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The affected resource.
    pub resource: ResourceName,
    /// The resource's counts after the event; `None` if it is deleted, or is a regional copy.
    pub standing: Option<QueueCounts>,
    /// The lane of the request, for its queueing, grant, end or refusal; `None` for the default.
    pub lane: Option<LaneName>,
    /// The `match` of the template, if the resource is an instance.
    pub pattern: Option<NamePattern>,
    /// The details.
    pub kind: EventKind,
    /// Its effect on the token buckets that do not count their last window themselves.
    pub buckets: Box<[BucketChange]>,
}

/// A change in the usage of a token bucket. A bucket forgets what has drained, so an observer sums
/// these to learn the usage of the last window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketChange {
    /// The limit.
    pub limit: LimitName,
    /// Its window.
    pub window_ms: u64,
    /// The part of a load that it counts.
    pub cost: Cost,
    /// The change.
    pub change: UsageChange,
}

/// A change in the units that a limit has admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsageChange {
    /// Units were charged or debited.
    Charged(u64),
    /// Units of an earlier charge were not used, whether or not they had drained.
    Unused {
        /// The units.
        units: u64,
        /// The age of the charge.
        age_ms: u64,
    },
    /// An administrator replaced the usage.
    Set(u64),
}

/// The numbers of waiting and held leases of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueCounts {
    /// Leases in its queue.
    pub queue_depth: u64,
    /// See [`crate::ResourceUsage::queue_duplicates`].
    pub queue_duplicates: u64,
    /// Leases held.
    pub held: u64,
}

/// The kind of an event, with its details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// A lease joined the queue.
    Queued {
        /// The lease.
        lease: LeaseId,
        /// The scalar load.
        load: u64,
        /// The priority.
        priority: u8,
    },
    /// A lease was granted.
    Granted {
        /// The lease.
        lease: LeaseId,
        /// The scalar load.
        load: u64,
        /// The priority.
        priority: u8,
        /// The fencing token.
        fencing_token: u64,
        /// The time spent in the queue, in microseconds.
        waited_us: u64,
        /// The way in which it was granted.
        path: GrantPath,
    },
    /// A lease ended.
    Ended {
        /// The lease.
        lease: LeaseId,
        /// The scalar load.
        load: u64,
        /// The priority.
        priority: u8,
        /// The end state.
        state: LeaseState,
        /// The reason, if the state is [`LeaseState::Rejected`].
        rejection: Option<Rejection>,
        /// The refunds and debits, if any.
        corrections: Option<Box<Corrections>>,
        /// The total usage, if any was reported. Unreported dimensions count as charged.
        used: Option<u64>,
        /// Further details, if there are any.
        details: Option<Box<EndDetails>>,
    },
    /// An acquire was refused and left no lease.
    Refused {
        /// The scalar load.
        load: u64,
        /// The priority.
        priority: u8,
        /// The reason.
        rejection: Rejection,
        /// The budget at fault, if any.
        budget: Option<String>,
    },
    /// The resource's spec was changed.
    LimitsChanged {
        /// The new version.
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
    /// More of a released lease's unused units were refunded to buckets with overdraft, after the
    /// grants that its release made possible.
    Refunded {
        /// The released lease.
        lease: LeaseId,
        /// The units by limit.
        refunded: Vec<(LimitName, u64)>,
    },
    /// Limits were debited to match what the provider has left. From level 5, such a debit can end
    /// without an event.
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
    /// A block of fast grants changed.
    Block(BlockEvent),
    /// A pool's lease left this queue without ending here.
    Withdrawn {
        /// The lease.
        lease: LeaseId,
    },
    /// The pace of a limit changed. A gradual change is reported in steps of a few percent.
    Paced {
        /// The limit.
        limit: LimitName,
        /// The new pace; `None` if it is the quota.
        pace: Option<u64>,
        /// The reason why it is below the quota.
        cause: Option<PaceCause>,
    },
    /// An administrator set the usage of a limit. If the event has a lane, which may be `default`, it
    /// is the usage of that lane's ceiling.
    UsageSet {
        /// The limit.
        limit: LimitName,
        /// The units in use now.
        used: u64,
    },
    /// A budget was charged or corrected, or a request was over one.
    Budget(BudgetEvent),
}

/// An effect on a budget. These events are for statistics and checks, and are not published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BudgetEvent {
    /// The event's resource was charged as a budget, right after the grant of the lease.
    Charged {
        /// The lease of the other resource.
        lease: LeaseId,
        /// The nonzero units by limit.
        charged: Vec<(LimitName, u64)>,
        /// True for a shadow budget that would have rejected the lease, and was debited.
        is_over: bool,
    },
    /// Such a charge was corrected.
    Corrected {
        /// The lease of the other resource.
        lease: LeaseId,
        /// The refunds and debits.
        corrections: Box<Corrections>,
    },
    /// A budget of the event's resource rejected a request, or would have rejected a grant.
    Over {
        /// The budget as it is configured.
        entry: BudgetEntry,
        /// True for a shadow budget.
        is_shadow: bool,
    },
    /// A copy has followed a view, or a global budget has received a region's report.
    Synced {
        /// The units in use afterwards, by calendar limit.
        used: Vec<(LimitName, u64)>,
        /// The requests that the reporting copy has rejected.
        rejected: u64,
    },
}

impl EventKind {
    /// The budget that rejected a request, on its arrival or in the queue.
    #[must_use]
    pub fn rejecting_budget(&self) -> Option<&str> {
        if let Self::Refused { budget, .. } = self {
            return budget.as_deref();
        }
        let Self::Ended { state: LeaseState::Rejected, details, .. } = self else { return None };
        details.as_ref()?.budget.as_deref()
    }
}

impl Event {
    /// Returns true if the event concerns a region's copy of a global budget.
    #[must_use]
    pub fn is_of_copy(&self) -> bool {
        self.standing.is_none() && matches!(self.kind, EventKind::Budget(_))
    }
}

/// The details of an end that most leases lack.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndDetails {
    /// The reported usage of a released or expired lease, or else its load, if that is a map.
    pub dimensions: Option<Load>,
    /// The spend of a released or expired lease with prices.
    pub spend: Option<u64>,
    /// True if the provider throttled the lease, so that budgets and daily usage do not count it.
    pub is_waived: bool,
    /// The budget that rejected the lease.
    pub budget: Option<String>,
}

/// The corrections made at the end of a lease: nonzero units by limit, in name order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Corrections {
    /// The refunds.
    pub refunded: Vec<(LimitName, u64)>,
    /// The debits.
    pub debited: Vec<(LimitName, u64)>,
}

impl Corrections {
    /// `None` when there are none.
    pub(crate) fn boxed(self) -> Option<Box<Self>> {
        let are_any = !self.refunded.is_empty() || !self.debited.is_empty();
        are_any.then(|| Box::new(self))
    }
}

/// The reason why an acquire was refused or a waiter was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// A limit is exhausted, and the request does not wait.
    LimitExceeded,
    /// The queue is full.
    QueueFull,
    /// The load can never fit.
    LoadExceedsCapacity,
    /// A limit counts a dimension, and the load is one number.
    DimensionNeeded,
    /// The group has reached its maximum number of leases.
    TooManyLeases,
    /// The resource was deleted.
    ResourceDeleted,
    /// The resource is paused, and the request does not wait.
    Paused,
    /// A budget does not exist.
    BudgetNotFound,
    /// A budget is not eligible.
    InvalidBudget,
    /// The load or the work has no price, or the request gives a budget no valid name.
    BadRequest,
}

impl Rejection {
    /// Converts a refusal, if it is one of these.
    pub(crate) fn of(refusal: &Refusal) -> Option<Self> {
        Some(match refusal {
            Refusal::LimitExceeded(_) => Self::LimitExceeded,
            Refusal::QueueFull(_)
            | Refusal::LaneQueueFull { .. }
            | Refusal::TooManyLanes
            | Refusal::NoLaneSpace { .. } => Self::QueueFull,
            Refusal::LoadExceedsCapacity { .. } => Self::LoadExceedsCapacity,
            Refusal::DimensionNeeded { .. } | Refusal::Uncounted(_) => Self::DimensionNeeded,
            Refusal::TooManyLeases => Self::TooManyLeases,
            Refusal::ResourceDeleted => Self::ResourceDeleted,
            Refusal::Paused { .. } => Self::Paused,
            Refusal::Unpriced(_) => Self::BadRequest,
            Refusal::Budget(refusal) => match refusal.fault {
                BudgetFault::LimitExceeded(_) => Self::LimitExceeded,
                BudgetFault::Paused { .. } => Self::Paused,
                BudgetFault::TooManyInstances => Self::QueueFull,
                BudgetFault::LoadExceedsCapacity { .. } => Self::LoadExceedsCapacity,
                BudgetFault::DimensionNeeded { .. } => Self::DimensionNeeded,
                BudgetFault::NotFound => Self::BudgetNotFound,
                BudgetFault::Ineligible(_) => Self::InvalidBudget,
                BudgetFault::BadName | BudgetFault::Missing { .. } | BudgetFault::NoPrice(_) => {
                    Self::BadRequest
                }
                // Its client retries at once, so the request is only delayed.
                BudgetFault::Earmarked(_) => return None,
            },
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
            | Refusal::LeaseNotWaiting(_)
            | Refusal::PauseConflict
            | Refusal::LeaseEnded(_)
            | Refusal::ResourceExists
            | Refusal::ClaimOutdated { .. }
            | Refusal::NamePast(_)
            | Refusal::KeyNotFound
            | Refusal::KeysExist
            | Refusal::TooManyKeys
            | Refusal::TooManySecrets
            | Refusal::LastAdministrator
            | Refusal::ClaimConflict(_)
            | Refusal::TemplateConflict(_)
            | Refusal::FollowerConflict { .. }
            | Refusal::TemplateInUse
            | Refusal::TooManyTemplates
            | Refusal::TooManyInstances
            | Refusal::TemplatesBusy
            | Refusal::BudgetForbidden(_)
            | Refusal::UsageLoss(_)
            | Refusal::Unreviewed
            | Refusal::IsInstance { .. }
            | Refusal::MemberNotFound(_)
            | Refusal::Internal(_) => return None,
        })
    }
}
