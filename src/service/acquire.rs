//! Acquire, and waiting for its turn.

use std::time::{Duration, Instant};

use ratequeue_limiter::{Acquire, LeaseState, LeaseView, LimitUsage, Phase, Refusal, Reply};
use ratequeue_raft::{Group, SubmitError, Woken};

use super::disconnect::DisconnectGuard;
use super::error::{Cause, ServiceError};
use super::router::{CallKind, Handled, Router, decided};
use super::{Answered, Incoming, Service};
use crate::auth::Denied;
use crate::node::Node;

/// How long a granted call waits for this node to catch up with the leader, to tell what is left.
const CATCH_UP: Duration = Duration::from_millis(20);

/// An acquire that is repeated does not tell of a lease with less time left than this: it may be
/// over before the caller hears of it.
const LEFT_MIN: Duration = CATCH_UP.saturating_add(Duration::from_millis(5));

/// A lease that is held, or that still waits.
#[derive(Debug)]
pub struct Acquired {
    pub lease: LeaseView,
    /// When the lease was as it says.
    pub at: Instant,
    /// What is left of the limits, for one that is held.
    pub limits: Option<Vec<LimitUsage>>,
}

/// What an acquire has come to, until its caller is told. When it is dropped before, he has hung up.
#[must_use]
pub struct PendingResponse {
    acquired: Acquired,
    unanswered: DisconnectGuard,
}

impl PendingResponse {
    /// Its caller is being told.
    pub fn tell(self) -> Acquired {
        self.unanswered.answered();
        self.acquired
    }
}

impl Service {
    /// Acquires, and waits at most `hold` for its turn.
    ///
    /// # Errors
    /// Why it was not granted and does not wait either.
    pub async fn acquire(
        &self,
        acquire: &Acquire,
        hold: Duration,
        call: &Incoming,
    ) -> Result<Answered<PendingResponse>, ServiceError> {
        if self.node.is_stopping() {
            return Err(Cause::ShuttingDown.into());
        }
        let node = &*self.node;
        let router = Router::new(node, call, CallKind::Acquire)?;
        let decide = async |group: Group| {
            let mut unanswered = DisconnectGuard::new(&group, call.can_return);
            let answer = decide_unanswered(node, &group, acquire, &mut unanswered, hold).await;
            self.untold(unanswered, answer, call)
        };
        router.by_resource(&acquire.resource, decide).await
    }

    /// What an acquire has come to, if its caller still counts.
    ///
    /// # Errors
    /// Those of the acquire, and as [`Service::still_counts`].
    pub(super) fn untold(
        &self,
        unanswered: DisconnectGuard,
        answer: Handled<Acquired>,
        call: &Incoming,
    ) -> Handled<PendingResponse> {
        let unanswered = self.still_counts(unanswered, call)?;
        match answer {
            Ok((acquired, index)) => Ok((PendingResponse { acquired, unanswered }, index)),
            Err(error) => {
                unanswered.failed();
                Err(error)
            }
        }
    }

    /// A call that has come to an answer, if its caller still counts.
    ///
    /// # Errors
    /// When its API key ended while it waited. What it has is given back.
    fn still_counts(
        &self,
        unanswered: DisconnectGuard,
        call: &Incoming,
    ) -> Result<DisconnectGuard, ServiceError> {
        if self.is_valid(&call.caller) {
            return Ok(unanswered);
        }
        unanswered.given_up();
        Err(Cause::from(Denied::Unauthenticated).into())
    }

    /// Settles a call that has come to an answer, before its caller is told.
    ///
    /// # Errors
    /// As [`Service::still_counts`].
    pub(super) fn settle(
        &self,
        unanswered: DisconnectGuard,
        is_ok: bool,
        call: &Incoming,
    ) -> Result<(), ServiceError> {
        let unanswered = self.still_counts(unanswered, call)?;
        if is_ok {
            unanswered.answered()
        } else {
            unanswered.failed()
        }
        Ok(())
    }
}

async fn decide_unanswered(
    node: &Node,
    group: &Group,
    acquire: &Acquire,
    unanswered: &mut DisconnectGuard,
    hold: Duration,
) -> Handled<Acquired> {
    let resource = &acquire.resource;
    let about = |error: SubmitError| ServiceError::from(error).about(resource);
    let applied = unanswered.acquire(acquire.clone()).await.map_err(about)?;
    let index = applied.index;
    let (reply, _) = decided(applied).map_err(|refused| refused.about(resource))?;
    let Reply::Acquired(view) = reply else { return Err(ServiceError::contradiction()) };

    let view = match view.phase {
        Phase::Waiting(_) => {
            let waited = wait(node, group, unanswered, view, index, hold).await;
            // It has a place by now, whatever came after.
            waited.map_err(ServiceError::after_effect)?
        }
        Phase::Held(_) | Phase::Ended(_) => view,
    };
    let view =
        if may_be_over(&view, index) { in_time(unanswered, view, LEFT_MIN).await? } else { view };
    let at = Instant::now();

    // What is left of the limits is read here, where the grant of a leader elsewhere comes a moment
    // later.
    let _ = tokio::time::timeout(CATCH_UP, group.wait_applied(index)).await;
    let (lease, index) = unless_ended(view, index)?;
    let is_held = matches!(lease.phase, Phase::Held(_));
    let usage = is_held.then(|| group.read_now(|state, now| state.usage(resource, now)));
    Ok((Acquired { lease, at, limits: usage.flatten().map(|usage| usage.limits) }, index))
}

/// Waits at most `hold` for a lease to leave the queue; gives the lease as it is then. `waiting` is
/// how it was at a log entry of this index.
///
/// What this node has applied tells when the wait is over, and no more: that the lease is held is
/// what the leader says.
///
/// # Errors
/// When the node stops, or the leader cannot be asked.
pub async fn wait(
    node: &Node,
    group: &Group,
    unanswered: &mut DisconnectGuard,
    waiting: LeaseView,
    index: u64,
    hold: Duration,
) -> Result<LeaseView, ServiceError> {
    if !hold.is_zero() {
        let mut attachment = group.attach(waiting.id, index);
        tokio::select! {
            woken = attachment.ended_waiting() => match woken {
                Woken::NoLongerWaiting => {}
                Woken::ShuttingDown => return Err(Cause::ShuttingDown.into()),
            },
            () = tokio::time::sleep(hold) => {}
            () = node.stopping() => return Err(Cause::ShuttingDown.into()),
        }
    }

    if group.applied_index().is_none_or(|applied| applied < index) {
        return Ok(waiting);
    }
    match group.read_now(|state, now| state.lease(waiting.id, now)) {
        Some(view) if matches!(view.phase, Phase::Waiting(_)) => Ok(view),
        // In a box, or the future of an acquire that does not wait would have room for it.
        Some(_) | None => Box::pin(unanswered.confirm(waiting.id)).await,
    }
}

/// Whether a lease, granted before the log entry with this index, which decided a call for it, may
/// be over before its caller hears of it.
pub(super) fn may_be_over(view: &LeaseView, index: u64) -> bool {
    let Phase::Held(grant) = &view.phase else { return false };
    grant.log_index < index && Duration::from_millis(grant.expires_in_ms) < LEFT_MIN
}

/// A lease as it is told: one that is held has at least this time left. Time runs out while an
/// answer is on its way, and then the slot is another's. So one that is about to end is looked at
/// again when it should have ended.
///
/// # Errors
/// As [`DisconnectGuard::confirm`].
pub(super) async fn in_time(
    unanswered: &mut DisconnectGuard,
    mut view: LeaseView,
    least: Duration,
) -> Result<LeaseView, ServiceError> {
    while let Phase::Held(grant) = &view.phase {
        let left = Duration::from_millis(grant.expires_in_ms);
        if left >= least {
            break;
        }
        tokio::time::sleep(left + Duration::from_millis(1)).await;
        view = Box::pin(unanswered.confirm(view.id)).await?;
    }
    Ok(view)
}

/// A lease that was acquired, and the entry that granted it; that which decided the acquire, of this
/// `index`, while it waits.
///
/// # Errors
/// Why it has ended, if it has.
pub(super) fn unless_ended(lease: LeaseView, index: u64) -> Handled<LeaseView> {
    let index = match &lease.phase {
        Phase::Held(grant) => grant.log_index,
        Phase::Waiting(_) => index,
        Phase::Ended(end) => {
            let refusal = match (end.state, &end.refusal) {
                (LeaseState::TimedOut | LeaseState::Rejected, Some(refusal)) => refusal.clone(),
                (state, _) => Refusal::LeaseEnded(state),
            };
            return Err(ServiceError::refused(&lease.resource, refusal).at(end.ended_index));
        }
    };
    Ok((lease, Some(index)))
}
