//! Acquires leases. A single request is a batch of one item.
//!
//! 1. **Decide.** Each item is granted from a block of this node, or else is routed to its group,
//!    decided, and waits for its grant.
//! 2. **Refresh.** A result that went stale while it waited for the other items is checked again.
//! 3. **Commit.** The disconnect guards are disarmed, and the response is sent without delay.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_limiter::{
    Acquire, FastRequest, LeaseState, LeaseView, LimitUsage, Load, Miss, Phase, Refusal, Reply,
    State,
};
use ratequeue_raft::{Group, SubmitError};
use tokio::time::{Instant, timeout};

use super::batch::Submission;
use super::disconnect::{DisconnectGuard, new_call};
use super::error::{Cause, ServiceError};
use super::relay::{RemoteLeaseGuard, whole_ms};
use super::router::{Attempt, Handled, RequestKind, Router, decided, local, placement_of};
use super::wait::LongPoll;
use super::{Decided, RequestContext, Routed, Service, fast, warnings};
use crate::auth::Permit;
use crate::node::holders::Holders;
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

impl PendingLease {
    /// Brings the time left and the age of the grant up to date.
    fn age(&mut self) {
        if let Phase::Held(grant) = &mut self.view.phase {
            grant.age_by(whole_ms(self.as_of.elapsed()));
        }
        self.as_of = Instant::now();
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
    item: Arc<AcquireItem>,
    result: Attempt<PendingLease>,
    remote: Option<RemoteLeaseGuard>,
    refreshes: u8,
}

/// The first step of an item, which needs no waiting.
enum Start {
    /// It was granted from a block.
    Fast(Decided<PendingLease>),
    /// Its command is ready for a local group.
    Prepared(DisconnectGuard, Submission),
    /// It must be routed.
    Unrouted,
}

impl Service {
    /// Acquires a lease for each item, and returns the results in the same order. The caller must
    /// send them without further waiting.
    pub async fn acquire(&self, items: Vec<AcquireItem>) -> Vec<Attempt<Acquired>> {
        let is_batch = items.len() > 1;
        let mut starts: Vec<_> = items.iter().map(|item| self.start(item)).collect();
        if is_batch {
            Submission::start_all(starts.iter_mut().filter_map(|start| match start {
                Start::Prepared(_, submission) => Some(submission),
                Start::Fast(_) | Start::Unrouted => None,
            }));
        }

        let deciding = items.into_iter().zip(starts).map(|(item, start)| {
            let item = Arc::new(item);
            let (fast, guard) = match start {
                Start::Fast(decided) => (Some(decided), None),
                Start::Prepared(guard, submission) => (None, Some(guard.track(submission))),
                Start::Unrouted => (None, None),
            };
            async move {
                if let Some(decided) = fast {
                    let result = Ok(Routed::Local(decided));
                    return PendingItem { item, result, remote: None, refreshes: 0 };
                }
                if guard.is_some() || !is_batch {
                    return self.decide(item, guard).await;
                }
                // Continue after a disconnect: a reply from another region may be in transit, and
                // its lease can be released only by the id that it carries.
                let (service, own) = (self.clone(), Arc::clone(&item));
                let task = tokio::spawn(async move { service.decide(own, None).await });
                task.await.unwrap_or_else(|_panic| {
                    let result = Err(SubmitError::UnknownOutcome.into());
                    PendingItem { item, result, remote: None, refreshes: 0 }
                })
            }
        });
        let mut pending = join_all(deciding).await;

        while pending.iter().any(|item| self.is_stale(item)) {
            pending = join_all(pending.into_iter().map(|item| Box::pin(self.refresh(item)))).await;
        }
        let commit = |pending: PendingItem| {
            let resource = pending.item.acquire.resource.clone();
            self.keep_in_region(self.commit(pending), |_| Some(resource))
        };
        pending.into_iter().map(commit).collect()
    }

    /// Grants an item from a block, or prepares its command, if a local group has its resource.
    fn start(&self, item: &AcquireItem) -> Start {
        let AcquireItem { acquire, context, .. } = item;
        let member = self.node.joined_member().ok().filter(|_| !self.node.is_stopping());
        let Some(member) = member else { return Start::Unrouted };

        let (owner, call) = (context.caller.key_id(), new_call());
        let request = FastRequest { acquire, owner, call, is_keyed: context.can_retry };
        let as_of = Instant::now();
        let grant = |holders: &'_ Holders| {
            holders.group.read_now(|state, now| {
                Some(holders.grant((state, now), state.grants(&acquire.resource)?, request))
            })
        };
        let found = member.holders.iter().find_map(|it| Some((&it.group, grant(it)?)));
        let group = match found {
            Some((group, Ok(view))) => {
                let permit = fast::Permit { lease: view.id, owner };
                let index =
                    if let Phase::Held(it) = &view.phase { Some(it.log_index) } else { None };
                let guard = DisconnectGuard::of_permit(group, permit, call, context.can_retry);
                let lease = PendingLease { guard, view, as_of };
                return Start::Fast(Decided::new(lease, group, index));
            }
            Some((_, Err(Miss::Unsettled))) => None,
            Some((group, Err(_))) if acquire.alternatives.is_empty() => Some(group),
            Some(_) | None => {
                placement_of(member, acquire).ok().flatten().and_then(|at| member.group_of(&at))
            }
        };
        group.map_or(Start::Unrouted, |group| {
            let guard = DisconnectGuard::new(group, context.can_retry);
            let submission = guard.submission(acquire);
            Start::Prepared(guard, submission)
        })
    }

    async fn decide(
        &self,
        item: Arc<AcquireItem>,
        started: Option<DisconnectGuard>,
    ) -> PendingItem {
        let result = self.route(&item, started).await;
        let remote = match &result {
            Ok(Routed::Relayed(reply)) if !item.context.can_retry => {
                RemoteLeaseGuard::new(&self.node, reply, &item.context)
            }
            Ok(_) | Err(_) => None,
        };
        PendingItem { item, result, remote, refreshes: 0 }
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

    async fn refresh(&self, pending: PendingItem) -> PendingItem {
        if !self.is_stale(&pending) {
            return pending;
        }
        let PendingItem { item, result, remote, refreshes } = pending;
        let result = if let Ok(Routed::Local(Decided { mut value, group, index, .. })) = result {
            let settled = value.guard.settle().await.map_err(ServiceError::after_effect);
            value.age();
            let PendingLease { mut guard, view, .. } = value;
            let lease = (view, index.unwrap_or_default());
            let polled = match settled {
                Ok(()) => self.poll(&item, &mut guard, lease, Duration::from_millis(1)).await,
                Err(error) => Err(error),
            };
            local(&group, self.hold_result(&item, guard, polled).await)
        } else {
            // The other region handles the same request as a retry. The lease exists by now, so a
            // failure must not claim that nothing happened.
            match self.route(&item, None).await {
                Ok(Routed::Relayed(reply))
                    if !matches!(reply.verdict, Verdict::Unavailable { .. }) =>
                {
                    Ok(Routed::Relayed(reply))
                }
                Ok(_) | Err(_) => Err(SubmitError::UnknownOutcome.into()),
            }
        };
        PendingItem { item, result, remote, refreshes: refreshes + 1 }
    }

    fn commit(&self, pending: PendingItem) -> Attempt<Acquired> {
        let PendingItem { item, result, remote, refreshes: _ } = pending;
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
        let acquired = (Acquired { lease, limits, warnings }, index);
        local(&group, self.finish(guard, &item.context.caller, Ok(acquired)))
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
