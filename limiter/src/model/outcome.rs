//! The outcomes of commands, and the views of resources and leases.

use std::sync::Arc;

use serde::de::SeqAccess;
use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::api_key::ApiKey;
use crate::model::budget::Ineligible;
use crate::model::budget_entry::BudgetEntry;
use crate::model::condition::Condition;
use crate::model::daily::DeletedUsage;
use crate::model::definition::Definition;
use crate::model::edit::Loss;
use crate::model::feedback::{PaceCause, PauseCause, PauseView};
use crate::model::lease_id::LeaseId;
use crate::model::level::{
    LEVEL_BUDGETS, LEVEL_EDITS, LEVEL_FAIRNESS, LEVEL_FAST, LEVEL_FEEDBACK, LEVEL_SHARING,
};
use crate::model::load::{Load, Uncounted};
use crate::model::name::{LaneName, LimitName, NamePattern, Placement, PriceKey, ResourceName};
use crate::model::numbers::{Metadata, OutOfBounds};
use crate::model::pricing::Unpriced;
use crate::model::spec::{Cost, InvalidResource, ResourceSpec};
use crate::model::stored::{Anchor, stored, unit_variant};
use crate::model::time::LogTime;

/// The result of a command, identical on every replica. A refusal changes nothing, except for
/// [`Refusal::Internal`] and the first release of an expired lease.
pub type Outcome = Result<Reply, Refusal>;

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// A resource was created or replaced.
    Put {
        /// True if the resource did not exist before.
        created: bool,
        /// The resource after the change.
        resource: Arc<ResourceView>,
    },
    /// A resource was patched, paused or resumed, or its usage was set.
    Patched(Arc<ResourceView>),
    /// A resource was deleted.
    Deleted,
    /// An acquire got its lease: waiting or held.
    Acquired(LeaseView),
    /// A lease was released or cancelled.
    Released(Released),
    /// A held lease has a new deadline.
    Extended(LeaseView),
    /// The command has no result.
    Noted,
    /// A name is reserved.
    Claimed {
        /// The reservation in force, which may be an earlier one.
        claim: ClaimView,
        /// True if this command created it.
        fresh: bool,
    },
    /// Name reservations were invalidated in this group.
    Fenced {
        /// The last fencing token of the group.
        fencing_token: u64,
    },
    /// The current state of a lease after a reattach or a recharge.
    Attended(LeaseView),
    /// The group's feature level after the command.
    Level(u32),
    /// An API key after a change, or before its revocation.
    Key(Arc<ApiKey>),
    /// Rows of usage were deleted.
    UsageDeleted(DeletedUsage),
}

/// A command that was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// No resource has this name.
    #[error("resource not found")]
    ResourceNotFound,
    /// The resource, or the result of the patch, is invalid.
    #[error(transparent)]
    InvalidResource(InvalidResource),
    /// The precondition of the change failed.
    #[error("the resource version does not match the precondition")]
    VersionConflict {
        /// The current version; `None` if the resource does not exist.
        version: Option<u64>,
    },
    /// The group has reached its maximum number of resources.
    #[error("the group has reached its maximum number of resources")]
    TooManyResources,
    /// The request cannot be granted now, and does not wait.
    #[error("a limit is exhausted")]
    LimitExceeded(Blocked),
    /// The request cannot be granted now, and the queue is full.
    #[error("the queue is full")]
    QueueFull(Blocked),
    /// The wait timed out.
    #[error("timed out waiting in the queue")]
    WaitTimeout(Blocked),
    /// The group has reached its maximum number of leases.
    #[error("the group has reached its maximum number of leases")]
    TooManyLeases,
    /// The load can never fit.
    #[error("the load exceeds the capacity of the limit {limit}: {cost} of at most {capacity}")]
    LoadExceedsCapacity {
        /// The limit.
        limit: LimitName,
        /// The cost of the load under that limit.
        cost: u64,
        /// The largest cost that the limit can grant.
        capacity: u64,
    },
    /// A limit counts a dimension, and the load is one number.
    #[error("the limit {limit} counts the dimension {dimension}: send the load as a map")]
    DimensionNeeded {
        /// The limit.
        limit: LimitName,
        /// The dimension it counts.
        dimension: LimitName,
    },
    /// A field is out of its bounds.
    #[error("{0}")]
    Malformed(String),
    /// The request id was used with a different body.
    #[error("the idempotency key was used with a different request")]
    IdempotencyConflict,
    /// The lease does not exist, or has been evicted.
    #[error("lease not found, or no longer retained")]
    LeaseNotFound,
    /// The lease has expired.
    #[error("the lease has expired")]
    LeaseExpired,
    /// The lease is not held.
    #[error("the lease is not held")]
    LeaseNotHeld(LeaseState),
    /// The lease of this request has ended.
    #[error("the lease of this request has ended")]
    LeaseEnded(LeaseState),
    /// The resource was deleted while the lease waited.
    #[error("the resource was deleted")]
    ResourceDeleted,
    /// A resource of this name exists in the group.
    #[error("the resource exists")]
    ResourceExists,
    /// The name reservation was fenced before the resource was created.
    #[error("the name reservation is outdated")]
    ClaimOutdated {
        /// A new reservation needs a number above this one.
        fence: u64,
    },
    /// The name was released recently. The sender must check its earlier groups, which may still
    /// hold the response to a change.
    #[error("the name was released recently")]
    NamePast(PastClaims),
    /// An invariant violation: a bug, identical on every replica. Partial changes are not undone.
    #[error("internal error: {0}")]
    Internal(String),
    /// There is no such API key.
    #[error("no API key has this id")]
    KeyNotFound,
    /// The key was to be the first, but another exists.
    #[error("an API key already exists")]
    KeysExist,
    /// The cluster has reached its maximum number of API keys.
    #[error("the cluster has reached its maximum number of API keys")]
    TooManyKeys,
    /// The key has the maximum number of valid previous secrets.
    #[error("the API key has too many previous secrets that are still valid")]
    TooManySecrets,
    /// Revoking the key would leave no key that can administer the cluster.
    #[error("no other API key can administer the cluster")]
    LastAdministrator,
    /// The resource is paused, and the request does not wait.
    #[error("the resource is paused")]
    Paused {
        /// The rest of the pause, or 60 s if it has no end.
        retry_after_ms: u64,
    },
    /// The request cannot be granted now, and its lane has the most waiters that it may have.
    #[error("the queue of the lane {lane} is full")]
    LaneQueueFull {
        /// The lane.
        lane: LaneName,
        /// The reasons why the request cannot be granted.
        blocked: Blocked,
    },
    /// The request names a new lane, and too many are in use.
    #[error(
        "too many lanes are in use: at most {} per resource and {} per group",
        caps::LANES_PER_RESOURCE_MAX,
        caps::LANES_MAX
    )]
    TooManyLanes,
    /// Another reservation has the same `match`, or overlaps this one and has another placement.
    #[error("the name overlaps {}, whose placement is {}", .0.resource.template_name(), .0.placement)]
    ClaimConflict(ClaimView),
    /// Another template has the same `match`, or the `match` of a template would change.
    #[error("{0}")]
    TemplateConflict(String),
    /// Instances of the template have leases.
    #[error("instances of the template have leases")]
    TemplateInUse,
    /// There are too many templates.
    #[error("there can be at most {} templates", caps::TEMPLATES_MAX)]
    TooManyTemplates,
    /// The group has reached its maximum number of instances.
    #[error("a group can have at most {} instances of templates", caps::INSTANCES_MAX)]
    TooManyInstances,
    /// Too many earlier template changes are still being carried through.
    #[error("too many template changes are in progress")]
    TemplatesBusy,
    /// An instance cannot be patched.
    #[error("the resource is an instance of the template {}", .template.template_name())]
    IsInstance {
        /// The template.
        template: ResourceName,
    },
    /// A resource of a pool does not exist.
    #[error("resource {0} not found")]
    MemberNotFound(ResourceName),
    /// Like [`Refusal::TooManyLanes`], where none of them will be evicted for some time.
    #[error("{}", Self::TooManyLanes)]
    NoLaneSpace {
        /// The estimated time until one is.
        retry_after_ms: u64,
    },
    /// A budget of the resource rejects the request.
    #[error("budget {}: {}", .0.budget, .0.fault.refusal())]
    Budget(Box<BudgetRefusal>),
    /// The resource has prices, and they do not cover the load.
    #[error("load: {0}")]
    Unpriced(Unpriced),
    /// A change would add, remove or reprice a budget outside its scope.
    #[error("the change would add, remove or reprice the budget {0}, which is outside its scope")]
    BudgetForbidden(BudgetEntry),
    /// An edit would discard lasting usage, or the pause of an instance.
    #[error("the change would discard the usage of {}", .0.resource)]
    UsageLoss(Box<Loss>),
    /// The sender must review the change against the present state, and propose it again.
    #[error("other changes have interfered with this one")]
    Unreviewed,
    /// No limit counts any dimension of the load, so nothing would bound such requests.
    #[error(transparent)]
    Uncounted(Box<Uncounted>),
    /// An edit of a template would make a definition that follows it invalid.
    #[error("{why}")]
    FollowerConflict {
        /// The resource or template that would become invalid.
        follower: ResourceName,
        /// The explanation.
        why: String,
    },
    /// A release applies only to a waiting lease.
    #[error("the lease is not waiting")]
    LeaseNotWaiting(LeaseState),
    /// A pause or a resume would end a manual pause that its sender has not seen.
    #[error("the resource has another manual pause")]
    PauseConflict,
}

impl Refusal {
    /// The name of the budget at fault, if any.
    #[must_use]
    pub fn budget(&self) -> Option<&str> {
        if let Self::Budget(refusal) = self { Some(&refusal.budget) } else { None }
    }

    /// Returns true if the request lacks a value that the name of a budget needs.
    pub(crate) fn lacks_tenant(&self) -> bool {
        matches!(self, Self::Budget(it) if matches!(it.fault, BudgetFault::Missing { .. }))
    }
}

/// A rejection by a budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetRefusal {
    /// The name of the budget, or its entry if that expands to no valid name.
    pub budget: String,
    /// The reason.
    pub fault: BudgetFault,
}

/// The reason why a budget rejects a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "most variants are those of Refusal")]
pub enum BudgetFault {
    LimitExceeded(Blocked),
    Paused {
        retry_after_ms: u64,
    },
    TooManyInstances,
    LoadExceedsCapacity {
        limit: LimitName,
        cost: u64,
        capacity: u64,
    },
    DimensionNeeded {
        limit: LimitName,
        dimension: LimitName,
    },
    NotFound,
    Ineligible(Ineligible),
    BadName,
    /// The request lacks `lane` or `metadata.KEY`, and the budget's name has no fallback for it.
    Missing {
        field: String,
    },
    /// No price covers the work. It has the price to add, if one would.
    NoPrice(Option<PriceKey>),
    /// The request fits, but other leases have earmarked what is left of these limits.
    Earmarked(Vec<LimitName>),
}

impl BudgetFault {
    /// The refusal of a resource that has the same response.
    #[must_use]
    pub fn refusal(&self) -> Refusal {
        match self.clone() {
            Self::LimitExceeded(blocked) => Refusal::LimitExceeded(blocked),
            Self::Paused { retry_after_ms } => Refusal::Paused { retry_after_ms },
            Self::TooManyInstances => Refusal::TooManyInstances,
            Self::LoadExceedsCapacity { limit, cost, capacity } => {
                Refusal::LoadExceedsCapacity { limit, cost, capacity }
            }
            Self::DimensionNeeded { limit, dimension } => {
                Refusal::DimensionNeeded { limit, dimension }
            }
            Self::NotFound => Refusal::ResourceNotFound,
            Self::Ineligible(why) => Refusal::InvalidResource(InvalidResource::new(
                "budgets",
                format!("cannot include this resource: {why}"),
            )),
            Self::Missing { field } => Refusal::Malformed(format!(
                "the request has no {field}, so it is unknown whom to charge. Give the request one, \
                 or give the budget's name a fallback, as in {{{field}=default}}"
            )),
            Self::NoPrice(Some(price)) => Refusal::Malformed(format!(
                "no price covers this request: set prices.{price} on the resource, to 0 if it is free"
            )),
            Self::NoPrice(None) => {
                Refusal::Malformed("the cost of this request has no bound".into())
            }
            Self::Earmarked(limits) => Refusal::LimitExceeded(Blocked {
                violated: limits.into_iter().map(Some).collect(),
                retry_after_ms: caps::EARMARK_RETRY_MS,
                ..Blocked::default()
            }),
            Self::BadName => Refusal::Malformed(format!(
                "the lane or metadata value must not be empty, and must give a resource name of at \
                 most {} characters",
                caps::RESOURCE_NAME_LEN_MAX
            )),
        }
    }
}

impl Condition {
    /// Checks the precondition against the version of a definition, if that exists.
    pub(crate) fn check(self, version: Option<u64>) -> Result<(), Refusal> {
        let holds = match self {
            Self::Any => true,
            Self::Absent => version.is_none(),
            Self::Present => version.is_some(),
            Self::Version(wanted) => version == Some(wanted),
        };
        if holds { Ok(()) } else { Err(Refusal::VersionConflict { version }) }
    }
}

impl From<OutOfBounds> for Refusal {
    fn from(bad: OutOfBounds) -> Self {
        Self::Malformed(bad.0)
    }
}

/// The reasons why a request cannot be granted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blocked {
    /// The exhausted limits in name order, or a single `None` if only the queue or a pause blocks.
    pub violated: Vec<Option<LimitName>>,
    /// An estimated retry delay of at least 1 ms. It is stored as 0, and computed when it is read.
    pub retry_after_ms: u64,
    /// The limits whose ceiling for the request's lane is exhausted. `violated` may then be empty.
    pub ceilings: Vec<LimitName>,
    /// The cause of the active pause, if any. A refusal has it from level 5.
    pub pause: Option<PauseCause>,
    /// True if a deferred lease goes first. A refusal has it from level 5.
    pub is_behind_deferred: bool,
    /// True if an exhausted limit has enough space, but other lanes reserve it. A refusal has it from
    /// level 5.
    pub is_reserved: bool,
}
stored!(Blocked: [violated] retry_after_ms [] {
    1: ceilings since LEVEL_SHARING,
    2: pause since LEVEL_FAIRNESS,
    3: is_behind_deferred since LEVEL_FAIRNESS,
    4: is_reserved since LEVEL_FAIRNESS,
});

/// The state of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaseState {
    /// In the queue.
    Waiting,
    /// Granted, and not past its deadline.
    Held,
    /// Released by its holder.
    Released,
    /// Not released before its deadline.
    Expired,
    /// Cancelled while it waited.
    Cancelled,
    /// Not granted within `wait_ms`.
    TimedOut,
    /// Ended while it waited, because its resource was deleted or a limit fell below its load.
    Rejected,
    /// Granted, but never received by its client.
    Lapsed,
}

impl<'de> Anchor<'de> for LeaseState {
    fn finish<A: SeqAccess<'de>>(tag: u64, _: &mut A) -> Result<Self, A::Error> {
        unit_variant(tag)
    }
}

impl LeaseState {
    /// The name used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Held => "held",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Cancelled => "cancelled",
            Self::TimedOut => "timed_out",
            Self::Rejected => "rejected",
            Self::Lapsed => "lapsed",
        }
    }
}

/// A view of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceView {
    /// The name.
    pub name: ResourceName,
    /// The spec.
    pub spec: Arc<ResourceSpec>,
    /// The version, which increases with each change of the definition.
    pub version: u64,
    /// The log index from which this version is in effect.
    pub effective_index: u64,
    /// The active pause, if any.
    pub paused: Option<PauseView>,
    /// The template, if the resource is an instance.
    pub template: Option<ResourceName>,
    /// The `match` of a template, or of the template of an instance.
    pub pattern: Option<NamePattern>,
    /// The origin of the spec, unless the resource is an instance or was stored below level 10.
    pub lineage: Option<Lineage>,
}
stored!(ResourceView: [name, spec] version [effective_index] {
    1: paused since LEVEL_FEEDBACK,
    2: template since LEVEL_SHARING,
    3: pattern since LEVEL_SHARING,
    4: lineage since LEVEL_EDITS,
});

impl ResourceView {
    /// The template that the resource follows as its plan.
    #[must_use]
    pub fn plan(&self) -> Option<&ResourceName> {
        self.lineage.as_ref()?.plan.as_ref()
    }

    /// The names that an edit of this template can affect. Any name can have a plan.
    #[must_use]
    pub fn reach(&self) -> NamePattern {
        self.pattern.clone().unwrap_or(NamePattern::ALL)
    }
}

/// The own fields of a definition, and the templates that supply the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The own fields.
    pub own: Arc<Definition>,
    /// The template that the resource follows as its plan.
    pub plan: Option<ResourceName>,
    /// The template with the longest matching prefix.
    pub above: Option<ResourceName>,
}

/// A filter for lists of resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceFilter {
    /// The start of the names.
    pub prefix: String,
    /// The template whose instances are listed, along with the resources that have it as their plan.
    pub template: Option<ResourceName>,
    /// If true, instances are left out.
    pub no_instances: bool,
}

/// A view of a name reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimView {
    /// The name.
    pub resource: ResourceName,
    /// The group that the name is reserved for.
    pub placement: Placement,
    /// The log index of the reservation.
    pub number: u64,
    /// The log time of the reservation.
    pub at: LogTime,
    /// A resource created under it issues only higher fencing tokens.
    pub fencing_token: u64,
    /// The `match` of a template.
    pub pattern: Option<NamePattern>,
}
stored!(ClaimView: [resource, placement] number [at, fencing_token] {
    1: pattern since LEVEL_SHARING,
});

/// The earlier reservations of a recently released name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastClaims {
    /// The distinct groups, newest first.
    pub placements: Vec<Placement>,
    /// The number of the last reservation.
    pub number: u64,
}

/// A view of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseView {
    /// The id.
    pub id: LeaseId,
    /// The resource.
    pub resource: ResourceName,
    /// The stage, with its details.
    pub phase: Phase,
    /// The requested load.
    pub load: Load,
    /// 0 (first) to 9 (last).
    pub priority: u8,
    /// The client's metadata.
    pub metadata: Metadata,
    /// The lane; `None` for the default one.
    pub lane: Option<LaneName>,
    /// The resources in whose queues a pool's lease waits. Empty for any other lease.
    pub any_of: Vec<ResourceName>,
    /// True if it was granted from a block.
    pub is_fast: bool,
}
stored!(LeaseView: [id, resource, phase] load [priority, metadata] {
    1: lane since LEVEL_SHARING,
    2: any_of since LEVEL_SHARING,
    3: is_fast since LEVEL_FAST,
});

/// The stage of a lease, with its details.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// In the queue.
    Waiting(QueuePosition),
    /// Held.
    Held(Grant),
    /// Ended.
    Ended(End),
}

/// A position in the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuePosition {
    /// The position, starting at 1.
    pub position: u64,
    /// The total load of the waiters ahead.
    pub load_ahead: u64,
    /// The estimated time until the grant, at least 1 ms.
    pub retry_after_ms: u64,
    /// The time at which the wait times out.
    pub waits_until: LogTime,
    /// True for a late grant that waits to be recharged. It already has its slots and its token.
    pub deferred: bool,
}
stored!(QueuePosition: [] position [load_ahead, retry_after_ms, waits_until] { 1: deferred since LEVEL_FEEDBACK });

/// A grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// Higher than that of every earlier grant of the group.
    pub fencing_token: u64,
    /// The nonzero charges, in name order.
    pub charged: Vec<(LimitName, u64)>,
    /// The expiry time.
    pub deadline: LogTime,
    /// The time until the deadline, rounded down so that no holder relies on it too long.
    pub expires_in_ms: u64,
    /// The time spent in the queue.
    pub waited_ms: u64,
    /// The log index at which it was granted.
    pub log_index: u64,
    /// The time since the grant or its last recharge. Always 0 below level 4.
    pub granted_ago_ms: u64,
    /// The age beyond which the lease must be recharged before it is delivered; `None` if never.
    pub late_after_ms: Option<u64>,
    /// False below level 4, where older peers could not decode an age.
    pub has_age: bool,
    /// The spend and the charges to budgets, if any.
    pub bill: Option<Box<BillView>>,
}
stored!(Grant: [] fencing_token [charged, deadline, expires_in_ms, waited_ms, log_index] {
    1: granted_ago_ms since LEVEL_FEEDBACK,
    2: late_after_ms since LEVEL_FEEDBACK,
    3: has_age since LEVEL_FEEDBACK,
    4: bill since LEVEL_BUDGETS,
});

/// The spend of a held lease, and its charges to budgets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillView {
    /// The spend so far; `None` without prices.
    pub spend: Option<u64>,
    /// The nonzero charges of the grant, by budget and limit.
    pub budgets: Vec<(ResourceName, Vec<(LimitName, u64)>)>,
    /// The shadow budgets that would have rejected the grant.
    pub over_budget: Vec<String>,
    /// The reason why the last report could not be priced in full, if any. The spend is then at least the charge.
    pub unpriced: Option<Unpriced>,
}

impl Grant {
    /// Accounts for time that has passed since this view was taken.
    pub fn age_by(&mut self, ms: u64) {
        self.expires_in_ms = self.expires_in_ms.saturating_sub(ms);
        if self.has_age {
            self.granted_ago_ms = self.granted_ago_ms.saturating_add(ms);
        }
    }

    /// Returns true if delivering the grant now could exceed a rate limit as the provider sees it.
    #[must_use]
    pub fn is_late(&self) -> bool {
        self.late_after_ms.is_some_and(|margin_ms| self.granted_ago_ms > margin_ms)
    }
}

/// The end of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The end state, never `Waiting` or `Held`.
    pub state: LeaseState,
    /// The log index at which it ended.
    pub ended_index: u64,
    /// The reason, if the server ended the lease.
    pub refusal: Option<Refusal>,
    /// The fencing token, if the lease had been granted.
    pub fencing_token: Option<u64>,
}

/// The result of a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Released {
    /// The lease.
    pub id: LeaseId,
    /// `Released`, or `Cancelled` when it was still in the queue.
    pub state: LeaseState,
    /// The nonzero refunds, in name order.
    pub refunded: Vec<(LimitName, u64)>,
    /// The nonzero debits, in name order.
    pub debited: Vec<(LimitName, u64)>,
    /// The final spend; `None` without prices.
    pub spend: Option<u64>,
    /// The reason why the report could not be priced in full, if any. The spend is then at least the charge.
    pub unpriced: Option<Unpriced>,
    /// The part of `spend` that is an estimate, from level 10.
    pub estimated_spend: u64,
}
stored!(Released: [id] state [refunded, debited] {
    1: spend since LEVEL_BUDGETS,
    2: unpriced since LEVEL_BUDGETS,
    3: estimated_spend since LEVEL_EDITS,
});

/// The usage of one limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitUsage {
    /// The name.
    pub name: LimitName,
    /// The burst of a token bucket, otherwise the quota, scaled to the pace. For a metered limit it
    /// is the pace.
    pub capacity: u64,
    /// The quota.
    pub quota: u64,
    /// The window, for a rate.
    pub window_ms: Option<u64>,
    /// The part of a load that the limit counts.
    pub cost: Cost,
    /// In use now, rounded up. For a metered limit, the usage of the last window.
    pub used: u64,
    /// The usage of the last window. For a token bucket without meters this is only a lower bound:
    /// see [`crate::BucketChange`].
    pub quota_used: u64,
    /// Reserved by blocks.
    pub reserved: u64,
    /// Neither in use nor reserved now, rounded down.
    pub remaining: u64,
    /// The time until the next unit is free; `None` if that takes a release, or none is in use.
    pub next_in_ms: Option<u64>,
    /// The estimated time until a fixed window resets.
    pub resets_in_ms: Option<u64>,
    /// The units per window that feedback allows, while that is below the quota.
    pub pace: Option<u64>,
    /// The reason for the pace.
    pub pace_cause: Option<PaceCause>,
    /// The quota that the provider last reported.
    pub provider_limit: Option<u64>,
    /// The part of `used` that comes from observations, and that a resume would clear.
    pub debited: u64,
}

impl LimitUsage {
    /// The units per window that the limit admits now: its pace, or else its quota.
    #[must_use]
    pub fn paced_quota(&self) -> u64 {
        self.pace.unwrap_or(self.quota)
    }
}

/// The usage of one lane's ceilings and reserves, each in the order of their limits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LaneLimits {
    /// One for each `max` of its settings.
    pub ceilings: Vec<LimitUsage>,
    /// One for each `reserve`, scaled to the pace.
    pub reserves: Vec<LimitUsage>,
}

/// The first waiter of a resource, and what blocks it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueHead {
    /// The lease.
    pub lease: LeaseId,
    /// The load.
    pub load: Load,
    /// The priority.
    pub priority: u8,
    /// The time spent in the queue.
    pub waited_ms: u64,
    /// True for a late grant that waits to be recharged.
    pub is_deferred: bool,
    /// The limits that block it now, in name order.
    pub violated: Vec<LimitName>,
    /// The lane; `None` for the default one.
    pub lane: Option<LaneName>,
    /// The ceilings of its lane that block it now.
    pub ceilings: Vec<LimitName>,
    /// The nonzero units that it needs of each limit, in name order.
    pub needs: Vec<(LimitName, u64)>,
    /// The time until it fits if nothing else happens; `None` if that takes a release or a resume.
    pub fits_in_ms: Option<u64>,
}

/// The numbers of live leases of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveLeases {
    /// The resource.
    pub resource: ResourceName,
    /// The `match` of the template, if the resource is an instance.
    pub pattern: Option<NamePattern>,
    /// Waiting leases.
    pub waiting: u64,
    /// Their total load.
    pub waiting_load: u64,
    /// Held leases.
    pub held: u64,
}

/// The usage of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// Leases in the queue.
    pub queue_depth: u64,
    /// The queued leases that also wait for an earlier resource of their pool. A sum over resources
    /// subtracts them, to count each request once.
    pub queue_duplicates: u64,
    /// Their total load.
    pub queue_load: u64,
    /// The age of the oldest waiter; 0 for an empty queue.
    pub oldest_wait_ms: u64,
    /// Leases held.
    pub held: u64,
    /// Waiters that are skipped because their client is away. They count towards `max_waiting`,
    /// but not towards `queue_depth`.
    pub skipped: u64,
    /// Late grants that wait to be recharged. They count as held.
    pub deferred: u64,
    /// Blocks of fast grants.
    pub blocks: u64,
    /// The active pause, if any.
    pub paused: Option<PauseView>,
    /// The length of the provider's outage so far, if there is one.
    pub outage_ms: Option<u64>,
    /// Each limit, in name order.
    pub limits: Vec<LimitUsage>,
}
