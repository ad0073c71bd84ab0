//! Waits for a grant, and makes sure that it is still good when the client receives it.

use std::time::Duration;

use ratequeue_limiter::{LeaseView, Phase};
use ratequeue_raft::{SubmitError, Woken};
use tokio::time::{Instant, sleep, sleep_until};

use super::Service;
use super::disconnect::DisconnectGuard;
use super::error::{Cause, ServiceError};
use crate::auth::{Caller, Denied};

/// Delay before asking the leader again while this node has not yet applied a deferral.
const RECHECK_DELAY: Duration = Duration::from_millis(5);

/// The rules by which one request waits for a lease.
pub struct LongPoll<'a> {
    pub service: &'a Service,
    pub caller: &'a Caller,
    /// A lease that is still waiting at this time is returned as waiting.
    pub until: Instant,
    /// A held lease with less time left is read again after its deadline, because it could expire
    /// while the response is in transit, and its slot would then belong to another client.
    pub min_time_left: Duration,
    /// The response may be the first that reports the grant, so a late grant is charged again.
    pub may_deliver: bool,
}

impl LongPoll<'_> {
    /// Returns the lease in a state that can be sent now. `view` is the lease as of the log entry
    /// `index`.
    ///
    /// # Errors
    /// The node is stopping, the API key is no longer valid, or the group is unavailable.
    pub async fn run(
        &self,
        guard: &mut DisconnectGuard,
        mut view: LeaseView,
        mut index: u64,
    ) -> Result<LeaseView, ServiceError> {
        // The slow paths are boxed to keep the future of an immediate grant small.
        loop {
            match &view.phase {
                Phase::Waiting(_) => {
                    view = Box::pin(self.wait(guard, view, index)).await?;
                    if matches!(view.phase, Phase::Waiting(_)) {
                        if Instant::now() >= self.until {
                            return Ok(view);
                        }
                        sleep(RECHECK_DELAY).await;
                    }
                }
                Phase::Held(grant)
                    if Duration::from_millis(grant.expires_in_ms) < self.min_time_left =>
                {
                    let expired = Instant::now() + Duration::from_millis(grant.expires_in_ms + 1);
                    Box::pin(guard.withhold(view.id)).await;
                    sleep_until(expired).await;
                    view = Box::pin(guard.confirm(view.id)).await?;
                }
                // The limiter recharges a lease at most twice, so this cannot repeat forever.
                Phase::Held(grant) if self.may_deliver && grant.is_late() => {
                    (view, index) = Box::pin(guard.recharge(view.id)).await?;
                }
                Phase::Held(_) | Phase::Ended(_) => return Ok(view),
            }
        }
    }

    /// Waits until the lease leaves the queue or the poll ends. The local replica only signals the
    /// end of the wait; that the lease is held is confirmed by the leader.
    async fn wait(
        &self,
        guard: &mut DisconnectGuard,
        waiting: LeaseView,
        index: u64,
    ) -> Result<LeaseView, ServiceError> {
        let group = guard.group.clone();
        if Instant::now() < self.until {
            let health = &self.service.node.joined_member()?.regions.health;
            let mut attachment = group.attach(waiting.id, index);
            tokio::select! {
                woken = attachment.ended_waiting() => match woken {
                    Woken::NoLongerWaiting => {}
                    Woken::ShuttingDown => return Err(Cause::ShuttingDown.into()),
                },
                () = sleep_until(self.until) => {}
                () = self.service.node.stopping() => return Err(Cause::ShuttingDown.into()),
                // This replica would not learn of the grant. A retry elsewhere keeps the position.
                () = health.cannot_serve(group.name()) => {
                    return Err(SubmitError::UnknownOutcome.into());
                }
                () = self.service.invalidated(self.caller) => {
                    return Err(Denied::Unauthenticated.into());
                }
            }
        }

        let local = if group.applied_index().is_none_or(|applied| applied < index) {
            Some(waiting.clone())
        } else {
            group.read_now(|state, now| state.lease(waiting.id, now))
        };
        match local {
            Some(view) if matches!(view.phase, Phase::Waiting(_)) => {
                self.service.watch_key(self.caller);
                Ok(view)
            }
            // The commit of a claim confirms the grant too, which saves a round trip.
            Some(view)
                if group
                    .read(|state| state.caller(view.id))
                    .is_some_and(|(_, claimed)| !claimed) =>
            {
                Ok(guard.reattach(view).await?.0)
            }
            Some(_) | None => guard.confirm(waiting.id).await,
        }
    }
}

impl Service {
    /// Settles the guard of a request whose result is about to be sent.
    ///
    /// # Errors
    /// The error in `result`, or `Unauthenticated` if the API key has become invalid. In that case
    /// the lease is ended and refunded, unless only the secret was rotated and the client can retry.
    pub(super) fn finish<T>(
        &self,
        guard: DisconnectGuard,
        caller: &Caller,
        result: Result<T, ServiceError>,
    ) -> Result<T, ServiceError> {
        if !self.is_valid(caller) {
            if caller.key().is_some_and(|key| self.is_key_valid(key.id)) {
                // As after a disconnect, a retry with the new secret finds the lease.
                self.watch_key(caller);
            } else {
                guard.abandon();
            }
            return Err(Denied::Unauthenticated.into());
        }
        if result.is_ok() {
            guard.commit();
        } else {
            guard.detach();
        }
        result
    }
}
