//! Step 0 of an acquire: its turn on an [overloaded](crate::node::overload) node.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ratequeue_limiter::LaneName;
use ratequeue_raft::Group;
use tokio::time::Instant;

use super::AcquireItem;
use super::start::Submitted;
use crate::config::GLOBAL;
use crate::node::overload::{Flow, Turn};
use crate::service::Service;
use crate::service::router::placement_of;

/// An acquire is shed when its turn is this much later than its `wait_ms`. The clients give up on an
/// attempt after 4 s.
const SHED_AFTER: Duration = Duration::from_millis(3_500);
/// An acquire of another region goes on without a turn after this long, because it may be a poll.
const RELAY_AFTER: Duration = Duration::from_secs(5);
/// So does any acquire after this long, before a gateway closes its connection.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The outcome of a request's wait for its turn.
#[derive(Default)]
pub struct Admission<'a> {
    turn: Option<Turn<'a>>,
    /// Set if the turn did not come in this time.
    waited_in_vain: Option<Duration>,
    accepted: u32,
    rejected: u32,
    /// The group of the first rejection.
    rejected_by: Option<Group>,
}

impl Admission<'_> {
    /// Counts the decision on one item.
    pub fn count(&mut self, submitted: &Submitted) {
        if let Submitted::Rejected(guard) = submitted {
            self.rejected += 1;
            self.rejected_by.get_or_insert_with(|| guard.group.clone());
        } else {
            self.accepted += 1;
        }
    }
}

impl Service {
    /// Waits for the turn of a request. A batch belongs to the flow of its first item, and a request
    /// that has a poll or a retry needs no turn.
    pub(super) async fn take_turn(&self, items: &[AcquireItem]) -> Admission<'_> {
        let turns = &self.node.turns;
        let Some(AcquireItem { acquire, context, .. }) = items.first() else {
            return Admission::default();
        };
        if turns.is_engaged() && items.iter().any(|item| self.is_known(item)) {
            return Admission::default();
        }
        let flow = Flow::Acquires {
            key: context.caller.key_id(),
            resource: acquire.resource.clone(),
            lane: acquire.lane.clone().unwrap_or(LaneName::DEFAULT),
        };
        let mut turn = turns.ask(flow, items.len(), context.has_waited);
        if turn.must_wait() {
            turns.report.delayed.fetch_add(items.len() as u64, Relaxed);
            let timeouts = items.iter().map(|item| self.shed_after(item).unwrap_or(RELAY_AFTER));
            let (timeout, began) = (timeouts.fold(WAIT_MAX, Duration::min), Instant::now());
            // Boxed to keep the common future small.
            if !Box::pin(turn.wait(timeout)).await {
                return Admission { waited_in_vain: Some(began.elapsed()), ..Admission::default() };
            }
        }
        Admission { turn: Some(turn), ..Admission::default() }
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

    /// Ends a request's turn, once the groups of this node have decided its items.
    pub(super) fn end_turn(&self, admission: Admission<'_>) {
        let Admission { turn: Some(turn), accepted, rejected, rejected_by, .. } = admission else {
            return;
        };
        let commit_time = |group: Group| {
            let round_trip =
                (group.name() == GLOBAL).then(|| self.node.options.cluster.round_trip());
            // A command waits for the entry before it, too.
            2 * (round_trip.unwrap_or_default() + group.fsyncs().expected())
        };
        turn.finish(accepted, rejected, || rejected_by.map(commit_time).unwrap_or_default());
    }

    /// Returns `None` unless this node is in the item's group. Only then can it recognize a poll.
    fn shed_after(&self, AcquireItem { acquire, .. }: &AcquireItem) -> Option<Duration> {
        let member = self.node.member()?;
        member.group_of(&placement_of(member, acquire).ok()??)?;
        Some(SHED_AFTER + Duration::from_millis(acquire.wait_ms.get()))
    }

    /// Returns true if the item's idempotency key names a lease or a fast grant.
    fn is_known(&self, AcquireItem { acquire, context, .. }: &AcquireItem) -> bool {
        let holders = self.node.member().filter(|_| context.can_retry).map(|it| &it.holders);
        holders.into_iter().flatten().any(|holders| {
            holders.group.read(|state| state.has_lease_for(&acquire.request))
                || holders.is_unsettled(acquire)
        })
    }
}
