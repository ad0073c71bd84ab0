//! Step 0 of an acquire: its turn on an [overloaded](crate::node::overload) node.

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
use crate::node::overload::{Attempt, Flow, Turn};
use crate::service::Service;
use crate::service::router::placement_of;

/// An acquire is shed when its turn is this much later than its `wait_ms`. The clients give up on an
/// attempt after 4 s.
const SHED_AFTER: Duration = Duration::from_millis(3_500);
/// An acquire of another region proceeds without a turn after this long, if it may be the poll of a
/// lease that another node has relayed.
const RELAY_AFTER: Duration = Duration::from_secs(5);
/// Any other acquire proceeds without a turn after this long, before a gateway closes its connection.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The outcome of a request's wait for its turn.
#[derive(Default)]
pub struct Admission<'a> {
    turn: Option<Turn<'a>>,
    /// Set if the turn did not come in this time.
    waited_in_vain: Option<Duration>,
}

impl Admission<'_> {
    /// Ends the turn, if the request still has one.
    pub fn end(&mut self) {
        self.turn = None;
    }
}

impl Service {
    /// Waits for the turn of a request. A batch belongs to the flow of its first item, and a request
    /// that has a poll or a retry needs no turn.
    pub(super) async fn take_turn(&self, items: &[AcquireItem]) -> Admission<'_> {
        self.wait_for_turn(items, items.first().is_some_and(|item| item.context.has_waited)).await
    }

    /// Waits for the turn of a batch's item that needs the router, usually to be relayed. It costs as
    /// much as a request, and this node cannot see the other region's backlog, so it limits the items in
    /// flight.
    pub(super) async fn take_relay_turn(&self, item: &AcquireItem) -> Admission<'_> {
        self.node.turns.hold(&item.flow(), || self.relay_time());
        self.wait_for_turn(slice::from_ref(item), false).await
    }

    async fn wait_for_turn(&self, items: &[AcquireItem], has_token: bool) -> Admission<'_> {
        let turns = &self.node.turns;
        let Some(first) = items.first() else { return Admission::default() };
        if turns.is_engaged() && items.iter().any(|item| self.is_known(item)) {
            return Admission::default();
        }
        let request = first.context.can_retry.then_some(&first.acquire.request);
        let mut turn = turns.ask(first.flow(), items.len(), Attempt { request, has_token });
        if turn.must_wait() {
            turns.report.delayed.fetch_add(items.len() as u64, Relaxed);
            let timeouts = items.iter().filter_map(|item| {
                let may_be_poll = item.context.can_retry && item.acquire.wait_ms.get() > 0;
                self.shed_after(item).or(may_be_poll.then_some(RELAY_AFTER))
            });
            let (timeout, began) = (timeouts.fold(WAIT_MAX, Duration::min), Instant::now());
            // Boxed to keep the common future small.
            if !Box::pin(turn.wait(timeout)).await {
                return Admission { turn: None, waited_in_vain: Some(began.elapsed()) };
            }
        }
        Admission { turn: Some(turn), waited_in_vain: None }
    }

    /// Returns true, and counts it, if an item must be rejected because its turn has not come.
    pub(super) fn sheds(&self, admission: &Admission<'_>, item: &AcquireItem) -> bool {
        let is_shed = admission.waited_in_vain.is_some_and(|waited| {
            self.shed_after(item).is_some_and(|after| waited >= after) && !self.is_known(item)
        });
        if is_shed {
            self.node.turns.report.shed.fetch_add(1, Relaxed);
        }
        is_shed
    }

    /// Counts the decisions of one group on the items of a request.
    pub(super) fn count_decisions<'a>(
        &self,
        admission: &Admission<'_>,
        decisions: impl IntoIterator<Item = &'a Submitted>,
    ) {
        let Some(turn) = &admission.turn else { return };
        let (mut accepted, mut rejected, mut group) = (0, 0, None);
        for submitted in decisions {
            if let Submitted::Rejected(guard) = submitted {
                (rejected, group) = (rejected + 1, Some(&guard.group));
            } else {
                accepted += 1;
            }
        }
        turn.count(accepted, rejected, || group.map_or(Duration::ZERO, |it| self.commit_time(it)));
    }

    /// Routes a single acquire. It keeps its turn unless it may become a long poll, so that this node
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
        if let Some(turn) = &admission.turn {
            turn.count((!is_rejected).into(), is_rejected.into(), || self.relay_time());
        }
        if is_rejected {
            self.give_way(item).await;
        }
        pending
    }

    /// Lets other requests run now and then, while a batch's items are handled.
    pub(super) async fn yield_between_slices(&self, items: &[AcquireItem], done: usize) {
        self.node.turns.yield_between_slices(done, || self.flow_if_new(items.first()?)).await;
    }

    /// Returns the flow of an item, unless it is a poll or a retry.
    pub fn flow_if_new(&self, item: &AcquireItem) -> Option<Flow> {
        (!self.is_known(item)).then(|| item.flow())
    }

    /// Lets other requests run before a rejection is handled, if its flow is a retry loop.
    pub(super) async fn give_way(&self, item: &AcquireItem) {
        self.node.turns.give_way(|| Some(item.flow())).await;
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

    /// Returns `None` unless this node is in the item's group. Only then can it recognize every poll.
    fn shed_after(&self, AcquireItem { acquire, .. }: &AcquireItem) -> Option<Duration> {
        let member = self.node.member()?;
        member.group_of(&placement_of(member, acquire).ok()??)?;
        Some(SHED_AFTER + Duration::from_millis(acquire.wait_ms.get()))
    }

    /// Returns true if the item's idempotency key names a lease or a fast grant.
    fn is_known(&self, AcquireItem { acquire, context, .. }: &AcquireItem) -> bool {
        let mut holders = self.node.member().into_iter().flat_map(|member| &member.holders);
        context.can_retry
            && (self.has_lease_for(&acquire.request) || holders.any(|it| it.is_unsettled(acquire)))
    }

    /// Returns true if a group of this node has a lease with this request id, or if this node has
    /// relayed such a lease that is waiting.
    pub fn has_lease_for(&self, request: &RequestId) -> bool {
        let mut groups = self.node.member().into_iter().flat_map(|member| member.groups());
        groups.any(|group| group.read(|state| state.has_lease_for(request)))
            || self.node.turns.is_relayed_waiter(request)
    }
}

impl AcquireItem {
    fn flow(&self) -> Flow {
        Flow::Acquires {
            key: self.context.caller.key_id(),
            resource: self.acquire.resource.clone(),
            lane: self.acquire.lane.clone().unwrap_or(LaneName::DEFAULT),
        }
    }
}
