//! The errors of the service. `http::problem` turns them into responses.

use std::sync::Arc;

use ratequeue_api::cluster::NodeView;
use ratequeue_limiter::{BadName, BudgetFault, LeaseId, Quotas, Refusal, ResourceName};
use ratequeue_raft::{BackupError, ChangeError, CheckpointSkipped, Group, NodeId, SubmitError};

use crate::auth::Denied;
use crate::cluster::Refused;
use crate::config::InvalidNode;
use crate::node::overload::Shed;
use crate::node::slow_reads::NotRead;
use crate::node::{NoRegion, NotJoined};

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct ServiceError {
    pub cause: Box<Cause>,
    pub resource: Option<ResourceName>,
    /// The group that rejected the request, if any.
    pub group: Option<Group>,
    /// The log index of the rejection, if any.
    pub index: Option<u64>,
    /// The remaining quota, if an acquire was [limited](Self::is_limited).
    pub quotas: Option<Arc<Quotas>>,
    /// The resource does not exist, but a template has its name.
    pub names_template: bool,
}

/// The cause of a failed request.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The limiter rejected the command.
    #[error("{0}")]
    Refused(Refusal),
    /// An acquire was rejected on arrival, because it could not be granted within its wait.
    #[error("{0}")]
    RejectedEarly(Refusal),
    /// A regional resource names this global budget.
    #[error("the budget {0} does not have regional_copies")]
    BudgetWithoutCopies(ResourceName),
    /// The lease of an acquire has expired. Its client may never have learned this id.
    #[error("the lease of this request has expired")]
    GrantExpired(LeaseId),
    /// The group could not decide. [`SubmitError`] tells whether the command may have taken effect.
    #[error("{0}")]
    Unavailable(SubmitError),
    /// An acquire was not admitted in time. It had no effect.
    #[error("this node is overloaded")]
    Shed(Shed),
    #[error("this node has not joined a cluster")]
    NotJoined,
    #[error("this node is stopping")]
    ShuttingDown,
    /// Other nodes of the region can serve the request, but this one cannot, for this reason.
    #[error("this node is unhealthy: {0}")]
    Unhealthy(String),
    /// The request had no effect.
    #[error("region {0} cannot be reached")]
    RegionUnreachable(String),
    /// The outcome is unknown.
    #[error("a node in region {0} failed before it responded")]
    RegionLost(String),
    /// The request was relayed to a region that does not own the resource. It had no effect.
    #[error("this region does not own the resource")]
    WrongRegion,
    /// The resource changed placement during the request, which had no effect.
    #[error("the resource is being moved")]
    Moving,
    #[error("the resource is placed in {here}, not in {wanted}")]
    LivesElsewhere { here: String, wanted: String },
    #[error("the resource is being created in {here}, not in {wanted}")]
    BeingCreated { here: String, wanted: String },
    /// The known resources of a pool in their order, each with its placement.
    #[error("the resources in any_of must have one placement")]
    PlacementMismatch(Vec<(ResourceName, String)>),
    #[error("there is no placement {wanted:?}: it must be one of {places:?}")]
    NoPlacement { wanted: String, places: Vec<String> },
    #[error("a new definition needs a placement: one of {0:?}")]
    PlacementRequired(Vec<String>),
    #[error(transparent)]
    NoRegion(NoRegion),
    #[error("{0}")]
    BadPlacement(BadName),
    /// The cluster is below the lowest level that serves clients. The request had no effect.
    #[error("the upgrade is not finished")]
    UpgradeUnfinished { missing: Option<NodeId> },
    /// A slow read was rejected or failed.
    #[error("{0}")]
    NotRead(NotRead),
    /// The lease does not exist, and its id predates a restore from a backup.
    #[error("the lease predates a restore from a backup")]
    LeaseBeforeRestore,
    #[error("cannot copy the state now: {0}")]
    BackupError(CheckpointSkipped),
    #[error("too many event streams are open")]
    TooManyStreams,
    /// The reply does not match the command, which is a bug. The outcome is unknown.
    #[error("the reply does not match the command")]
    UnexpectedReply,
    /// A membership change or leadership transfer failed.
    #[error(transparent)]
    Change(Refused),
    #[error("node {node}: {why}")]
    InvalidNode { node: u64, why: InvalidNode },
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The request is intended for another node, or does not apply to this one.
    #[error("{0}")]
    NotForThisNode(String),
}

impl ServiceError {
    /// Names the resource that the error concerns.
    pub fn about(mut self, resource: &ResourceName) -> Self {
        self.resource = Some(resource.clone());
        self
    }

    /// Records the log index of the rejection.
    pub fn at(mut self, index: u64) -> Self {
        self.index = Some(index);
        self
    }

    /// Records the group that rejected the request.
    pub fn by(mut self, group: &Group) -> Self {
        self.group = Some(group.clone());
        self
    }

    pub fn refused(resource: &ResourceName, refusal: Refusal) -> Self {
        Self::from(refusal).about(resource)
    }

    pub fn resource_not_found(resource: &ResourceName) -> Self {
        Self::refused(resource, Refusal::ResourceNotFound)
    }

    pub fn lease_not_found() -> Self {
        Refusal::LeaseNotFound.into()
    }

    /// Logs and reports a reply that does not match its command.
    pub fn unexpected_reply() -> Self {
        tracing::error!("a reply does not match its command");
        Cause::UnexpectedReply.into()
    }

    /// Returns true if the resource does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(
            *self.cause,
            Cause::Refused(Refusal::ResourceNotFound | Refusal::MemberNotFound(_))
        )
    }

    /// Returns true if a limit, a pause or a queue has rejected an acquire.
    pub fn is_limited(&self) -> bool {
        let (Cause::Refused(refusal) | Cause::RejectedEarly(refusal)) = &*self.cause else {
            return false;
        };
        if let Refusal::Budget(budget) = refusal {
            return matches!(
                budget.fault,
                BudgetFault::LimitExceeded(_)
                    | BudgetFault::Paused { .. }
                    | BudgetFault::Earmarked(_)
            );
        }
        matches!(
            refusal,
            Refusal::LimitExceeded(_)
                | Refusal::Paused { .. }
                | Refusal::QueueFull(_)
                | Refusal::LaneQueueFull { .. }
                | Refusal::WaitTimeout(_)
        )
    }

    pub fn is_lease_not_found(&self) -> bool {
        matches!(*self.cause, Cause::Refused(Refusal::LeaseNotFound))
    }

    /// Returns true if a precondition failed or the idempotency key belongs to another request.
    pub fn is_conflict(&self) -> bool {
        matches!(
            *self.cause,
            Cause::Refused(Refusal::VersionConflict { .. } | Refusal::IdempotencyConflict)
        )
    }

    pub fn is_storage_full(&self) -> bool {
        matches!(*self.cause, Cause::Unavailable(SubmitError::StorageFull))
    }

    /// Returns true for a final rejection, as opposed to a failure to decide.
    pub fn is_refusal(&self) -> bool {
        match &*self.cause {
            Cause::Refused(
                Refusal::ClaimOutdated { .. }
                | Refusal::Unreviewed
                | Refusal::NamePast(_)
                | Refusal::Internal(_),
            ) => false,
            Cause::Refused(_) | Cause::Unavailable(SubmitError::Overloaded) => true,
            Cause::RejectedEarly(_)
            | Cause::Shed(_)
            | Cause::BudgetWithoutCopies(_)
            | Cause::GrantExpired(_)
            | Cause::LivesElsewhere { .. }
            | Cause::BeingCreated { .. }
            | Cause::PlacementMismatch(_)
            | Cause::NoPlacement { .. }
            | Cause::PlacementRequired(_)
            | Cause::LeaseBeforeRestore
            | Cause::NoRegion(_)
            | Cause::BadPlacement(_)
            | Cause::Change(_)
            | Cause::InvalidNode { .. }
            | Cause::Denied(
                Denied::Unauthenticated
                | Denied::Expired(_)
                | Denied::RotationOfExpired(_)
                | Denied::Forbidden(_)
                | Denied::SecretAlreadyReturned(_),
            )
            | Cause::NotForThisNode(_) => true,
            Cause::Unavailable(_)
            | Cause::NotJoined
            | Cause::ShuttingDown
            | Cause::Unhealthy(_)
            | Cause::RegionUnreachable(_)
            | Cause::RegionLost(_)
            | Cause::WrongRegion
            | Cause::Moving
            | Cause::NotRead(_)
            | Cause::BackupError(_)
            | Cause::TooManyStreams
            | Cause::UpgradeUnfinished { .. }
            | Cause::Denied(Denied::NotAdmitted(_))
            | Cause::UnexpectedReply => false,
        }
    }

    /// Adjusts an error that follows a successful step, so that it does not claim that nothing
    /// happened.
    #[must_use]
    pub fn after_effect(mut self) -> Self {
        if let Cause::Unavailable(error) = &mut *self.cause {
            *error = SubmitError::UnknownOutcome;
        }
        self
    }

    /// Adjusts the error of an acquire that may wait. `fail_fast`, or a `max_wait_ms` of 0,
    /// rejects it like one that may not.
    #[must_use]
    pub fn despite_wait(mut self) -> Self {
        if let Cause::Refused(refusal @ (Refusal::LimitExceeded(_) | Refusal::Paused { .. })) =
            &*self.cause
        {
            *self.cause = Cause::RejectedEarly(refusal.clone());
        }
        self
    }

    pub fn is_wrong_region(&self) -> bool {
        matches!(*self.cause, Cause::WrongRegion)
    }
}

impl From<Cause> for ServiceError {
    fn from(cause: Cause) -> Self {
        Self {
            cause: Box::new(cause),
            resource: None,
            group: None,
            index: None,
            quotas: None,
            names_template: false,
        }
    }
}

impl From<Refusal> for ServiceError {
    fn from(refusal: Refusal) -> Self {
        Cause::Refused(refusal).into()
    }
}

impl From<SubmitError> for ServiceError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::ShuttingDown => Cause::ShuttingDown.into(),
            SubmitError::NoQuorum
            | SubmitError::NotLeader { .. }
            | SubmitError::UnknownOutcome
            | SubmitError::Overloaded
            | SubmitError::StorageFull
            | SubmitError::FeatureNotEnabled { .. } => Cause::Unavailable(error).into(),
        }
    }
}

impl From<BackupError> for ServiceError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Submit(error) => error.into(),
            BackupError::Checkpoint(skipped) => Cause::BackupError(skipped).into(),
        }
    }
}

impl From<NotJoined> for ServiceError {
    fn from(_: NotJoined) -> Self {
        Cause::NotJoined.into()
    }
}

impl From<NoRegion> for ServiceError {
    fn from(none: NoRegion) -> Self {
        Cause::NoRegion(none).into()
    }
}

impl From<NotRead> for ServiceError {
    fn from(not_read: NotRead) -> Self {
        Cause::NotRead(not_read).into()
    }
}

impl From<Refused> for ServiceError {
    fn from(refused: Refused) -> Self {
        Cause::Change(refused).into()
    }
}

impl From<ChangeError> for ServiceError {
    fn from(error: ChangeError) -> Self {
        Refused::Change(error).into()
    }
}

impl ServiceError {
    /// Reports a node whose addresses are invalid.
    pub fn invalid_node(node: &NodeView, why: InvalidNode) -> Self {
        Cause::InvalidNode { node: node.id, why }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_after_an_effect_becomes_an_unknown_outcome() {
        for error in [
            SubmitError::NoQuorum,
            SubmitError::NotLeader { leader: None },
            SubmitError::Overloaded,
            SubmitError::StorageFull,
            SubmitError::FeatureNotEnabled { behind: None },
            SubmitError::UnknownOutcome,
        ] {
            let told = ServiceError::from(error).after_effect();
            assert!(
                matches!(&*told.cause, Cause::Unavailable(SubmitError::UnknownOutcome)),
                "{told:?}"
            );
        }
        let refused = ServiceError::from(Refusal::LeaseNotFound).after_effect();
        assert!(matches!(&*refused.cause, Cause::Refused(Refusal::LeaseNotFound)));
    }
}
