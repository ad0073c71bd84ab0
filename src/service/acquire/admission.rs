//! Step 0 of an acquire: its admission on an [overloaded](crate::node::overload) node.

use std::slice;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ratequeue_limiter::{LaneName, RequestId};
use ratequeue_raft::Group;
use tokio::time::Instant;

use super::AcquireItem;
use super::pending::PendingItem;
use super::start::Submitted;
use crate::config::GLOBAL;
use crate::node::overload::{Flow, Stage, Ticket};
use crate::service::Service;
use crate::service::error::{Cause, ServiceError};

/// An acquire without a deadline is shed once it has waited this much longer than its `wait_ms`.
const SHED_AFTER: Duration = Duration::from_millis(3_500);
/// It is shed after this long at the latest, before a gateway closes its connection.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The ticket of a request, if it needs one.
#[derive(Default)]
pub struct Admission<'a> {
    ticket: Option<Ticket<'a>>,
}

impl Admission<'_> {
    /// Drops the ticket, if the request still has one.
    pub fn end(&mut self) {
        self.ticket = None;
    }
}

impl Service {
    /// Waits for the admission of a batch's item that needs the router, usually to be relayed. It costs as
    /// much as a request, and this node cannot see the other region's backlog, so it limits the items in
    /// flight.
    pub(super) async fn await_relay_admission(
        &self,
        item: &AcquireItem,
    ) -> Result<Admission<'_>, ServiceError> {
        self.node.admission_control.hold(&item.flow(), || self.relay_time());
        self.await_admission(slice::from_ref(item), false).await
    }

    /// Waits for the admission of a request. A batch belongs to the flow of its first item, and a request
    /// that has a poll, a retry or a cleanup needs no ticket.
    ///
    /// # Errors
    /// The request was not admitted in time.
    pub(super) async fn await_admission(
        &self,
        items: &[AcquireItem],
        has_token: bool,
    ) -> Result<Admission<'_>, ServiceError> {
        let control = &self.node.admission_control;
        let Some(first) = items.first() else { return Ok(Admission::default()) };
        let is_known = || items.iter().any(|item| self.is_known(item));
        let stage = if has_token { Stage::Admitted } else { Stage::Read };
        let Some(mut ticket) = control.issue_ticket(first.flow(), items.len(), stage, is_known)
        else {
            return Ok(Admission::default());
        };
        if ticket.must_wait() {
            control.report.delayed.fetch_add(items.len() as u64, Relaxed);
            let deadline = first.context.answer_by.unwrap_or_else(|| {
                let waits = items.iter().map(|it| Duration::from_millis(it.acquire.wait_ms.get()));
                Instant::now() + waits.map(|wait| wait + SHED_AFTER).fold(WAIT_MAX, Duration::min)
            });
            // Boxed to keep the common future small.
            if let Err(shed) = Box::pin(ticket.wait(deadline)).await {
                control.report.shed.fetch_add(items.len() as u64, Relaxed);
                return Err(
                    self.unless_stalled(first.acquire.resource.as_str(), Cause::Shed(shed).into())
                );
            }
        }
        Ok(Admission { ticket: Some(ticket) })
    }

    /// Counts the decisions of one group on the items of a request.
    pub(super) fn count_decisions<'a>(
        &self,
        admission: &Admission<'_>,
        decisions: impl IntoIterator<Item = &'a Submitted>,
    ) {
        let Some(ticket) = &admission.ticket else { return };
        let (mut accepted, mut rejected, mut group) = (0, 0, None);
        for submitted in decisions {
            if let Submitted::Rejected(guard) = submitted {
                (rejected, group) = (rejected + 1, Some(&guard.group));
            } else {
                accepted += 1;
            }
        }
        ticket
            .count(accepted, rejected, || group.map_or(Duration::ZERO, |it| self.commit_time(it)));
    }

    /// Routes a single acquire. It keeps its ticket unless it may become a long poll, so that this node
    /// also notices a retry loop on a resource of another region.
    pub(super) async fn await_routed(
        &self,
        item: &AcquireItem,
        admission: &mut Admission<'_>,
    ) -> PendingItem {
        if item.acquire.wait_ms.get() > 0 {
            admission.end();
        }
        let pending = self.await_grant(item, None).await;
        let is_rejected = pending.is_rejected();
        if let Some(ticket) = &admission.ticket {
            ticket.count((!is_rejected).into(), is_rejected.into(), || self.relay_time());
        }
        if is_rejected {
            self.yield_if_retry_loop(item).await;
        }
        pending
    }

    /// Lets other requests run before a rejection is handled, if its flow is a retry loop.
    pub(super) async fn yield_if_retry_loop(&self, item: &AcquireItem) {
        self.node.admission_control.yield_if_retry_loop(|| item.flow()).await;
    }

    /// Returns the time for which a command waits for the disk and the network, also behind the entry
    /// before it.
    fn commit_time(&self, group: &Group) -> Duration {
        let round_trip = (group.name() == GLOBAL).then(|| self.node.options.cluster.round_trip());
        2 * (round_trip.unwrap_or_default() + group.fsyncs().expected())
    }

    /// As [`Self::commit_time`], for an acquire that is decided in another region.
    fn relay_time(&self) -> Duration {
        self.node.member().map_or(Duration::ZERO, |member| self.commit_time(&member.global))
    }

    /// Returns true for a cleanup, or if the item's idempotency key names a lease or a fast grant.
    fn is_known(&self, AcquireItem { acquire, context, cancel, .. }: &AcquireItem) -> bool {
        let mut holders = self.node.member().into_iter().flat_map(|member| &member.holders);
        let is_retry =
            self.has_lease_for(&acquire.request) || holders.any(|it| it.is_unsettled(acquire));
        cancel.is_some() || (context.can_retry && is_retry)
    }

    /// Returns true if a group of this node has a lease with this request id, or if this node has
    /// relayed such a lease that is waiting.
    pub fn has_lease_for(&self, request: &RequestId) -> bool {
        let mut groups = self.node.member().into_iter().flat_map(|member| member.groups());
        groups.any(|group| group.read(|state| state.has_lease_for(request)))
            || self.node.admission_control.is_relayed_waiter(request)
    }
}

impl AcquireItem {
    fn flow(&self) -> Flow {
        Flow {
            key: self.context.caller.key_id(),
            resource: Some(self.acquire.resource.clone()),
            lane: self.acquire.lane.clone().unwrap_or(LaneName::DEFAULT),
        }
    }
}
