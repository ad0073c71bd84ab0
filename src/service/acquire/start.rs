//! The short paths of an acquire: a fast grant, and a command that is granted at once.
//!
//! They allocate no future for an item. Every other result continues in [`Service::decide`].

use std::sync::Arc;

use futures::future::join_all;
use ratequeue_limiter::{FastRequest, LeaseView, Miss, Phase, Reply};
use ratequeue_raft::{Applied, Group, SubmitError};
use tokio::time::Instant;

use super::{AcquireItem, PendingItem, PendingLease};
use crate::node::holders::Holders;
use crate::service::batch::Decision;
use crate::service::disconnect::{DisconnectGuard, new_call};
use crate::service::fast::Permit;
use crate::service::router::placement_of;
use crate::service::{Decided, Routed, Service};

/// The first step of an item, which needs no waiting.
#[allow(clippy::large_enum_variant, reason = "a box would allocate for every fast grant")]
enum Start<'a> {
    /// It was granted from a block.
    Fast(PendingItem),
    /// A local group has its resource.
    Local(&'a Group),
    Unrouted,
}

/// The results of some items, each with its position in the batch.
type Part = Vec<(usize, PendingItem)>;

impl Service {
    /// Decides the item of a single request.
    pub(super) async fn decide_one(&self, item: &AcquireItem) -> PendingItem {
        let guard = match self.start(item) {
            Start::Fast(pending) => return pending,
            Start::Local(group) => {
                let guard = DisconnectGuard::new(group, item.context.can_retry);
                let submission = guard.submission(&item.acquire);
                let mut guard = guard.track(submission);
                let decision = guard.decision().await;
                match if_granted(item, guard, decision, Instant::now()) {
                    Ok(pending) => return pending,
                    Err(guard) => Some(guard),
                }
            }
            Start::Unrouted => None,
        };
        // Boxed to keep the future of an immediate grant small.
        Box::pin(self.decide(item, guard)).await
    }

    /// Decides the items of a batch, and returns the results in the same order.
    pub(super) async fn decide_all(&self, items: &Arc<[AcquireItem]>) -> Vec<PendingItem> {
        let (mut done, mut unrouted) = (Part::with_capacity(items.len()), Vec::new());
        let mut batches: Vec<(&Group, Vec<_>)> = Vec::new();
        for (at, item) in items.iter().enumerate() {
            match self.start(item) {
                Start::Fast(pending) => done.push((at, pending)),
                Start::Local(group) => {
                    match batches.iter_mut().find(|(other, _)| other.name() == group.name()) {
                        Some((_, batch)) => batch.push((at, item)),
                        None => batches.push((group, vec![(at, item)])),
                    }
                }
                Start::Unrouted => unrouted.push(self.decide_detached(items, at)),
            }
        }

        let local = batches.into_iter().map(|(group, batch)| self.decide_batch(group, batch));
        let (local, routed) = tokio::join!(join_all(local), join_all(unrouted));
        done.extend(local.into_iter().flatten().chain(routed));
        done.sort_by_key(|(at, _)| *at);
        done.into_iter().map(|(_, pending)| pending).collect()
    }

    /// Grants an item from a block, or finds the local group of its resource.
    fn start(&self, item: &AcquireItem) -> Start<'_> {
        let AcquireItem { acquire, context, .. } = item;
        let member = self.node.joined_member().ok().filter(|_| !self.node.is_stopping());
        let Some(member) = member else { return Start::Unrouted };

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
                Start::Fast(granted(guard, view, as_of))
            }
            Some((_, Err(Miss::Unsettled))) => Start::Unrouted,
            Some((group, Err(_))) if acquire.alternatives.is_empty() => Start::Local(group),
            Some(_) | None => {
                let placement = placement_of(member, acquire).ok().flatten();
                placement.and_then(|at| member.group_of(&at)).map_or(Start::Unrouted, Start::Local)
            }
        }
    }

    /// Submits the commands of one group in one frame.
    async fn decide_batch(&self, group: &Group, batch: Vec<(usize, &AcquireItem)>) -> Part {
        let prepare = |(_, item): &(usize, &AcquireItem)| {
            let guard = DisconnectGuard::new(group, item.context.can_retry);
            (guard.command(&item.acquire), guard)
        };
        let (commands, mut guards): (Vec<_>, Vec<_>) = batch.iter().map(prepare).unzip();
        let own = group.clone();
        // The task outlives a disconnect, after which it drops the guards with their leases.
        let task = tokio::spawn(async move {
            let decisions = own.submit_all(commands).await;
            guards.iter_mut().zip(&decisions).for_each(|(guard, decision)| guard.watch(decision));
            (guards, decisions, Instant::now())
        });
        let Ok((guards, decisions, as_of)) = task.await else {
            return batch.iter().map(|(at, _)| (*at, PendingItem::unknown())).collect();
        };

        let (mut done, mut slow) = (Part::with_capacity(batch.len()), Vec::new());
        for (((at, item), guard), decision) in batch.into_iter().zip(guards).zip(decisions) {
            // On its own, the item falls back to a command of an older feature level.
            let is_too_new = matches!(decision, Err(SubmitError::FeatureNotEnabled { .. }));
            match if_granted(item, guard, decision, as_of) {
                Ok(pending) => done.push((at, pending)),
                Err(guard) => {
                    let guard = Some(guard).filter(|_| !is_too_new);
                    slow.push(Box::pin(async move { (at, self.decide(item, guard).await) }));
                }
            }
        }
        done.extend(join_all(slow).await);
        done
    }

    /// Routes an item in a task that continues after a disconnect: a reply from another region may
    /// be in transit, and its lease can be released only by the id that it carries.
    fn decide_detached(
        &self,
        items: &Arc<[AcquireItem]>,
        at: usize,
    ) -> impl Future<Output = (usize, PendingItem)> + use<> {
        let (service, items) = (self.clone(), Arc::clone(items));
        let task = tokio::spawn(async move { Some(service.decide(items.get(at)?, None).await) });
        async move { (at, task.await.ok().flatten().unwrap_or_else(PendingItem::unknown)) }
    }
}

/// Returns the result of a new grant that can be sent as it is. Any other decision goes back into
/// the guard. The decision arrived at `as_of`.
fn if_granted(
    item: &AcquireItem,
    guard: DisconnectGuard,
    mut decision: Decision,
    as_of: Instant,
) -> Result<PendingItem, DisconnectGuard> {
    let is_ready = |view: &LeaseView, index| {
        matches!(&view.phase, Phase::Held(grant) if grant.log_index == index && !grant.is_late())
            && (!item.with_limits || guard.group.applied_index() >= Some(index))
    };
    match decision {
        Ok(Applied { index, outcome: Ok(Reply::Acquired(view)) }) if is_ready(&view, index) => {
            Ok(granted(guard, view, as_of))
        }
        _ => {
            if let Ok(Applied { outcome: Ok(Reply::Acquired(view)), .. }) = &mut decision {
                super::age(view, as_of);
            }
            Err(guard.with_decision(decision))
        }
    }
}

fn granted(guard: DisconnectGuard, view: LeaseView, as_of: Instant) -> PendingItem {
    let index = if let Phase::Held(grant) = &view.phase { Some(grant.log_index) } else { None };
    let (group, value) = (guard.group.clone(), PendingLease { guard, view, as_of });
    PendingItem::new(Ok(Routed::Local(Decided { value, group, index, contact: None })))
}
