//! Acquires leases. A single request and each item of a batch take the same steps.
//!
//! 0. **Wait for admission**, which takes time only on an overloaded node ([`admission`]).
//! 1. **Try a fast grant** from a block of this node ([`start`]).
//! 2. **Submit** the command, if a group of this node has the resource. The commands of a batch
//!    travel in one frame per group.
//! 3. **Await the grant** ([`grant`]), unless one of those steps has produced it. This step routes
//!    the item if necessary, waits in the queue, and turns a rejection into an error.
//! 4. **Deliver** the result ([`deliver`]) with the remaining quota ([`quotas`]), after checking it
//!    again if it has gone stale.
//!
//! For example, take a batch of three items: on a fast resource, on an idle local one, and on one in
//! another region. The first is granted in step 1, the second in step 2, and the third is relayed in
//! step 3. If that takes 100 ms, step 4 checks the first two again, because they may have expired.
//!
//! A cleanup by key takes steps 2 to 4 with another command. If the group has stalled, a request with a
//! deadline ends early ([`stall`]).
//!
//! Invariants:
//!
//! - A guard is responsible for each lease until step 4, so dropping a request at any `await` counts
//!   as a disconnect.
//! - Nothing waits between the last check of a lease and the response.

mod admission;
mod deliver;
mod grant;
mod pending;
mod quotas;
mod stall;
mod start;

use std::pin::pin;
use std::sync::Arc;
use std::{iter, slice};

use futures::future::join_all;
use ratequeue_api::acquire::Cancel;
use ratequeue_limiter::{Acquire, LeaseView, Quotas};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::batch::Batcher;
use super::error::ServiceError;
use super::router::Attempt;
use super::{RequestContext, Service};
use crate::auth::KeySlot;
use crate::node::overload::ITEMS_PER_REQUEST;
use admission::Admission;
pub(super) use deliver::REFRESHES_MAX;
use pending::{Indexed, PendingItem, catch_up};
use quotas::QuotaReader;
use start::{InFlight, Start, Submitted};

/// One acquire of a request.
#[derive(Debug)]
pub struct AcquireItem {
    pub acquire: Acquire,
    pub context: RequestContext,
    /// A lease that is still waiting at this time is returned as waiting.
    pub hold_until: Instant,
    /// Set for the cleanup of an earlier attempt.
    pub cancel: Option<Cancel>,
    /// The request's connection has waited for admission, so the request has one token already.
    pub has_waited: bool,
    /// Counts the item against its API key's concurrent requests until it is dropped.
    pub _key_slot: Option<KeySlot>,
}

/// A held or waiting lease, as of the moment at which the response is built.
#[derive(Debug)]
pub struct Acquired {
    pub lease: LeaseView,
    /// The remaining quota, if the lease is held.
    pub quotas: Option<Arc<Quotas>>,
    pub warnings: Vec<String>,
}

impl Service {
    /// Acquires a lease. The caller must send the result without further waiting.
    ///
    /// # Errors
    /// The acquire was rejected, or its group is unavailable.
    pub async fn acquire(&self, item: &AcquireItem) -> Attempt<Acquired> {
        let admission = self.await_admission(slice::from_ref(item), item.has_waited).await?;
        let mut results =
            [(0, self.until_stalled(item, pin!(self.decide(item, admission))).await?)];
        catch_up(&results).await;
        self.refresh_stale(slice::from_ref(item), &mut results).await;
        let [(_, pending)] = results;
        self.deliver(item, pending, &mut QuotaReader::default())
    }

    /// Steps 1 to 3 of a single acquire. Step 3 is boxed to keep the future of an immediate grant small.
    async fn decide(&self, item: &AcquireItem, mut admission: Admission<'_>) -> PendingItem {
        let local = match self.start(item) {
            Start::Done(pending) => return pending,
            Start::Local(member, group) => Some((member, group)),
            Start::Unrouted => None,
        };
        let Some((member, group)) = local else {
            return Box::pin(self.await_routed(item, &mut admission)).await;
        };
        let (guard, is_rejected) = {
            let submitted = item.submit(member, group).await;
            self.count_decisions(&admission, [&submitted]);
            match submitted {
                Submitted::Granted(pending) => return pending,
                Submitted::Rejected(guard) => (Some(guard), true),
                Submitted::Unfinished(guard) => (Some(guard), false),
            }
        };
        if is_rejected {
            Box::pin(self.yield_if_retry_loop(item)).await;
        }
        admission.end();
        Box::pin(self.await_grant(item, guard)).await
    }

    /// As [`Service::acquire`] for each item. Calls `respond` with each item's position and result, in
    /// any order. It omits an item whose task has panicked.
    ///
    /// # Errors
    /// The batch was shed, or the group of its first item has stalled.
    pub async fn acquire_all(
        &self,
        items: Arc<[AcquireItem]>,
        mut respond: impl FnMut(usize, Attempt<Acquired>),
    ) -> Result<(), ServiceError> {
        let Some(first) = items.first() else { return Ok(()) };
        let admission = self.await_admission(&items, first.has_waited).await?;
        let mut results =
            self.until_stalled(first, pin!(self.decide_all(&items, admission))).await?;
        catch_up(&results).await;

        let mut deliver = |results: Vec<Indexed>| {
            let mut reader = QuotaReader::default();
            for (at, pending) in results {
                let Some(item) = items.get(at) else { continue };
                respond(at, self.deliver(item, pending, &mut reader));
            }
        };
        // A rejection cannot go stale, so other requests may run between these.
        for slice in slices(results.extract_if(.., |(_, it)| it.is_rejected()).collect()) {
            self.yield_if_retry_loop(first).await;
            deliver(slice);
        }
        self.refresh_stale(&items, &mut results).await;
        deliver(results);
        Ok(())
    }

    /// Steps 1 to 3 of a batch.
    async fn decide_all(
        &self,
        items: &Arc<[AcquireItem]>,
        mut admission: Admission<'_>,
    ) -> Vec<Indexed> {
        let mut results = Vec::with_capacity(items.len());
        let (mut batcher, mut unrouted) = (Batcher::new(), Vec::new());
        for (at, item) in items.iter().enumerate() {
            match self.start(item) {
                Start::Done(pending) => results.push((at, pending)),
                Start::Local(member, group) => item.add_to(&mut batcher, member, group, at),
                Start::Unrouted => unrouted.push(self.spawn_await_grant(items, at)),
            }
        }

        let frames = batcher.submit(InFlight::on_decision);
        let frames = frames.into_iter().map(|frame| self.await_frame(items, frame, &admission));
        results.extend(join_all(frames).await.into_iter().flatten());
        admission.end();
        results.extend(join_all(unrouted).await.into_iter().flatten());
        results
    }

    /// Waits for the decisions of one group, and for the grants of its unfinished items.
    async fn await_frame(
        &self,
        items: &[AcquireItem],
        frame: JoinHandle<Vec<(usize, Submitted)>>,
        admission: &Admission<'_>,
    ) -> Vec<Indexed> {
        let decided = frame.await.unwrap_or_default();
        self.count_decisions(admission, decided.iter().map(|(_, submitted)| submitted));
        let mut done = Vec::with_capacity(decided.len());
        let (mut unfinished, mut rejected) = (Vec::new(), Vec::new());
        for (at, submitted) in decided {
            let (list, guard) = match submitted {
                Submitted::Granted(pending) => {
                    done.push((at, pending));
                    continue;
                }
                Submitted::Rejected(guard) => (&mut rejected, guard),
                Submitted::Unfinished(guard) => (&mut unfinished, guard),
            };
            let finish = async move |item| (at, self.await_grant(item, Some(guard)).await);
            list.extend(items.get(at).map(|item| Box::pin(finish(item))));
        }
        let rejected = slices(rejected).zip(items.first().into_iter().cycle());
        let rejected = rejected.map(async |(slice, first)| {
            self.yield_if_retry_loop(first).await;
            join_all(slice).await
        });
        let (unfinished, rejected) = tokio::join!(join_all(unfinished), join_all(rejected));
        done.extend(unfinished.into_iter().chain(rejected.into_iter().flatten()));
        done
    }
}

/// Divides the rejections of a batch into slices that each cost as much as a single request.
fn slices<T>(all: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut rest = all.into_iter();
    iter::from_fn(move || (rest.len() > 0).then(|| rest.by_ref().take(ITEMS_PER_REQUEST).collect()))
}
