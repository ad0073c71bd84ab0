//! The result of an acquire between its decision and its response.

use std::time::Duration;

use ratequeue_limiter::{LeaseView, Phase};
use ratequeue_raft::{Group, SubmitError};
use tokio::time::{Instant, timeout_at};

use crate::node::peer_calls::Verdict;
use crate::service::disconnect::DisconnectGuard;
use crate::service::error::ServiceError;
use crate::service::relay::{RemoteLeaseGuard, whole_ms};
use crate::service::router::Attempt;
use crate::service::{Decided, Routed};

/// Longest wait for this node to apply a decision, so that it can report the remaining quota.
const CATCH_UP: Duration = Duration::from_millis(20);
/// The delay that a result may have between its last check and the response. A retried acquire does
/// not return a lease with less time left, and an older result is checked again.
pub const SEND_DELAY_MAX: Duration = CATCH_UP.saturating_add(Duration::from_millis(5));

/// A lease of a local group that has not been sent to its client yet.
pub struct PendingLease {
    pub guard: DisconnectGuard,
    pub view: LeaseView,
    pub as_of: Instant,
}

/// Brings the time left and the age of a grant from `as_of` to the present, which it returns.
pub fn age(view: &mut LeaseView, as_of: Instant) -> Instant {
    let now = Instant::now();
    if let Phase::Held(grant) = &mut view.phase {
        grant.age_by(whole_ms(now - as_of));
    }
    now
}

impl PendingLease {
    pub fn age(&mut self) {
        self.as_of = age(&mut self.view, self.as_of);
    }

    pub fn is_stale(&self) -> bool {
        let delay = self.as_of.elapsed();
        let Phase::Held(grant) = &self.view.phase else { return false };
        delay >= SEND_DELAY_MAX && {
            let mut grant = grant.clone();
            grant.age_by(whole_ms(delay));
            grant.expires_in_ms == 0 || grant.is_late()
        }
    }
}

/// An item's result until the response is sent. Dropping it counts as a client disconnect.
pub struct PendingItem {
    pub result: Attempt<PendingLease>,
    pub remote: Option<RemoteLeaseGuard>,
    pub refreshes: u8,
}

/// A result with the position of its item in the request.
pub type Indexed = (usize, PendingItem);

impl PendingItem {
    fn new(result: Attempt<PendingLease>) -> Self {
        Self { result, remote: None, refreshes: 0 }
    }

    /// The result of a grant that can be sent as it is.
    pub fn granted(guard: DisconnectGuard, view: LeaseView, as_of: Instant) -> Self {
        let index = if let Phase::Held(grant) = &view.phase { Some(grant.log_index) } else { None };
        let (group, value) = (guard.group.clone(), PendingLease { guard, view, as_of });
        Self::new(Ok(Routed::Local(Decided { value, group, index, contact: None })))
    }

    /// The result of an item whose outcome is unknown.
    pub fn unknown() -> Self {
        Self::failed(SubmitError::UnknownOutcome.into())
    }

    pub fn failed(error: ServiceError) -> Self {
        Self::new(Err(error))
    }

    pub fn is_rejected(&self) -> bool {
        match &self.result {
            Ok(Routed::Local(_)) => false,
            Ok(Routed::Relayed(reply)) => {
                matches!(reply.verdict, Verdict::Refused | Verdict::NotFound)
            }
            Err(error) => error.is_refusal(),
        }
    }

    /// Returns true if the item has failed without a decision.
    pub fn is_undecided(&self) -> bool {
        match &self.result {
            Ok(Routed::Local(_)) => false,
            Ok(Routed::Relayed(reply)) => reply.is_waiting().is_none(),
            Err(error) => !error.is_refusal(),
        }
    }

    /// The group and the log index of a decision whose response reads the replica.
    fn decided_at(&self) -> Option<(&Group, u64)> {
        match &self.result {
            Ok(Routed::Local(decided)) => Some((&decided.group, decided.index?)),
            Err(error) if error.is_limited() => error.group.as_ref().zip(error.index),
            Ok(Routed::Relayed(_)) | Err(_) => None,
        }
    }
}

/// Waits for this node to apply the decisions, which a follower does a moment after the leader.
pub fn catch_up(results: &[Indexed]) -> impl Future<Output = ()> + Send + use<> {
    // The last item usually has the highest index, so that the others need no check.
    let (mut checked, mut behind) = (None::<(&str, u64)>, Vec::new());
    for (group, index) in results.iter().rev().filter_map(|(_, pending)| pending.decided_at()) {
        if checked.is_none_or(|(name, highest)| index > highest || name != group.name()) {
            checked = Some((group.name(), index));
            behind.extend((group.applied_index() < Some(index)).then(|| (group.clone(), index)));
        }
    }
    async move {
        let mut deadline = None;
        for (group, index) in behind {
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + CATCH_UP);
            let _ = Box::pin(timeout_at(deadline, group.wait_applied(index))).await;
        }
    }
}
