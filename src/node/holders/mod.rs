//! This node's side of fast grants in one group: a [`Holder`] for each fast resource in use.
//!
//! Requests take permits from the holders, and `sync` reports them to the log. The replica's state
//! is always locked before a holder.

mod sync;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use parking_lot::{Mutex, RwLock};
use ratequeue_limiter::caps::BLOCK_VALID_US;
use ratequeue_limiter::{
    Acquire, FastRequest, Grants, Holder, HolderId, LeaseView, LogTime, Miss, ResourceName, State,
};
use ratequeue_raft::{FailureStreak, Group};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::telemetry::fast::{FastCounter, FastCounters};

/// The time for which a holder may grant from a block.
pub const BLOCK_VALID: Duration = Duration::from_micros(BLOCK_VALID_US);
/// Resources of one group for which a node holds blocks. Any others take the committed path
/// until an idle one has made way.
const RESOURCES_MAX: usize = 1_000;

/// A clock that keeps running while the machine is suspended. On macOS the monotonic one does.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// Reads the holders' clock. If that fails, every block counts as expired.
fn now_us() -> u64 {
    let now = clock_gettime(CLOCK).map(|now| Duration::from(now).as_micros());
    now.ok().and_then(|now| u64::try_from(now).ok()).unwrap_or(u64::MAX)
}

#[derive(Debug)]
struct Slot {
    holder: Mutex<Holder>,
    counter: Arc<FastCounter>,
}

/// The holders of one group.
#[derive(Debug)]
pub struct Holders {
    pub group: Group,
    id: HolderId,
    slots: RwLock<BTreeMap<ResourceName, Arc<Slot>>>,
    /// The requests since the last report that found no free slot.
    crowded_out: AtomicUsize,
    counters: FastCounters,
    /// Signals a request, after which there may be something to report.
    requested: Notify,
    /// Signals that a request needs the next report.
    needed: Notify,
    /// Signals that the holders have caught up with the replica.
    followed: Notify,
    is_closing: AtomicBool,
    /// The reports that have failed since the last success.
    failures: Mutex<FailureStreak>,
}

impl Holders {
    pub fn new(group: &Group, counters: &FastCounters) -> Self {
        Self {
            group: group.clone(),
            id: HolderId { node: group.node(), process: rand::random() },
            slots: RwLock::default(),
            crowded_out: AtomicUsize::new(0),
            counters: counters.clone(),
            requested: Notify::new(),
            needed: Notify::new(),
            followed: Notify::new(),
            is_closing: AtomicBool::new(false),
            failures: Mutex::default(),
        }
    }

    /// Returns the time for which reports have been failing.
    pub fn failing_for(&self) -> Duration {
        self.failures.lock().duration(Instant::now())
    }

    /// Grants a permit of a resource whose grants are `grants` in `state`, the group's replica.
    ///
    /// # Errors
    /// [`Miss`] if the request must take the committed path.
    pub fn grant(
        &self,
        (state, log_now): (&State, LogTime),
        grants: Grants,
        request: FastRequest<'_>,
    ) -> Result<LeaseView, Miss> {
        if grants != Grants::Fast {
            // The resource may have been fast a moment ago.
            let is_retry = request.is_keyed && self.is_unsettled(request.acquire);
            return Err(if is_retry { Miss::Unsettled } else { Miss::Ineligible });
        }
        let Some(slot) = self.slot(&request.acquire.resource) else {
            self.crowded_out.fetch_add(1, Ordering::Relaxed);
            self.requested.notify_one();
            return Err(Miss::NoBlock);
        };
        let granted = {
            let mut holder = slot.holder.lock();
            holder.grant(state, request, (now_us(), log_now))
        };
        slot.counter.record(granted.as_ref().err().copied());
        if granted.as_ref().is_err_and(|miss| *miss != Miss::Ineligible) {
            self.expedite();
        }
        self.requested.notify_one();
        granted
    }

    /// Sends the next reports as soon as possible, because a request needs a settle or a block.
    pub fn expedite(&self) {
        self.needed.notify_one();
    }

    fn slot(&self, resource: &ResourceName) -> Option<Arc<Slot>> {
        if let Some(slot) = self.slots.read().get(resource) {
            return Some(Arc::clone(slot));
        }
        let mut slots = self.slots.write();
        let new = || {
            let holder = Mutex::new(Holder::new(self.id, resource.clone()));
            Arc::new(Slot { holder, counter: self.counters.of(resource) })
        };
        (slots.len() < RESOURCES_MAX)
            .then(|| Arc::clone(slots.entry(resource.clone()).or_insert_with(new)))
    }

    /// Returns true if a permit with the acquire's idempotency key may not be a lease yet.
    pub fn is_unsettled(&self, acquire: &Acquire) -> bool {
        let slots = self.slots.read();
        let slot = slots.get(&acquire.resource);
        slot.is_some_and(|slot| slot.holder.lock().is_unsettled(&acquire.request))
    }

    /// Waits until the permit of an earlier request with the same key is settled. Returns false if
    /// that takes too long.
    pub async fn wait_settled(&self, acquire: &Acquire) -> bool {
        self.wait_until(|| !self.is_unsettled(acquire)).await
    }

    /// Stops all blocks for good, and gives them back if the group responds in time.
    pub async fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.expedite();
        self.requested.notify_one();
        if !self.wait_until(|| self.slots.read().is_empty()).await {
            tracing::warn!(group = self.group.name(), "cannot close the blocks of fast grants");
        }
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool) -> bool {
        let waiting = async {
            loop {
                let followed = self.followed.notified();
                if is_done() {
                    return;
                }
                followed.await;
            }
        };
        timeout(BLOCK_VALID, waiting).await.is_ok()
    }
}
