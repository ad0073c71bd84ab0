//! Acquires leases. A single request and each item of a batch take the same steps.
//!
//! 1. **Decide.** Each item is granted from a block of this node, or else is routed to its group,
//!    decided, and waits for its grant.
//! 2. **Refresh.** A result that went stale while it waited for the other items is checked again.
//! 3. **Commit.** The disconnect guards are disarmed, and the response is sent without delay.

mod start;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_limiter::{
    Acquire, LeaseState, LeaseView, LimitUsage, Load, Phase, Refusal, Reply, State,
};
use ratequeue_raft::{Group, SubmitError};
use tokio::time::{Instant, timeout};

use super::disconnect::DisconnectGuard;
use super::error::{Cause, ServiceError};
use super::relay::{RemoteLeaseGuard, whole_ms};
use super::router::{Attempt, Handled, RequestKind, Router, decided, local};
use super::wait::LongPoll;
use super::{Decided, RequestContext, Routed, Service, warnings};
use crate::auth::Permit;
use crate::node::peer_calls::Verdict;

/// Longest wait for this node to apply a grant, so that it can report the remaining quota.
const CATCH_UP: Duration = Duration::from_millis(20);
/// The delay that a result may have between its last check and the response. A retried acquire does
/// not return a lease with less time left, and an older result is checked again.
const SEND_DELAY_MAX: Duration = CATCH_UP.saturating_add(Duration::from_millis(5));
/// Number of times that one stale result is refreshed.
pub(super) const REFRESHES_MAX: u8 = 3;

/// One acquire of a request.
#[derive(Debug)]
pub struct AcquireItem {
    pub acquire: Acquire,
    pub context: RequestContext,
    /// A lease that is still waiting at this time is returned as waiting.
    pub hold_until: Instant,
    /// Report the remaining quota with a grant.
    pub with_limits: bool,
    /// Counts the item against its API key's concurrent requests until it is dropped.
    pub _permit: Option<Permit>,
}

/// A held or waiting lease, as of the moment at which the response is built.
#[derive(Debug)]
pub struct Acquired {
    pub lease: LeaseView,
    pub limits: Option<Vec<LimitUsage>>,
    pub warnings: Vec<String>,
}

/// A lease of a local group that has not been sent to its client yet.
struct PendingLease {
    guard: DisconnectGuard,
    view: LeaseView,
    as_of: Instant,
}

/// Brings the time left and the age of a grant from `as_of` to the present, which it returns.
fn age(view: &mut LeaseView, as_of: Instant) -> Instant {
    let now = Instant::now();
    if let Phase::Held(grant) = &mut view.phase {
        grant.age_by(whole_ms(now - as_of));
    }
    now
}

impl PendingLease {
    fn age(&mut self) {
        self.as_of = age(&mut self.view, self.as_of);
    }

    fn is_stale(&self) -> bool {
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
struct PendingItem {
    result: Attempt<PendingLease>,
    remote: Option<RemoteLeaseGuard>,
    refreshes: u8,
}

impl PendingItem {
    fn new(result: Attempt<PendingLease>) -> Self {
        Self { result, remote: None, refreshes: 0 }
    }

    /// The result of an item whose task has panicked.
    fn unknown() -> Self {
        Self::new(Err(SubmitError::UnknownOutcome.into()))
    }
}

impl Service {
    /// Acquires a lease. The caller must send the result without further waiting.
    ///
    /// # Errors
    /// The acquire was rejected, or its group is unavailable.
    pub async fn acquire(&self, item: &AcquireItem) -> Attempt<Acquired> {
        let mut pending = self.decide_one(item).await;
        while self.is_stale(&pending) {
            pending = Box::pin(self.refresh(item, pending)).await;
        }
        self.commit(item, pending)
    }

    /// As [`Service::acquire`] for each item. Returns the results in the same order.
    pub async fn acquire_all(&self, items: Arc<[AcquireItem]>) -> Vec<Attempt<Acquired>> {
        let mut pending = self.decide_all(&items).await;
        while pending.iter().any(|item| self.is_stale(item)) {
            let refresh = |(item, pending)| Box::pin(self.refresh(item, pending));
            pending = join_all(items.iter().zip(pending).map(refresh)).await;
        }
        items.iter().zip(pending).map(|(item, pending)| self.commit(item, pending)).collect()
    }

    /// Routes an item and waits for its grant. `started` has a command that is submitted already.
    async fn decide(&self, item: &AcquireItem, started: Option<DisconnectGuard>) -> PendingItem {
        let result = self.route(item, started).await;
        let remote = match &result {
            Ok(Routed::Relayed(reply)) if !item.context.can_retry => {
                RemoteLeaseGuard::new(&self.node, reply, &item.context)
            }
            Ok(_) | Err(_) => None,
        };
        PendingItem { result, remote, refreshes: 0 }
    }

    async fn route(
        &self,
        item: &AcquireItem,
        started: Option<DisconnectGuard>,
    ) -> Attempt<PendingLease> {
        if started.is_none() {
            if self.node.is_stopping() {
                return Err(Cause::ShuttingDown.into());
            }
            // The retry of a fast grant finds its lease only after the settle.
            for holders in &self.node.joined_member()?.holders {
                if !Box::pin(holders.wait_settled(&item.acquire)).await {
                    return Err(SubmitError::UnknownOutcome.into());
                }
            }
        }
        let router = Router::new(&self.node, &item.context, RequestKind::Acquire)?;
        let started = Mutex::new(started);
        let decide = async |group: Group| {
            let started = started.lock().take_if(|guard| guard.group.name() == group.name());
            let mut guard = started.unwrap_or_else(|| {
                let guard = DisconnectGuard::new(&group, item.context.can_retry);
                let submission = guard.submission(&item.acquire);
                guard.track(submission)
            });
            let result = self.decide_locally(item, &mut guard).await;
            self.hold_result(item, guard, result).await
        };
        router.by_acquire(&item.acquire, decide).await
    }

    async fn decide_locally(
        &self,
        item: &AcquireItem,
        guard: &mut DisconnectGuard,
    ) -> Result<(LeaseView, u64), ServiceError> {
        let applied = guard.decision().await?;
        let index = applied.index;
        let (Reply::Acquired(view), _) = decided(applied)? else {
            return Err(ServiceError::unexpected_reply());
        };
        // A new grant is returned however short its TTL is.
        let is_retry = matches!(&view.phase, Phase::Held(grant) if grant.log_index < index);
        let min_time_left = if is_retry { SEND_DELAY_MAX } else { Duration::ZERO };
        self.poll(item, guard, (view, index), min_time_left).await
    }

    async fn poll(
        &self,
        item: &AcquireItem,
        guard: &mut DisconnectGuard,
        (view, index): (LeaseView, u64),
        min_time_left: Duration,
    ) -> Result<(LeaseView, u64), ServiceError> {
        let (caller, until) = (&item.context.caller, item.hold_until);
        let poll = LongPoll { service: self, caller, until, min_time_left, may_deliver: true };
        let view = poll.run(guard, view, index).await.map_err(ServiceError::after_effect)?;
        unless_ended(view, index)
    }

    /// Keeps a lease guarded until the response is sent, or settles the guard after an error.
    async fn hold_result(
        &self,
        item: &AcquireItem,
        guard: DisconnectGuard,
        result: Result<(LeaseView, u64), ServiceError>,
    ) -> Handled<PendingLease> {
        let (view, index) = match result {
            Ok(decided) => decided,
            Err(error) => {
                // The rejection of a pool concerns none of its resources in particular.
                let Acquire { resource, alternatives, .. } = &item.acquire;
                let is_about_first = alternatives.is_empty() || error.is_not_found();
                let error = if is_about_first { error.about(resource) } else { error };
                return self.finish(guard, &item.context.caller, Err(error));
            }
        };
        let pending = PendingLease { guard, view, as_of: Instant::now() };
        if item.with_limits {
            // A follower applies the grant a moment after the leader.
            let _ = timeout(CATCH_UP, pending.guard.group.wait_applied(index)).await;
        }
        Ok((pending, Some(index)))
    }

    fn is_stale(&self, pending: &PendingItem) -> bool {
        pending.refreshes < REFRESHES_MAX
            && match &pending.result {
                Ok(Routed::Local(decided)) => decided.value.is_stale(),
                Ok(Routed::Relayed(reply)) => {
                    reply.is_late(&self.node) || reply.has_expired_here(SEND_DELAY_MAX)
                }
                Err(_) => false,
            }
    }

    async fn refresh(&self, item: &AcquireItem, pending: PendingItem) -> PendingItem {
        if !self.is_stale(&pending) {
            return pending;
        }
        let PendingItem { result, remote, refreshes } = pending;
        let result = if let Ok(Routed::Local(Decided { mut value, group, index, .. })) = result {
            let settled = value.guard.settle().await.map_err(ServiceError::after_effect);
            value.age();
            let PendingLease { mut guard, view, .. } = value;
            let lease = (view, index.unwrap_or_default());
            let polled = match settled {
                Ok(()) => self.poll(item, &mut guard, lease, Duration::from_millis(1)).await,
                Err(error) => Err(error),
            };
            local(&group, self.hold_result(item, guard, polled).await)
        } else {
            // The other region handles the same request as a retry. The lease exists by now, so a
            // failure must not claim that nothing happened.
            match self.route(item, None).await {
                Ok(Routed::Relayed(reply))
                    if !matches!(reply.verdict, Verdict::Unavailable { .. }) =>
                {
                    Ok(Routed::Relayed(reply))
                }
                Ok(_) | Err(_) => Err(SubmitError::UnknownOutcome.into()),
            }
        };
        PendingItem { result, remote, refreshes: refreshes + 1 }
    }

    fn commit(&self, item: &AcquireItem, pending: PendingItem) -> Attempt<Acquired> {
        self.keep_in_region(self.disarm(item, pending), |_| Some(item.acquire.resource.clone()))
    }

    fn disarm(&self, item: &AcquireItem, pending: PendingItem) -> Attempt<Acquired> {
        let PendingItem { result, remote, refreshes: _ } = pending;
        let Decided { mut value, group, index, .. } = match result? {
            Routed::Local(decided) => decided,
            Routed::Relayed(reply) => {
                remote.into_iter().for_each(RemoteLeaseGuard::commit);
                return Ok(Routed::Relayed(reply));
            }
        };
        value.age();
        let PendingLease { guard, view: lease, .. } = value;
        let (resource, load) = (&lease.resource, &item.acquire.load);

        let with_limits = item.with_limits && matches!(lease.phase, Phase::Held(_));
        let read = |state: &State, now| {
            let usage = with_limits.then(|| state.usage(resource, now)).flatten();
            let warning = warnings::uncounted(state, resource, "load", load);
            (usage.map(|usage| usage.limits), warning.into_iter().collect())
        };
        // Both come from one lock of the state, and only a map can cause a warning.
        let is_read = with_limits || matches!(load, Load::Map(_));
        let (limits, warnings) = if is_read { group.read_now(read) } else { (None, Vec::new()) };
        match self.finish(guard, &item.context.caller, Ok(Acquired { lease, limits, warnings })) {
            Ok(value) => Ok(Routed::Local(Decided { value, group, index, contact: None })),
            Err(error) => Err(error.by(&group)),
        }
    }
}

/// Returns a live lease with the log index to report: that of the grant, or `index` while it waits.
///
/// # Errors
/// The reason why the lease has ended.
fn unless_ended(lease: LeaseView, index: u64) -> Result<(LeaseView, u64), ServiceError> {
    let index = match &lease.phase {
        Phase::Held(grant) => grant.log_index,
        Phase::Waiting(_) => index,
        Phase::Ended(end) => {
            let refusal = match (end.state, &end.refusal) {
                (LeaseState::TimedOut | LeaseState::Rejected, Some(refusal)) => refusal.clone(),
                (state, _) => Refusal::LeaseEnded(state),
            };
            return Err(ServiceError::from(refusal).at(end.ended_index));
        }
    };
    Ok((lease, index))
}
