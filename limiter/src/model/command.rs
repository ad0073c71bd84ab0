//! The commands of the log. Reads are methods of [`crate::State`] and never enter it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::api_key::{ApiKey, KeyId, SecretDigest};
use crate::model::billing::{BillDetails, BillTerms, validate_map};
use crate::model::block::{Adopt, SyncBlocks};
use crate::model::calendar::BeginPeriod;
use crate::model::condition::{BudgetScope, Condition};
use crate::model::copies::{BudgetView, ChargeBudgets, SyncBudgets, validate_views};
use crate::model::daily::{DeleteUsage, RegionRemoval};
use crate::model::edit::Edit;
use crate::model::feedback::{Feedback, ManualPause};
use crate::model::hash::hash_of;
use crate::model::lease_id::LeaseId;
use crate::model::level::{
    LEVEL_BUDGETS, LEVEL_CALLERS, LEVEL_COPIES, LEVEL_COUNTED_WINDOW, LEVEL_DELETE_USAGE,
    LEVEL_EDITS, LEVEL_ENDINGS, LEVEL_FAIRNESS, LEVEL_FAST, LEVEL_FEEDBACK, LEVEL_FIRST,
    LEVEL_KEYS, LEVEL_REMOVALS, LEVEL_RESTORES, LEVEL_SHARING, Level,
};
use crate::model::load::Load;
use crate::model::name::{
    LaneKey, LaneName, LimitName, NamePattern, Placement, RequestId, ResourceName, level_of_escapes,
};
use crate::model::numbers::{Bounds, Metadata, OutOfBounds, Priority, TtlMs, WaitMs};
use crate::model::patch::{Patch, ResourcePatch};
use crate::model::recovery::{LostNode, RegionRestore};
use crate::model::spec::ResourceSpec;
use crate::model::stored::{Extensible, stored};

/// A command. Applying it always yields an [`crate::Outcome`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates or replaces a resource.
    PutResource(PutResource),
    /// Changes a resource.
    PatchResource(PatchResource),
    /// Deletes a resource.
    DeleteResource(DeleteResource),
    /// Requests a lease.
    Acquire(Acquire),
    /// Ends a held lease, or cancels a waiting one.
    Release(Release),
    /// Sets a new deadline for a held lease, or reports on its progress.
    Extend(Extend),
    /// Keeps waiting leases alive.
    Keepalive(Keepalive),
    /// Advances time, which runs the work that is due.
    Tick,
    /// Reserves a name for a group in the catalog.
    Claim(ClaimName),
    /// Releases a name reservation.
    Unclaim(UnclaimName),
    /// Invalidates outstanding name reservations in this group.
    Fence(FenceClaims),
    /// Creates a resource under a name reservation, or replaces it.
    PutClaimed(PutClaimed),
    /// Raises the feature level. Every member must support the new level.
    RaiseLevel(u32),
    /// Requests a lease for a client whose disconnect may be reported later.
    Call(Call),
    /// Attaches a new client request to a lease, and claims it if it is held.
    Reattach(Reattach),
    /// Reports that clients disconnected before their response.
    Detach(Detach),
    /// Creates, rotates or revokes an API key.
    ChangeKey(ChangeKey),
    /// Stops granting leases of a resource.
    Pause(Pause),
    /// Ends the pause of a resource.
    Resume(Resume),
    /// Ends leases that no client is using.
    Cancel(Cancel),
    /// Charges a late grant again.
    Recharge(Recharge),
    /// Reports the current period of a calendar.
    BeginPeriod(BeginPeriod),
    /// Settles permits, and closes and opens blocks.
    SyncBlocks(SyncBlocks),
    /// Turns an unsettled permit into a lease.
    Adopt(Adopt),
    /// Replaces the usage of limits, or of a lane's ceilings.
    SetUsage(SetUsage),
    /// Confirms and opens a region's reports, and updates its copies of global budgets.
    SyncBudgets(SyncBudgets),
    /// Adds a region's report to the global budgets.
    ChargeBudgets(ChargeBudgets),
    /// Deletes rows of usage.
    DeleteUsage(DeleteUsage),
    /// Records that a region leaves the cluster with its rows of usage.
    RecordRemoval(RegionRemoval),
    /// Records that a node leaves the cluster while its region is unreachable.
    RecordLostNode(LostNode),
    /// Records that a region has returned from a backup.
    RecordRestore(Box<RegionRestore>),
    /// Puts, patches or deletes a definition. It replaces the commands above from level 10.
    Edit(Box<Edit>),
    /// Cancels an acquire by its request id, without creating a lease.
    Withdraw(Box<Withdraw>),
    /// Pauses or resumes a resource, unless that would end a manual pause that the sender has not seen.
    IfPause(Box<IfPause>),
}

impl Command {
    /// The lowest feature level at which every member can decode the command.
    #[must_use]
    pub fn level(&self) -> u32 {
        let resource = self.resource().map_or(LEVEL_FIRST, ResourceName::level);
        self.level_of_form().max(resource).max(self.level_of_other_names())
    }

    /// Checks the bounds of the command's numbers. The log of an old release may violate even those
    /// that the types enforce today.
    ///
    /// # Errors
    /// [`OutOfBounds`] for the first invalid field.
    pub fn validate(&self) -> Result<(), OutOfBounds> {
        match self {
            Self::Acquire(acquire) => acquire.validate(),
            Self::Call(call) => call.acquire.validate().and_then(|()| validate_views(&call.views)),
            Self::Withdraw(withdraw) => withdraw.acquire.validate(),
            Self::Release(release) => release.validate(),
            Self::Extend(Extend { ttl_ms, used, feedback, .. }) => {
                ttl_ms.map_or(Ok(()), TtlMs::check)?;
                validate_report(used.as_ref(), feedback)
            }
            Self::Pause(pause) => pause.validate(),
            Self::IfPause(command) => command.validate(),
            Self::SyncBlocks(sync) => sync.validate(),
            Self::SetUsage(set) => set.validate(),
            Self::SyncBudgets(sync) => validate_views(&sync.views),
            Self::ChargeBudgets(report) => report.validate(),
            Self::RecordLostNode(node) => node.validate(),
            Self::RecordRestore(restore) => restore.validate(),
            Self::Resume(_)
            | Self::Edit(_)
            | Self::DeleteUsage(_)
            | Self::RecordRemoval(_)
            | Self::Adopt(_)
            | Self::BeginPeriod(_)
            | Self::Cancel(_)
            | Self::Recharge(_)
            | Self::PutResource(_)
            | Self::PutClaimed(_)
            | Self::PatchResource(_)
            | Self::DeleteResource(_)
            | Self::Keepalive(_)
            | Self::Tick
            | Self::Claim(_)
            | Self::Unclaim(_)
            | Self::Fence(_)
            | Self::RaiseLevel(_)
            | Self::Reattach(_)
            | Self::Detach(_)
            | Self::ChangeKey(_) => Ok(()),
        }
    }

    fn level_of_form(&self) -> u32 {
        match self {
            Self::PutResource(put) => put.spec.level().max(put.extension_level()),
            Self::PutClaimed(claimed @ PutClaimed { put, .. }) => {
                put.spec.level().max(put.extension_level()).max(claimed.extension_level())
            }
            Self::PatchResource(patch) => patch.patch.level().max(patch.extension_level()),
            Self::Release(release) => {
                release.extension_level().max(release.feedback.extension_level())
            }
            Self::Extend(extend) => extend.extension_level().max(extend.feedback.extension_level()),
            Self::DeleteResource(delete) => delete.extension_level(),
            Self::Acquire(acquire) => acquire.extension_level(),
            Self::Call(call) => {
                call.acquire.extension_level().max(call.extension_level()).max(LEVEL_CALLERS)
            }
            Self::Claim(claim) => claim.extension_level(),
            Self::BeginPeriod(_) => LEVEL_SHARING,
            Self::SyncBlocks(_) | Self::Adopt(_) => LEVEL_FAST,
            Self::SetUsage(_) => LEVEL_FAIRNESS,
            Self::SyncBudgets(_) | Self::ChargeBudgets(_) => LEVEL_COPIES,
            Self::DeleteUsage(_) => LEVEL_DELETE_USAGE,
            Self::RecordRemoval(_) => LEVEL_REMOVALS,
            Self::RecordLostNode(_) | Self::RecordRestore(_) => LEVEL_RESTORES,
            Self::Edit(_) | Self::Withdraw(_) | Self::IfPause(_) => LEVEL_EDITS,
            Self::Keepalive(_)
            | Self::Tick
            | Self::Unclaim(_)
            | Self::Fence(_)
            | Self::RaiseLevel(_) => LEVEL_FIRST,
            Self::Reattach(_) | Self::Detach(_) => LEVEL_CALLERS,
            Self::Pause(_)
            | Self::Resume(_)
            | Self::Cancel(_)
            | Self::Recharge(_)
            | Self::ChangeKey(ChangeKey { change: KeyChange::RevokeAt { .. }, .. }) => {
                LEVEL_FEEDBACK
            }
            Self::ChangeKey(_) => LEVEL_KEYS,
        }
    }

    /// The level that the escapes in lanes, patterns and further resources need.
    fn level_of_other_names(&self) -> u32 {
        match self {
            Self::PutResource(put) | Self::PutClaimed(PutClaimed { put, .. }) => {
                let pattern = put.pattern.iter().map(NamePattern::as_str);
                level_of_names(pattern.chain(put.spec.lanes.keys().map(LaneKey::as_str)))
            }
            Self::PatchResource(patch) => match &patch.patch.lanes {
                Patch::Set(lanes) => level_of_names(lanes.keys().map(LaneKey::as_str)),
                Patch::Keep | Patch::Reset => LEVEL_FIRST,
            },
            Self::Acquire(acquire) | Self::Call(Call { acquire, .. }) => acquire.level_of_names(),
            Self::SetUsage(set) => level_of_names(set.lane.iter().map(LaneName::as_str)),
            Self::Claim(claim) => level_of_names(claim.pattern.iter().map(NamePattern::as_str)),
            Self::SyncBlocks(sync) => {
                let opens = level_of_names(sync.opens.iter().map(|open| open.resource.as_str()));
                let settles = sync.settles.iter().map(|settle| &settle.acquire);
                settles
                    .map(|it| it.level_of_names().max(it.extension_level()))
                    .fold(opens, u32::max)
            }
            Self::ChangeKey(ChangeKey { change: KeyChange::Create { key, .. }, .. }) => {
                let patterns = key.scopes.iter().flat_map(|scope| &scope.resources);
                level_of_names(patterns.map(NamePattern::as_str))
            }
            Self::ChangeKey(_)
            | Self::Edit(_)
            | Self::Withdraw(_)
            | Self::IfPause(_)
            | Self::DeleteResource(_)
            | Self::Unclaim(_)
            | Self::Fence(_)
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::Release(_)
            | Self::Adopt(_)
            | Self::BeginPeriod(_)
            | Self::Cancel(_)
            | Self::Recharge(_)
            | Self::Extend(_)
            | Self::Keepalive(_)
            | Self::Tick
            | Self::RaiseLevel(_)
            | Self::Reattach(_)
            | Self::SyncBudgets(_)
            | Self::ChargeBudgets(_)
            | Self::DeleteUsage(_)
            | Self::RecordRemoval(_)
            | Self::RecordLostNode(_)
            | Self::RecordRestore(_)
            | Self::Detach(_) => LEVEL_FIRST,
        }
    }

    /// The resource that the command names, if any.
    fn resource(&self) -> Option<&ResourceName> {
        match self {
            Self::PutResource(put) | Self::PutClaimed(PutClaimed { put, .. }) => {
                Some(&put.resource)
            }
            Self::PatchResource(patch) => Some(&patch.resource),
            Self::DeleteResource(delete) => Some(&delete.resource),
            Self::Acquire(acquire) | Self::Call(Call { acquire, .. }) => Some(&acquire.resource),
            Self::Claim(claim) => Some(&claim.resource),
            Self::Unclaim(unclaim) => Some(&unclaim.resource),
            Self::Fence(fence) => Some(&fence.resource),
            Self::Pause(pause) => Some(&pause.resource),
            Self::Resume(resume) => Some(&resume.resource),
            Self::IfPause(command) => Some(match &command.change {
                PauseChange::Pause(pause) => &pause.resource,
                PauseChange::Resume(resume) => &resume.resource,
            }),
            Self::SetUsage(set) => Some(&set.resource),
            Self::Edit(edit) => Some(&edit.resource),
            Self::Withdraw(withdraw) => Some(&withdraw.acquire.resource),
            Self::Release(_)
            | Self::SyncBlocks(_)
            | Self::Adopt(_)
            | Self::BeginPeriod(_)
            | Self::Cancel(_)
            | Self::Recharge(_)
            | Self::Extend(_)
            | Self::Keepalive(_)
            | Self::Tick
            | Self::RaiseLevel(_)
            | Self::Reattach(_)
            | Self::Detach(_)
            | Self::SyncBudgets(_)
            | Self::ChargeBudgets(_)
            | Self::DeleteUsage(_)
            | Self::RecordRemoval(_)
            | Self::RecordLostNode(_)
            | Self::RecordRestore(_)
            | Self::ChangeKey(_) => None,
        }
    }
}

fn level_of_names<'a>(names: impl Iterator<Item = &'a str>) -> u32 {
    names.map(level_of_escapes).fold(LEVEL_FIRST, u32::max)
}

fn validate_report(used: Option<&Load>, feedback: &Feedback) -> Result<(), OutOfBounds> {
    used.map_or(Ok(()), Load::validate).map_err(|bad| OutOfBounds(format!("used: {bad}")))?;
    feedback.validate()
}

/// Creates or replaces a resource or a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResource {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
    /// The new spec.
    pub spec: ResourceSpec,
    /// The precondition.
    pub condition: Condition,
    /// The `match` of a template. Required exactly if the name is that of a template.
    pub pattern: Option<NamePattern>,
}
stored!(PutResource: [request, resource, spec] condition [] { 1: pattern since LEVEL_SHARING });

impl PutResource {
    /// A put of a resource without a precondition.
    #[must_use]
    pub fn new(request: RequestId, resource: ResourceName, spec: ResourceSpec) -> Self {
        Self { request, resource, spec, condition: Condition::Any, pattern: None }
    }
}

/// Changes a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatchResource {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
    /// The change.
    pub patch: ResourcePatch,
    /// The precondition.
    pub condition: Condition,
    /// The budgets that the change may add or remove.
    pub scope: BudgetScope,
}
stored!(PatchResource: [request, resource, patch] condition [] { 1: scope since LEVEL_BUDGETS });

impl PatchResource {
    /// A patch without a precondition, which may change any budget.
    #[must_use]
    pub fn new(request: RequestId, resource: ResourceName, patch: ResourcePatch) -> Self {
        Self { request, resource, patch, condition: Condition::Any, scope: None }
    }
}

/// Deletes a resource, rejecting its waiters and dropping its held leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteResource {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
    /// The precondition.
    pub condition: Condition,
    /// If true, a template is deleted even while its instances have leases.
    pub force: bool,
    /// The budgets that the change may add or remove.
    pub scope: BudgetScope,
}
stored!(DeleteResource: [request, resource] condition [] {
    1: force since LEVEL_SHARING,
    2: scope since LEVEL_BUDGETS,
});

impl DeleteResource {
    /// An unforced delete without a precondition, which may remove any budget.
    #[must_use]
    pub fn new(request: RequestId, resource: ResourceName) -> Self {
        Self { request, resource, condition: Condition::Any, force: false, scope: None }
    }
}

/// Requests a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquire {
    /// The idempotency key. A retry with the same fields returns the same lease.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
    /// The load.
    pub load: Load,
    /// 0 (first) to 9 (last).
    pub priority: Priority,
    /// The longest wait in the queue, 0 ms to 31 days, capped at the resource's `max_wait_ms`.
    pub wait_ms: WaitMs,
    /// The TTL from the grant, capped at the resource's `max_ttl_ms`; `None` for its default.
    pub ttl_ms: Option<TtlMs>,
    /// Client data that is returned with the lease.
    pub metadata: Metadata,
    /// The lane; `None` for the default one.
    pub lane: Option<LaneName>,
    /// The further resources of a pool, in order of preference.
    pub alternatives: Vec<ResourceName>,
    /// Further terms for its budgets.
    pub terms: Option<Box<BillTerms>>,
    /// True if it does not wait for the end of an outage. Like `terms`, this is not part of the
    /// request's hash.
    pub try_in_outage: bool,
}
stored!(Acquire: [request, resource] load [priority, wait_ms, ttl_ms, metadata] {
    1: lane since LEVEL_SHARING,
    2: alternatives since LEVEL_SHARING,
    3: terms since LEVEL_EDITS,
    4: try_in_outage since LEVEL_EDITS,
});

impl Acquire {
    /// A request for a load of 1 that does not wait. All other fields have their defaults.
    #[must_use]
    pub fn new(request: RequestId, resource: ResourceName) -> Self {
        Self {
            request,
            resource,
            load: Load::Scalar(1),
            priority: Priority::DEFAULT,
            wait_ms: WaitMs::NONE,
            ttl_ms: None,
            metadata: Metadata::default(),
            lane: None,
            alternatives: Vec::new(),
            terms: None,
            try_in_outage: false,
        }
    }

    /// Omits the default lane, so that naming it does not change the request, and returns the hash that
    /// identifies the request.
    pub(crate) fn normalize(&mut self, level: Level) -> u64 {
        let mut terms = self.terms.take();
        if self.lane.take_if(|lane| lane.is_default()).is_some() && level.tells_lanes_apart() {
            terms.get_or_insert_default().names_default_lane = true;
        }
        let try_in_outage = std::mem::take(&mut self.try_in_outage);
        let body = hash_of(self);
        (self.terms, self.try_in_outage) = (terms, try_in_outage);
        body
    }

    /// The resource and its alternatives.
    pub fn members(&self) -> impl Iterator<Item = &ResourceName> {
        std::iter::once(&self.resource).chain(&self.alternatives)
    }

    /// The lowest feature level at which every member accepts the escapes in the request's names.
    #[must_use]
    pub fn level_of_names(&self) -> u32 {
        let lane = self.lane.iter().map(LaneName::as_str);
        level_of_names(self.members().map(ResourceName::as_str).chain(lane))
    }

    pub(crate) fn validate(&self) -> Result<(), OutOfBounds> {
        if !self.alternatives.is_empty() {
            Bounds::POOL.check("the length of any_of", self.alternatives.len() as u64 + 1)?;
            let mut members = self.members().enumerate();
            let twice = members.find(|(nth, name)| self.members().take(*nth).any(|n| n == *name));
            if let Some((_, name)) = twice {
                return Err(OutOfBounds(format!("any_of names {name} twice")));
            }
        }
        self.load.validate().map_err(|bad| OutOfBounds(bad.to_string()))?;
        self.terms.as_deref().map_or(Ok(()), |terms| terms.validate(&self.load))?;
        self.priority.check()?;
        self.wait_ms.check()?;
        self.ttl_ms.map_or(Ok(()), TtlMs::check)?;
        self.metadata.check()
    }
}

/// Ends a held lease, or cancels a waiting one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The lease.
    pub lease: LeaseId,
    /// The actual usage; `None` keeps the charges.
    pub used: Option<Load>,
    /// The provider's response.
    pub feedback: Feedback,
    /// The complete usage in dimensions that do not overlap. It decides only the spend.
    pub billed: Option<Load>,
    /// The units that the provider has counted against its quota. They replace `used` for the limits
    /// and lanes of the resource, but not for budgets, spend or daily usage.
    pub counted: Option<Load>,
    /// The longest window to which `counted` applies. Limits with a longer one follow `used`.
    pub counted_window_ms: Option<u64>,
    /// The holder's knowledge of the usage.
    pub basis: Basis,
    /// Further details of the bill.
    pub details: Option<Box<BillDetails>>,
    /// If true, only a waiting lease ends.
    pub if_waiting: bool,
}
stored!(Release: [lease] used [] {
    1: feedback since LEVEL_FEEDBACK,
    2: billed since LEVEL_BUDGETS,
    3: counted since LEVEL_BUDGETS,
    4: counted_window_ms since LEVEL_COUNTED_WINDOW,
    5: basis since LEVEL_ENDINGS,
    6: details since LEVEL_EDITS,
    7: if_waiting since LEVEL_EDITS,
});

/// The basis of the usage in a release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Basis {
    /// The holder does not say, so its usage counts as measured.
    #[default]
    Unstated,
    /// The provider has reported the usage.
    Measured,
    /// The usage is the holder's estimate.
    Estimated,
    /// The work never started.
    Unused,
    /// The work never started, and the sender made any extends itself.
    UnusedExtended,
}

impl Basis {
    /// Returns true if the holder states that the work never started.
    #[must_use]
    pub fn is_unused(self) -> bool {
        matches!(self, Self::Unused | Self::UnusedExtended)
    }
}

impl Release {
    /// A release without feedback.
    #[must_use]
    pub fn new(lease: LeaseId, used: Option<Load>) -> Self {
        Self {
            lease,
            used,
            feedback: Feedback::default(),
            billed: None,
            counted: None,
            counted_window_ms: None,
            basis: Basis::Unstated,
            details: None,
            if_waiting: false,
        }
    }

    pub(crate) fn details(&self) -> &BillDetails {
        self.details.as_deref().unwrap_or(BillDetails::NONE)
    }

    /// Checks the bounds of the report, and that an unused lease has none.
    ///
    /// # Errors
    /// [`OutOfBounds`] for the first invalid field.
    pub fn validate(&self) -> Result<(), OutOfBounds> {
        let Self { used, feedback, billed, counted, .. } = self;
        if self.basis.is_unused() {
            let reports = [
                ("used", used.is_some()),
                ("billed", billed.is_some()),
                ("counted", counted.is_some()),
                ("spend", self.details().spend.is_some()),
                ("outcome", feedback.outcome.is_some()),
                ("observed", !feedback.observed.is_empty()),
            ];
            if let Some((field, _)) = reports.into_iter().find(|(_, is_set)| *is_set) {
                return Err(OutOfBounds(format!("unused cannot be combined with {field}")));
            }
        }
        let of_counted = counted.as_ref().map_or(Ok(()), Load::validate);
        of_counted.map_err(|bad| OutOfBounds(format!("counted: {bad}")))?;
        validate_map("billed", billed.as_ref())?;
        self.details().validate(billed.as_ref())?;
        validate_report(used.as_ref(), feedback)
    }
}

/// Sets a new deadline for a held lease, or reports on its progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extend {
    /// The lease.
    pub lease: LeaseId,
    /// The new TTL from now, capped at `max_ttl_ms`. `None` keeps the deadline if the command
    /// reports anything, and means the resource's default TTL otherwise.
    pub ttl_ms: Option<TtlMs>,
    /// The usage so far, as a running total.
    pub used: Option<Load>,
    /// The provider's response.
    pub feedback: Feedback,
}
stored!(Extend: [lease] ttl_ms [] { 1: used since LEVEL_FEEDBACK, 2: feedback since LEVEL_FEEDBACK });

impl Extend {
    /// An extend that reports nothing.
    #[must_use]
    pub fn new(lease: LeaseId, ttl_ms: Option<TtlMs>) -> Self {
        Self { lease, ttl_ms, used: None, feedback: Feedback::default() }
    }

    pub(crate) fn keeps_deadline(&self) -> bool {
        let Feedback { outcome, observed, .. } = &self.feedback;
        self.ttl_ms.is_none() && (self.used.is_some() || outcome.is_some() || !observed.is_empty())
    }
}

/// Stops granting leases of a resource. Replaces an earlier manual pause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
    /// The duration, 1 ms to 31 days; `None` lasts until a resume.
    pub for_ms: Option<u64>,
    /// A reason to display, at most 256 bytes.
    pub reason: Option<String>,
}

impl Pause {
    /// A pause without a reason, which lasts until a resume.
    #[must_use]
    pub fn new(request: RequestId, resource: ResourceName) -> Self {
        Self { request, resource, for_ms: None, reason: None }
    }

    fn validate(&self) -> Result<(), OutOfBounds> {
        validate_reason("reason", self.reason.as_deref())?;
        self.for_ms.map_or(Ok(()), |for_ms| Bounds::DURATION_MS.check("for_ms", for_ms))
    }
}

fn validate_reason(field: &str, reason: Option<&str>) -> Result<(), OutOfBounds> {
    let max = caps::PAUSE_REASON_BYTES_MAX;
    if reason.is_some_and(|reason| reason.len() > max) {
        return Err(OutOfBounds(format!("{field} must be at most {max} bytes")));
    }
    Ok(())
}

/// Ends the pause of a resource, whatever its cause, and resets the backoff.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resume {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
}

/// A pause or a resume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PauseChange {
    /// A pause.
    Pause(Pause),
    /// A resume.
    Resume(Resume),
}

/// Pauses or resumes a resource, unless that would end a manual pause that the sender has not seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IfPause {
    /// The manual pause that the sender has seen, if any.
    pub seen: Option<ManualPause>,
    /// The change.
    pub change: PauseChange,
}

impl IfPause {
    fn validate(&self) -> Result<(), OutOfBounds> {
        let reason = self.seen.as_ref().and_then(|seen| seen.reason.as_deref());
        validate_reason("if_pause.reason", reason)?;
        match &self.change {
            PauseChange::Pause(pause) => pause.validate(),
            PauseChange::Resume(_) => Ok(()),
        }
    }
}

/// Replaces the usage of rate limits, or of a lane's ceilings, as if exactly these units had been
/// granted now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUsage {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
    /// The lane whose ceilings are set; `None` sets the limits themselves.
    pub lane: Option<LaneName>,
    /// The units by limit.
    pub used: BTreeMap<LimitName, u64>,
}

impl SetUsage {
    fn validate(&self) -> Result<(), OutOfBounds> {
        let max = caps::LIMITS_PER_RESOURCE_MAX;
        if !(1..=max).contains(&self.used.len()) {
            return Err(OutOfBounds(format!("used must name 1 to {max} limits")));
        }
        Ok(())
    }
}

/// Cancels waiting leases and lapses unclaimed grants. Other leases are left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancel {
    /// At most 1,000 leases.
    pub leases: Vec<LeaseId>,
}

/// Refunds the rate charges of a late grant and charges them again, ahead of the queue. Has no
/// effect on a lease that is not late (see [`crate::Grant::is_late`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recharge {
    /// The lease.
    pub lease: LeaseId,
}

/// The call number of a request whose disconnect is not reported or does not count.
pub const NO_CALL: u64 = 0;

/// Requests a lease for a client whose disconnect may be reported later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The request.
    pub acquire: Acquire,
    /// A random number that identifies this attempt. Never [`NO_CALL`].
    pub call: u64,
    /// Views of the request's global budgets, which are loaded first.
    pub views: Vec<BudgetView>,
}
stored!(Call: [acquire] call [] { 1: views since LEVEL_COPIES });

impl Call {
    /// A request without views.
    #[must_use]
    pub fn new(acquire: Acquire, call: u64) -> Self {
        Self { acquire, call, views: Vec::new() }
    }
}

/// Cancels an acquire whose client does not know the outcome. It is refused with the state in which the
/// lease has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdraw {
    /// The request, as it was first sent.
    pub acquire: Acquire,
    /// Another client may use the request id, now or later. A lease is then returned, as to a retry,
    /// because only its client can report the usage. No marker is left.
    pub is_shared: bool,
}

/// Attaches a new client request to a lease, which keeps a waiter alive and claims a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reattach {
    /// The lease.
    pub lease: LeaseId,
    /// The call number of the new request.
    pub call: u64,
}

/// Reports that clients disconnected before their response. Leases that a later request has
/// attached to are unaffected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detach {
    /// At most 1,000 leases, each with the call number of the disconnected request.
    pub calls: Vec<(LeaseId, u64)>,
    /// True if the clients cannot return, so that the leases end at once.
    pub for_good: bool,
}

/// Keeps waiting leases alive. Leases that are not waiting are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keepalive {
    /// At most 1,000 leases.
    pub leases: Vec<LeaseId>,
}

/// Reserves a name for a group. A name that is already reserved stays with its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimName {
    /// The name.
    pub resource: ResourceName,
    /// The group that will hold the resource.
    pub placement: Placement,
    /// A reservation for the same group with a number up to this one is renumbered. For a recently
    /// released name this must be its last number, which proves that the sender knows where it was.
    pub after: u64,
    /// The `match` of a template. The reservation then covers every name that it matches.
    pub pattern: Option<NamePattern>,
}
stored!(ClaimName: [resource, placement] after [] { 1: pattern since LEVEL_SHARING });

impl ClaimName {
    /// The first reservation of a name that is not a template.
    #[must_use]
    pub fn new(resource: ResourceName, placement: Placement) -> Self {
        Self { resource, placement, after: 0, pattern: None }
    }
}

/// Releases a name reservation if it still has this number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnclaimName {
    /// The name.
    pub resource: ResourceName,
    /// The number of the reservation.
    pub number: u64,
    /// The last fencing token of the group that held the resource.
    pub fencing_token: u64,
}

/// Invalidates all reservations up to a number in this group, unless the resource exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceClaims {
    /// The resource that must not exist.
    pub resource: ResourceName,
    /// The number of its reservation.
    pub number: u64,
}

/// Creates a resource under a name reservation, or replaces it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutClaimed {
    /// The put.
    pub put: PutResource,
    /// The number of the reservation; 0 only replaces.
    pub claim: u64,
    /// A newly created resource issues only fencing tokens above this one.
    pub fencing_token: u64,
    /// The budgets that the change may add or remove.
    pub scope: BudgetScope,
}
stored!(PutClaimed: [put] claim [fencing_token] { 1: scope since LEVEL_BUDGETS });

impl PutClaimed {
    /// A put that may add or remove any budget.
    #[must_use]
    pub fn new(put: PutResource, claim: u64, fencing_token: u64) -> Self {
        Self { put, claim, fencing_token, scope: None }
    }
}

/// Changes an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeKey {
    /// The idempotency key.
    pub request: RequestId,
    /// The change.
    pub change: KeyChange,
}

/// A change to an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChange {
    /// Creates a key.
    Create {
        /// The key.
        key: Arc<ApiKey>,
        /// If true, the key is created only when there is no other.
        is_first: bool,
    },
    /// Replaces the secret.
    Rotate {
        /// The key.
        id: KeyId,
        /// The digest of the new secret.
        secret: SecretDigest,
        /// The time of the request, in Unix milliseconds.
        now_ms: u64,
        /// The expiry of the current secret. If it is not after `now_ms`, all previous secrets end
        /// too.
        previous_until_ms: u64,
    },
    /// Removes a key. Used below level 4.
    Revoke(KeyId),
    /// Revokes the key and leaves a tombstone. Expired keys do not count as other administrators.
    RevokeAt {
        /// The key.
        id: KeyId,
        /// The time of the request, in Unix milliseconds.
        now_ms: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::block::{HolderId, OpenBlock, Settle};
    use crate::model::level::LEVEL_ESCAPES;

    /// The API tests cover the commands that a request can cause below the level.
    #[test]
    fn reservations_and_reports_need_the_level_of_their_names() {
        let resource = |name| ResourceName::new(name).unwrap();
        let acquire = |lane| Acquire {
            lane: Some(LaneName::new(lane).unwrap()),
            ..Acquire::new(RequestId::new("k").unwrap(), resource("r"))
        };
        let report = || SyncBlocks::new(HolderId { node: 1, process: 1 });

        for (name, level) in [("a", LEVEL_FAST), ("a%7C", LEVEL_ESCAPES)] {
            let lease = LeaseId { seq: 1, tag: 1 };
            let settle = Settle { lease, acquire: acquire(name), ttl_ms: 1, call: 1 };
            let units = Vec::new();
            let open =
                OpenBlock { resource: resource(name), sent_us: 0, salt: 0, units, ttl_ms: 1 };
            for command in [
                Command::SyncBlocks(SyncBlocks { settles: vec![settle], ..report() }),
                Command::SyncBlocks(SyncBlocks { opens: vec![open], ..report() }),
                Command::Claim(ClaimName {
                    pattern: Some(NamePattern::new(&format!("{name}*")).unwrap()),
                    ..ClaimName::new(resource("t").of_template(), Placement::new("eu").unwrap())
                }),
            ] {
                assert_eq!(command.level(), level, "{command:?}");
            }
        }
    }
}
