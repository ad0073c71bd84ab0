//! Commands: what enters the log. Reads are methods of [`crate::State`] and cannot.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::api_key::{ApiKey, KeyId, SecretDigest};
use crate::model::feedback::Feedback;
use crate::model::lease_id::LeaseId;
use crate::model::level::{LEVEL_CALLERS, LEVEL_FEEDBACK, LEVEL_FIRST, LEVEL_KEYS};
use crate::model::load::Load;
use crate::model::name::{Placement, RequestId, ResourceName};
use crate::model::numbers::{Bounds, Metadata, OutOfBounds, Priority, TtlMs, WaitMs};
use crate::model::patch::ResourcePatch;
use crate::model::spec::ResourceSpec;
use crate::model::stored::{Extensible, stored};

/// One command. Deciding it always gives an [`crate::Outcome`]; it cannot fail otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates or replaces a resource.
    PutResource(PutResource),
    /// Changes a resource.
    PatchResource(PatchResource),
    /// Deletes a resource.
    DeleteResource(DeleteResource),
    /// Asks for a lease.
    Acquire(Acquire),
    /// Ends a held lease, or gives a place in the queue up.
    Release(Release),
    /// Gives a held lease a new deadline.
    Extend(Extend),
    /// Says that somebody still waits for these leases.
    Keepalive(Keepalive),
    /// Lets time pass: expires, times out and grants what is due.
    Tick,
    /// Claims a name for a group, in the catalog.
    Claim(ClaimName),
    /// Takes a claim out of the catalog.
    Unclaim(UnclaimName),
    /// Makes outstanding claims worthless in this group.
    Fence(FenceClaims),
    /// Creates a resource under a claim, or replaces it.
    PutClaimed(PutClaimed),
    /// Raises the feature level of the group. Every member must be able to follow it.
    RaiseLevel(u32),
    /// Asks for a lease, in a call whose end may be told later.
    Call(Call),
    /// Says that another call asks for a lease from now on, and claims it if it is held.
    Reattach(Reattach),
    /// Says that calls have ended without an answer.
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
}

impl Command {
    /// The feature level that the command needs: the members of a group of a lower one could not
    /// read it.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.level_of_form().max(self.resource().map_or(LEVEL_FIRST, ResourceName::level))
    }

    /// Checks the numbers of a command as it was read from a log, where one of an old version may
    /// be out of its bounds. Those of a command that was made by this version are within them,
    /// by their types.
    ///
    /// # Errors
    /// [`OutOfBounds`] names the first that is not, and what is allowed.
    pub fn validate(&self) -> Result<(), OutOfBounds> {
        match self {
            Self::Acquire(acquire) | Self::Call(Call { acquire, .. }) => acquire.validate(),
            Self::Release(Release { used, feedback, .. }) => {
                validate_report(used.as_ref(), feedback)
            }
            Self::Extend(Extend { ttl_ms, used, feedback, .. }) => {
                ttl_ms.map_or(Ok(()), TtlMs::check)?;
                validate_report(used.as_ref(), feedback)
            }
            Self::Pause(pause) => pause.validate(),
            Self::Resume(_)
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
            Self::PutResource(put) | Self::PutClaimed(PutClaimed { put, .. }) => put.spec.level(),
            Self::PatchResource(patch) => patch.patch.level(),
            Self::Release(release) => release.extension_level(),
            Self::Extend(extend) => extend.extension_level(),
            Self::DeleteResource(_)
            | Self::Acquire(_)
            | Self::Keepalive(_)
            | Self::Tick
            | Self::Claim(_)
            | Self::Unclaim(_)
            | Self::Fence(_)
            | Self::RaiseLevel(_) => LEVEL_FIRST,
            Self::Call(_) | Self::Reattach(_) | Self::Detach(_) => LEVEL_CALLERS,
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

    /// The resource that it names.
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
            Self::Release(_)
            | Self::Cancel(_)
            | Self::Recharge(_)
            | Self::Extend(_)
            | Self::Keepalive(_)
            | Self::Tick
            | Self::RaiseLevel(_)
            | Self::Reattach(_)
            | Self::Detach(_)
            | Self::ChangeKey(_) => None,
        }
    }
}

fn validate_report(used: Option<&Load>, feedback: &Feedback) -> Result<(), OutOfBounds> {
    used.map_or(Ok(()), Load::validate).map_err(|bad| OutOfBounds(format!("used: {bad}")))?;
    feedback.validate()
}

/// Which version of a resource a change is meant for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Any, or none.
    #[default]
    Any,
    /// The resource must not exist (`If-None-Match: *`).
    Absent,
    /// The resource must exist (`If-Match: *`).
    Present,
    /// The resource must have this version (`If-Match: "7"`).
    Version(u64),
}

/// Creates or replaces a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutResource {
    /// Repeating it repeats the answer.
    pub request: RequestId,
    /// Which resource.
    pub resource: ResourceName,
    /// What it shall be.
    pub spec: ResourceSpec,
    /// When this is allowed.
    pub condition: Condition,
}

/// Changes a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchResource {
    /// Repeating it repeats the answer.
    pub request: RequestId,
    /// Which resource.
    pub resource: ResourceName,
    /// The change.
    pub patch: ResourcePatch,
    /// When this is allowed.
    pub condition: Condition,
}

/// Deletes a resource: its waiting leases end, its held ones are forgotten.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteResource {
    /// Repeating it repeats the answer.
    pub request: RequestId,
    /// Which resource.
    pub resource: ResourceName,
    /// When this is allowed.
    pub condition: Condition,
}

/// Asks for a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquire {
    /// Repeating it with the same fields means the same lease.
    pub request: RequestId,
    /// Which resource.
    pub resource: ResourceName,
    /// How much.
    pub load: Load,
    /// 0 (first) to 9 (last).
    pub priority: Priority,
    /// How long to wait in the queue, 0 ms (not at all) to 31 days; at most the resource's
    /// `max_wait_ms` counts.
    pub wait_ms: WaitMs,
    /// Time to live once held, 1 ms to 31 days, lowered to the resource's `max_ttl_ms`; `None` is
    /// the resource's default.
    pub ttl_ms: Option<TtlMs>,
    /// Kept and shown with the lease.
    pub metadata: Metadata,
}

impl Acquire {
    fn validate(&self) -> Result<(), OutOfBounds> {
        self.load.validate().map_err(|bad| OutOfBounds(bad.to_string()))?;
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
}
stored!(Release: [lease] used [] { 1: feedback since LEVEL_FEEDBACK });

impl Release {
    /// A release without feedback.
    #[must_use]
    pub fn new(lease: LeaseId, used: Option<Load>) -> Self {
        Self { lease, used, feedback: Feedback::default() }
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
    fn validate(&self) -> Result<(), OutOfBounds> {
        let max = caps::PAUSE_REASON_BYTES_MAX;
        if self.reason.as_ref().is_some_and(|reason| reason.len() > max) {
            return Err(OutOfBounds(format!("reason must be at most {max} bytes")));
        }
        self.for_ms.map_or(Ok(()), |for_ms| Bounds::DURATION_MS.check("for_ms", for_ms))
    }
}

/// Ends the pause of a resource, whatever its cause, and resets the backoff.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resume {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource.
    pub resource: ResourceName,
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

/// The number of no call: one whose end is not told, or does not count.
pub const NO_CALL: u64 = 0;

/// Asks for a lease, in a call whose end may be told later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// What for.
    pub acquire: Acquire,
    /// A number that no other call has, by chance. Not [`NO_CALL`].
    pub call: u64,
}

/// Says that another call asks for a lease from now on. One that waits is kept alive and has its
/// caller back; one that is held is claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reattach {
    /// Which lease.
    pub lease: LeaseId,
    /// The number of the call.
    pub call: u64,
}

/// Says that calls have ended without an answer. It concerns a lease only if no other call has come
/// for it meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detach {
    /// Leases, and the calls for them. At most 1,000.
    pub calls: Vec<(LeaseId, u64)>,
    /// Nobody knows how to come back for them: the leases are released.
    pub for_good: bool,
}

/// Says that somebody still waits for these leases. At most 1,000; those that do not wait are
/// passed over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keepalive {
    /// Which leases.
    pub leases: Vec<LeaseId>,
}

/// Claims a name for a group. A name that is claimed already stays with its group, whoever asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimName {
    /// Which name.
    pub resource: ResourceName,
    /// The group in which the resource is to live.
    pub placement: Placement,
    /// The number of the claim must be higher than this; one for the same group that is not gets a
    /// new number. A name that was given back lately is claimed only if this is the number
    /// that it had: its claimer knows where it was.
    pub after: u64,
}

/// Takes a claim out of the catalog, if it still has this number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnclaimName {
    /// Which name.
    pub resource: ResourceName,
    /// The number of the claim.
    pub number: u64,
    /// The last fencing token of the group that it was claimed for.
    pub fencing_token: u64,
}

/// Makes all claims up to a number worthless in this group, unless the resource exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceClaims {
    /// The resource that must not exist.
    pub resource: ResourceName,
    /// The number of its claim.
    pub number: u64,
}

/// Creates a resource under a claim, or replaces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutClaimed {
    /// What to put.
    pub put: PutResource,
    /// The number of the claim; 0 only replaces.
    pub claim: u64,
    /// A resource that is created has only higher fencing tokens.
    pub fencing_token: u64,
}

/// Changes an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeKey {
    /// Repeating it repeats the answer.
    pub request: RequestId,
    /// The change.
    pub change: KeyChange,
}

/// What is done to an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChange {
    /// Makes it.
    Create {
        /// The key.
        key: Arc<ApiKey>,
        /// Only if there is no other.
        is_first: bool,
    },
    /// Gives it a new secret.
    Rotate {
        /// Which key.
        id: KeyId,
        /// Of its new secret.
        secret: SecretDigest,
        /// When this was asked for, in milliseconds since 1970.
        now_ms: u64,
        /// Until when its present secret counts. When that is over, no earlier one counts any more.
        previous_until_ms: u64,
    },
    /// Ends it.
    Revoke(KeyId),
    /// Revokes the key and leaves a tombstone. Expired keys do not count as other administrators.
    RevokeAt {
        /// The key.
        id: KeyId,
        /// The time of the request, in Unix milliseconds.
        now_ms: u64,
    },
}
