//! Cleans up a lease whose client disconnects before it receives the response.
//!
//! A handler is dropped when its connection closes, or when the node that relayed the request loses
//! its own client. The lease may then be waiting, just granted, or still undecided. Without an
//! idempotency key the client cannot ask for it again, so it is ended. With a key it is detached
//! and keeps its position for a while (`limiter/src/lease/client.rs`). Either happens only if this
//! request is still the latest one for the lease, because a retry at another node may have
//! delivered it.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ratequeue_limiter::{
    Acquire, Call, Command, Detach, LeaseId, LeaseView, NO_CALL, Phase, Reattach, Recharge, Reply,
};
use ratequeue_raft::{Applied, Group, LeaseRead};

use super::batch::{Decision, Submission};
use super::error::ServiceError;
use super::fast::Permit;
use super::router::decided;
use crate::node::Member;

/// The time for which the disconnect of a fast grant waits for its settle. After that the lease
/// runs to its deadline.
const SETTLE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Tracks one request for a lease. Dropping it before [`DisconnectGuard::commit`] counts as a client
/// disconnect.
pub struct DisconnectGuard {
    pub group: Group,
    /// A random number that identifies this request in the log.
    call: u64,
    can_retry: bool,
    stage: Stage,
}

enum Stage {
    /// The acquire is in flight and may create a lease.
    Deciding(BoxFuture<'static, Decision>),
    Lease(LeaseId),
    /// A fast grant, which may not be a lease yet.
    Permit(Permit),
    /// There is nothing to clean up.
    Idle,
}

impl DisconnectGuard {
    /// Creates a guard. `can_retry` means that the client can ask for the same lease again.
    pub fn new(group: &Group, can_retry: bool) -> Self {
        Self { group: group.clone(), call: new_call(), can_retry, stage: Stage::Idle }
    }

    /// Creates the guard of a fast grant that the request `call` has received.
    pub fn of_permit(group: &Group, permit: Permit, call: u64, can_retry: bool) -> Self {
        Self { group: group.clone(), call, can_retry, stage: Stage::Permit(permit) }
    }

    /// Turns a fast grant into a lease, so that it can be read and changed.
    ///
    /// # Errors
    /// The group is unavailable.
    pub async fn settle(&mut self) -> Result<(), ServiceError> {
        if let Stage::Permit(permit) = self.stage {
            permit.make_lease(&self.group).await?;
            self.stage = Stage::Lease(permit.lease);
        }
        Ok(())
    }

    /// Creates a guard for a read that does not wait, which leaves the attached request in place.
    pub fn passive(group: &Group) -> Self {
        Self { group: group.clone(), call: NO_CALL, can_retry: true, stage: Stage::Idle }
    }

    /// Builds the command for an acquire by this request, with the views that its budgets need.
    pub fn command(&self, member: &Member, acquire: &Acquire) -> Command {
        let views = member.views_for(&self.group, acquire);
        Command::Call(Call { acquire: acquire.clone(), call: self.call, views })
    }

    /// Takes responsibility for the lease that a decision has created, if any.
    pub fn watch(&mut self, decision: &Decision) {
        self.stage = lease_of(decision).map_or(Stage::Idle, Stage::Lease);
    }

    /// As [`DisconnectGuard::track`], for a submission that is decided already.
    pub fn with_decision(mut self, decision: Decision) -> Self {
        self.stage = Stage::Deciding(std::future::ready(decision).boxed());
        self
    }

    /// Takes responsibility for the lease that the submission may create.
    pub fn track(mut self, submission: Submission) -> Self {
        self.stage = Stage::Deciding(submission.decide().boxed());
        self
    }

    /// Waits for the decision on the tracked submission. The future stays in the guard, so that
    /// `drop` can finish it.
    pub async fn decision(&mut self) -> Decision {
        let decision = poll_fn(|context| match &mut self.stage {
            Stage::Deciding(deciding) => deciding.poll_unpin(context),
            Stage::Lease(_) | Stage::Permit(_) | Stage::Idle => Poll::Pending,
        });
        let decision = decision.await;
        self.watch(&decision);
        decision
    }

    /// Attaches this request to a lease, which keeps a waiter alive and claims a grant. Returns the
    /// updated lease and the log index.
    ///
    /// # Errors
    /// The group is unavailable, or the lease does not exist.
    pub async fn reattach(&mut self, view: LeaseView) -> Result<(LeaseView, u64), ServiceError> {
        let lease = view.id;
        self.stage = Stage::Lease(lease);
        self.update(Command::Reattach(Reattach { lease, call: self.call })).await
    }

    /// Moves the rate charges of a late grant to the present. If they do not fit, the lease waits
    /// again, ahead of the whole queue.
    ///
    /// # Errors
    /// As [`DisconnectGuard::reattach`].
    pub async fn recharge(&mut self, lease: LeaseId) -> Result<(LeaseView, u64), ServiceError> {
        self.update(Command::Recharge(Recharge { lease })).await
    }

    /// Withdraws this request's claim to a grant that it will not deliver, so that the grant lapses.
    pub async fn withhold(&mut self, lease: LeaseId) {
        if self.call != NO_CALL {
            let detach = Detach { calls: vec![(lease, self.call)], for_good: false };
            // After a failure the lease expires instead, and counts as estimated.
            let _ = self.group.submit(Command::Detach(detach)).await;
        }
    }

    async fn update(&mut self, command: Command) -> Result<(LeaseView, u64), ServiceError> {
        let applied = self.group.submit(command).await?;
        let index = applied.index;
        let (Reply::Attended(view), _) = decided(applied)? else {
            return Err(ServiceError::unexpected_reply());
        };
        Ok((view, index))
    }

    /// Returns true if a held lease must be claimed before it is reported as held. That includes a
    /// lease claimed by an earlier request, so that its late disconnect no longer counts.
    pub fn must_claim(&self, read: &LeaseRead) -> bool {
        let is_held = read.view.as_ref().is_some_and(|view| matches!(view.phase, Phase::Held(_)));
        is_held && !(read.claimed && [self.call, NO_CALL].contains(&read.call))
    }

    /// Reads the lease from the leader, and claims it if it is held.
    ///
    /// # Errors
    /// The group is unavailable, or the lease was evicted.
    pub async fn confirm(&mut self, lease: LeaseId) -> Result<LeaseView, ServiceError> {
        let read = self.group.read_lease(lease).await?;
        let must_claim = self.must_claim(&read);
        let view = read.view.ok_or_else(ServiceError::lease_not_found)?;
        Ok(if must_claim { self.reattach(view).await?.0 } else { view })
    }

    /// Disarms the guard because the response is being sent.
    pub fn commit(mut self) {
        self.stage = Stage::Idle;
    }

    /// Ends the lease, because no client will come back for it.
    pub fn abandon(mut self) {
        self.can_retry = false;
    }

    /// Detaches the lease after an error. The error response carries the key for a retry.
    pub fn detach(mut self) {
        self.can_retry = true;
    }
}

impl Drop for DisconnectGuard {
    fn drop(&mut self) {
        let stage = std::mem::replace(&mut self.stage, Stage::Idle);
        if matches!(stage, Stage::Idle) || self.call == NO_CALL {
            return;
        }

        // Without a runtime the process is exiting.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (group, call, for_good) = (self.group.clone(), self.call, !self.can_retry);
        runtime.spawn(async move {
            let lease = match stage {
                Stage::Lease(lease) => Some(lease),
                Stage::Deciding(deciding) => lease_of(&deciding.await),
                Stage::Permit(permit) => {
                    permit.wait_settled(&group, SETTLE_WAIT_MAX).await.then_some(permit.lease)
                }
                Stage::Idle => None,
            };
            let Some(lease) = lease else { return };
            let detach = Detach { calls: vec![(lease, call)], for_good };
            if let Err(error) = group.submit(Command::Detach(detach)).await {
                tracing::debug!(group = group.name(), %lease, %error, "failed to record a disconnect");
            }
        });
    }
}

/// Generates the number that identifies a request in the log.
pub fn new_call() -> u64 {
    rand::random::<u64>().max(NO_CALL + 1)
}

fn lease_of(decision: &Decision) -> Option<LeaseId> {
    let Ok(Applied { outcome: Ok(Reply::Acquired(view)), .. }) = decision else { return None };
    Some(view.id)
}
