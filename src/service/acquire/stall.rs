//! Tells a client that the group of its resource cannot commit.
//!
//! Clients open their outage mode only after 5xx responses, because silence and 429 may mean overload.
//! So an acquire gets a 503 before its deadline if its placement has [stalled](crate::node::stalls), also
//! in place of a `too-many-requests`. A placement that is only slow gets no such response.

use std::future::pending;
use std::pin::Pin;
use std::time::{Duration, Instant};

use ratequeue_limiter::ResourceName;
use ratequeue_raft::SubmitError;
use tokio::time::{sleep_until, timeout_at};

use super::AcquireItem;
use crate::node::Member;
use crate::service::Service;
use crate::service::error::ServiceError;

/// A placement has stalled after this long without progress, plus two of its usual commits.
const STALL_MIN: Duration = Duration::from_millis(250);
/// A slower group reaches that time only within the margin of a short deadline.
const LATE_CHECKS: u32 = 3;
const LATE_CHECK_INTERVAL: Duration = Duration::from_millis(30);

impl Service {
    /// Awaits the result of a request that has been admitted. Its first item stands for all of them.
    ///
    /// # Errors
    /// The request's deadline is near, and its placement has stalled.
    pub(super) async fn until_stalled<T>(
        &self,
        first: &AcquireItem,
        mut deciding: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, ServiceError> {
        let Some(answer_by) = first.context.answer_by else { return Ok(deciding.await) };
        let began = Instant::now();
        let halfway = began + answer_by.into_std().saturating_duration_since(began) / 2;
        if let Ok(result) = timeout_at(halfway.into(), &mut deciding).await {
            return Ok(result);
        }
        tokio::select! {
            biased;
            result = deciding => Ok(result),
            // Boxed to keep the common future small.
            () = Box::pin(self.stalled(first, began, answer_by)) => {
                Err(SubmitError::UnknownOutcome.into())
            }
        }
    }

    /// Resolves if the placement of an acquire turns out to have stalled. Half of its time has passed.
    async fn stalled(&self, item: &AcquireItem, began: Instant, answer_by: tokio::time::Instant) {
        let resource = &item.acquire.resource;
        let Some((member, placement)) = self.placement_for(resource) else {
            return pending().await;
        };
        if member.group_of(&placement).is_none() {
            // Only that region knows its usual commits, so it reports its own stall, if it can.
            if item.acquire.wait_ms.get() > 0 {
                sleep_until(item.hold_until).await;
            }
            let time = STALL_MIN / 2 + 2 * member.regions.round_trip_to(&placement);
            let until = answer_by.max(tokio::time::Instant::now() + time);
            let is_alive = self.node.stalls.has_progressed(&placement, began)
                || timeout_at(until, member.regions.responds(&placement)).await == Ok(true);
            if !is_alive {
                self.record_undecided(resource, began);
                return;
            }
        } else {
            // A known stall is reported at once, which leaves more time for a distant client.
            if self.is_stalled(resource) && self.record_undecided(resource, began) {
                return;
            }
            for late in 0..=LATE_CHECKS {
                sleep_until(answer_by + LATE_CHECK_INTERVAL * late).await;
                if self.record_undecided(resource, began) {
                    return;
                }
            }
        }
        pending().await
    }

    /// Records an acquire that has no decision, and returns true if its placement has stalled.
    pub(super) fn record_undecided(&self, resource: &ResourceName, began: Instant) -> bool {
        let Some((member, placement)) = self.placement_for(resource) else { return false };
        self.record_applied(member, &placement);
        self.node.stalls.record_undecided(&placement, began, Instant::now());
        self.has_stalled(member, &placement)
    }

    /// Returns the error for an acquire that is rejected as one too many.
    pub fn unless_stalled(&self, resource: &str, too_many: ServiceError) -> ServiceError {
        let is_stalled = ResourceName::new(resource).is_ok_and(|name| self.is_stalled(&name));
        if is_stalled { SubmitError::NoQuorum.into() } else { too_many }
    }

    fn is_stalled(&self, resource: &ResourceName) -> bool {
        self.placement_for(resource).is_some_and(|(member, at)| self.has_stalled(member, &at))
    }

    /// Returns true if any placement has stalled.
    pub fn has_stall(&self) -> bool {
        let suspects = self.node.stalls.suspects(Instant::now());
        self.node.member().is_some_and(|it| suspects.iter().any(|at| self.has_stalled(it, at)))
    }

    /// An unknown name is looked up in the global group.
    fn placement_for(&self, resource: &ResourceName) -> Option<(&Member, String)> {
        let member = self.node.member()?;
        let home = member.locate(resource).map(|home| home.placement);
        Some((member, home.unwrap_or_else(|| member.global.name().to_owned())))
    }

    fn record_applied(&self, member: &Member, placement: &str) {
        if let Some(at) = member.group_of(placement).and_then(|group| group.applied_at()) {
            self.node.stalls.record_progress(placement, at);
        }
    }

    fn has_stalled(&self, member: &Member, placement: &str) -> bool {
        self.record_applied(member, placement);
        let stalled_for = self.node.stalls.stalled_for(placement, Instant::now());
        stalled_for >= STALL_MIN && {
            let sync = member.group_of(placement).map(|group| group.fsyncs().usual());
            let round_trip = member.regions.round_trip_to(placement);
            stalled_for >= STALL_MIN + 2 * (sync.unwrap_or_default() + round_trip)
        }
    }
}
