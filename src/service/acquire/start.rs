//! Steps 1 and 2 of an acquire: a fast grant, or a command for a group of this node.
//!
//! Most acquires are granted here, without routing and without a future of their own.

use ratequeue_api::acquire::Cancel;
use ratequeue_limiter::{
    Acquire, Command, FastRequest, LeaseView, Miss, Phase, Reply, State, Withdraw,
};
use ratequeue_raft::{Applied, Group};
use tokio::time::Instant;

use super::AcquireItem;
use super::pending::{PendingItem, age};
use crate::node::Member;
use crate::node::holders::Holders;
use crate::service::Service;
use crate::service::batch::{Batcher, Decision, Submission};
use crate::service::disconnect::{DisconnectGuard, new_call};
use crate::service::fast::Permit;
use crate::service::router::placement_of;

/// The result of [`Service::start`].
#[allow(clippy::large_enum_variant, reason = "a box would allocate for every fast grant")]
pub enum Start<'a> {
    /// The item was granted from a block.
    Done(PendingItem),
    /// A local group has its resource.
    Local(&'a Member, &'a Group),
    /// The item needs the router.
    Unrouted,
}

/// An item whose command has been decided.
#[allow(clippy::large_enum_variant, reason = "a box would allocate for every grant")]
pub enum Submitted {
    /// A new grant that can be sent as it is.
    Granted(PendingItem),
    /// The guard holds a rejection.
    Rejected(DisconnectGuard),
    /// The guard holds any other decision.
    Unfinished(DisconnectGuard),
}

/// An item of a batch whose command is in flight.
pub struct InFlight {
    /// The item's position in the batch.
    at: usize,
    guard: DisconnectGuard,
}

impl Service {
    /// Grants an item from a block, or finds the local group of its resource.
    pub(super) fn start(&self, item: &AcquireItem) -> Start<'_> {
        let AcquireItem { acquire, context, .. } = item;
        let member = self.node.joined_member().ok().filter(|_| !self.node.is_stopping());
        let Some(member) = member else { return Start::Unrouted };
        if item.cancel.is_some() {
            // A fast grant of the same key must become a lease first.
            let is_unsettled = member.holders.iter().any(|it| it.is_unsettled(acquire));
            return if is_unsettled { Start::Unrouted } else { Start::of(member, acquire) };
        }

        let (owner, call) = (context.caller.key_id(), new_call());
        let request = FastRequest { acquire, owner, call, is_keyed: context.can_retry };
        let as_of = Instant::now();
        let grant = |holders: &Holders| {
            holders.group.read_now(|state, now| {
                Some(holders.grant((state, now), state.grants(&acquire.resource)?, request))
            })
        };
        match member.holders.iter().find_map(|holders| Some((&holders.group, grant(holders)?))) {
            Some((group, Ok(view))) => {
                let permit = Permit { lease: view.id, owner };
                let guard = DisconnectGuard::of_permit(group, permit, call, context.can_retry);
                Start::Done(PendingItem::granted(guard, view, as_of))
            }
            Some((_, Err(Miss::Unsettled))) => Start::Unrouted,
            Some((group, Err(_))) if acquire.alternatives.is_empty() => Start::Local(member, group),
            Some(_) | None => Start::of(member, acquire),
        }
    }
}

impl<'a> Start<'a> {
    fn of(member: &'a Member, acquire: &Acquire) -> Self {
        let placement = placement_of(member, acquire).ok().flatten();
        let group = placement.and_then(|at| member.group_of(&at));
        group.map_or(Self::Unrouted, |group| Self::Local(member, group))
    }
}

impl AcquireItem {
    /// Builds the item's command. If a cleanup cannot leave a marker, it repeats the acquire instead, and
    /// its client releases the lease. That also stops a late original.
    fn command(&self, member: &Member, guard: &DisconnectGuard) -> Command {
        match self.cancel.filter(|_| guard.group.read(State::has_marker_space)) {
            Some(cancel) => {
                let (acquire, is_shared) = (self.acquire.clone(), cancel == Cancel::Shared);
                Command::Withdraw(Box::new(Withdraw { acquire, is_shared }))
            }
            None => guard.command(member, &self.acquire),
        }
    }

    /// Submits the item's command on its own, and waits for the decision.
    pub(super) async fn submit(&self, member: &Member, group: &Group) -> Submitted {
        let mut guard = self.submission(member, group);
        let decision = guard.decision().await;
        Submitted::new(guard, decision, Instant::now())
    }

    /// Returns a guard that submits the item's command when it is asked for the decision.
    pub(super) fn submission(&self, member: &Member, group: &Group) -> DisconnectGuard {
        let guard = DisconnectGuard::new(group, self.context.can_retry);
        let submission = Submission::new(group, self.command(member, &guard));
        guard.track(submission)
    }

    /// Adds the item's command to a batch, in which it has the position `at`.
    pub(super) fn add_to(
        &self,
        batcher: &mut Batcher<InFlight>,
        member: &Member,
        group: &Group,
        at: usize,
    ) {
        let guard = DisconnectGuard::new(group, self.context.can_retry);
        let command = self.command(member, &guard);
        batcher.push(group, command, InFlight { at, guard });
    }
}

impl InFlight {
    /// Takes the decision on the command, and returns the result with the item's position.
    pub fn on_decision(self, decision: Decision, as_of: Instant) -> (usize, Submitted) {
        let Self { at, mut guard } = self;
        guard.watch(&decision);
        (at, Submitted::new(guard, decision, as_of))
    }
}

impl Submitted {
    /// Classifies a decision that arrived at `as_of`.
    fn new(guard: DisconnectGuard, mut decision: Decision, as_of: Instant) -> Self {
        let is_ready = |view: &LeaseView, index| {
            let Phase::Held(grant) = &view.phase else { return false };
            grant.log_index == index && !grant.is_late()
        };
        match decision {
            Ok(Applied { index, outcome: Ok(Reply::Acquired(view)) }) if is_ready(&view, index) => {
                Self::Granted(PendingItem::granted(guard, view, as_of))
            }
            Ok(Applied { outcome: Err(_), .. }) => Self::Rejected(guard.with_decision(decision)),
            _ => {
                if let Ok(Applied { outcome: Ok(Reply::Acquired(view)), .. }) = &mut decision {
                    age(view, as_of);
                }
                Self::Unfinished(guard.with_decision(decision))
            }
        }
    }
}
