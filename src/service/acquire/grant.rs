//! Step 3 of an acquire: the general path, for every item that is not granted at once.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_limiter::{Acquire, LeaseState, LeaseView, Phase, Refusal, Reply};
use ratequeue_raft::{Group, SubmitError};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::AcquireItem;
use super::pending::{Indexed, PendingItem, PendingLease, SEND_DELAY_MAX};
use crate::service::copies::{missing_copy, why_missing};
use crate::service::disconnect::DisconnectGuard;
use crate::service::error::{Cause, ServiceError};
use crate::service::relay::RemoteLeaseGuard;
use crate::service::router::{Attempt, Handled, RequestKind, Router, decided};
use crate::service::wait::LongPoll;
use crate::service::{Routed, Service};

/// Time for which a follower waits to apply the expiry of a lease, in order to name it.
const EXPIRY_WAIT: Duration = Duration::from_millis(250);

impl Service {
    /// Routes an item and waits for its grant. `started` has a command that is submitted already.
    pub(super) async fn await_grant(
        &self,
        item: &AcquireItem,
        started: Option<DisconnectGuard>,
    ) -> PendingItem {
        let began = std::time::Instant::now();
        let result = self.route(item, started).await;
        let remote = match &result {
            Ok(Routed::Relayed(reply)) if !item.context.can_retry => {
                RemoteLeaseGuard::new(&self.node, reply, &item.context)
            }
            Ok(Routed::Relayed(reply)) if item.acquire.wait_ms.get() > 0 => {
                if let Some(is_waiting) = reply.is_waiting() {
                    self.node.admission_control.record_relayed(&item.acquire.request, is_waiting);
                }
                None
            }
            Ok(_) | Err(_) => None,
        };
        let pending = PendingItem { result, remote, refreshes: 0 };
        if pending.is_undecided() {
            self.record_undecided(&item.acquire.resource, began);
        }
        pending
    }

    /// Runs [`Service::await_grant`] in a task. A relay without an idempotency key continues after a
    /// disconnect: a reply from another region may be in transit, and its lease can be released only by
    /// the id that it carries.
    pub(super) fn spawn_await_grant(
        &self,
        items: &Arc<[AcquireItem]>,
        at: usize,
    ) -> impl Future<Output = Option<Indexed>> + use<> {
        let (service, items) = (self.clone(), Arc::clone(items));
        let (connected, mut disconnected) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            let item = items.get(at)?;
            let _ticket = tokio::select! {
                biased;
                _ = &mut disconnected => return None,
                ticket = service.await_relay_admission(item) => match ticket {
                    Ok(ticket) => ticket,
                    Err(shed) => return Some((at, PendingItem::failed(shed))),
                },
            };
            let pending = tokio::select! {
                biased;
                pending = service.await_grant(item, None) => pending,
                _ = disconnected, if item.context.can_retry => return None,
            };
            Some((at, pending))
        });
        async move {
            let _connected = connected;
            task.await.ok().flatten()
        }
    }

    /// Finds the group or region of an item, and gets its result there.
    pub(super) async fn route(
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
        let (member, started) = (self.node.joined_member()?, Mutex::new(started));
        let handle = async |group: Group| {
            let started = started.lock().take_if(|guard| guard.group.name() == group.name());
            let mut guard = started.unwrap_or_else(|| item.submission(member, &group));
            let result = self.await_lease(item, &mut guard).await;
            self.hold_result(item, guard, result).await
        };
        router.by_acquire(&item.acquire, handle).await
    }

    /// Waits for the decision on a submitted command, and then for its lease to leave the queue.
    async fn await_lease(
        &self,
        item: &AcquireItem,
        guard: &mut DisconnectGuard,
    ) -> Result<(LeaseView, u64), ServiceError> {
        let mut applied = guard.decision().await?;
        // This node may have learned of the budget only after it built the command.
        let (member, group) = (self.node.joined_member()?, guard.group.clone());
        if missing_copy(member, &group, &applied).is_some() {
            group.wait_applied(applied.index).await?;
            *guard = item.submission(member, &group);
            applied = guard.decision().await?;
            if let Some(budget) = missing_copy(member, &group, &applied) {
                group.wait_applied(applied.index).await?;
                why_missing(member, &budget).map_or(Ok(()), Err)?;
            }
        }
        let index = applied.index;
        let (Reply::Acquired(view), _) = decided(applied)? else {
            return Err(ServiceError::unexpected_reply());
        };
        // A new grant is returned however short its TTL is.
        let is_retry = matches!(&view.phase, Phase::Held(grant) if grant.log_index < index);
        let min_time_left = if is_retry { SEND_DELAY_MAX } else { Duration::ZERO };
        self.poll(item, guard, (view, index), min_time_left).await
    }

    pub(super) async fn poll(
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
    pub(super) async fn hold_result(
        &self,
        item: &AcquireItem,
        guard: DisconnectGuard,
        result: Result<(LeaseView, u64), ServiceError>,
    ) -> Handled<PendingLease> {
        let (view, index) = match result {
            Ok(decided) => decided,
            Err(error) => {
                let error = name_expired(error, &guard.group, &item.acquire).await;
                // The rejection of a pool concerns none of its resources in particular.
                let Acquire { resource, alternatives, wait_ms, .. } = &item.acquire;
                let is_about_first = alternatives.is_empty() || error.is_not_found();
                let error = if is_about_first { error.about(resource) } else { error };
                let error = if wait_ms.get() > 0 { error.despite_wait() } else { error };
                return self.finish(guard, &item.context.caller, Err(error));
            }
        };
        Ok((PendingLease { guard, view, as_of: Instant::now() }, Some(index)))
    }
}

/// Adds the id to the error for an expired lease, so that a client that never received the grant can
/// release it as unused.
async fn name_expired(mut error: ServiceError, group: &Group, acquire: &Acquire) -> ServiceError {
    if matches!(*error.cause, Cause::Refused(Refusal::LeaseEnded(LeaseState::Expired)))
        && let Some(index) = error.index
    {
        let _ = timeout(EXPIRY_WAIT, group.wait_applied(index)).await;
        if let Some(lease) = group.read(|state| state.ended_lease_for(&acquire.request, index)) {
            *error.cause = Cause::GrantExpired(lease);
        }
    }
    error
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
