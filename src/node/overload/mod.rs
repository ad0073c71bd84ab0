//! Protects the node from more acquires than it can serve
//! ([design](../../../docs/internals/decisions/0089-overload.md)).
//!
//! A new acquire needs a *turn*. Normally it gets one at once, for a few atomic operations. It waits
//! in the [`queue`] only while one of two backlogs stands:
//!
//! - The request threads are behind. The [`watch`] notices that, and a [`throttle`] then gives out
//!   only as many turns as those threads can serve.
//! - Many acquires are undecided, and most acquires of this [`Flow`] are being rejected. The flow may
//!   then have only one batch's worth undecided, and its work [gives way](Turns::give_way) to all other
//!   work. The relayed items of batches are held in the same way.
//!
//! For example, a node can serve 100 acquires a second. One lane sends 500, and another sends 10. The
//! second lane is served at once, and the first gets the other 90. Its remaining requests wait here,
//! where they cost nothing, until their clients give up.
//!
//! Invariants:
//!
//! - A turn decides nothing: it only delays the moment at which an acquire is submitted.
//! - Requests without a turn, such as releases, never wait here.

mod arrivals;
mod flow;
mod queue;
mod recent;
mod rotation;
#[cfg(test)]
mod tests;
mod throttle;
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_limiter::RequestId;
use tokio::sync::oneshot;

use crate::telemetry::overload::OverloadReport;
use arrivals::Arrival;
pub use flow::Flow;
pub use queue::Attempt;
use queue::{Decisions, Queue};
use recent::Recent;

/// Further items of a batch that cost as much as one request.
const ITEMS_PER_TOKEN: usize = 8;
/// The undecided cost of a flow that repeats, where commits are quick: one full batch.
const WINDOW: u32 = 32;
/// The window grows by its own size for each such time that a commit needs at least.
const WINDOW_INTERVAL: Duration = Duration::from_millis(10);
/// The items of a batch that are handled in one piece while the queue is in use.
pub const SLICE_ITEMS: usize = ITEMS_PER_TOKEN;
/// The number of events, or the cost of requests, between two checks for a backlog.
const WATCH_EVERY: u32 = 32;

/// The turns of a node.
#[derive(Debug, Default)]
pub struct Turns {
    pub report: OverloadReport,
    queue: Mutex<Queue>,
    /// The requests whose leases wait in another region. Their polls need no turn.
    relayed_waiters: Mutex<Recent<()>>,
    /// Lets the flows that repeat continue one slice at a time.
    repeating: tokio::sync::Mutex<()>,
    /// Copies of the queue's state, so that a request without a backlog takes no lock.
    is_engaged: AtomicBool,
    is_throttled: AtomicBool,
    is_watched: AtomicBool,
    /// Acquires that have arrived, and responses of any kind. Wraps around.
    events: AtomicU32,
    /// The cost of all requests that have asked for a turn. Wraps around.
    arrived: AtomicU32,
    /// The cost of the requests that wait for a turn or for their decision.
    undecided: AtomicU32,
}

impl Turns {
    /// Returns true while the request threads have a standing backlog, or would have one.
    pub fn is_throttled(&self) -> bool {
        self.is_throttled.load(Relaxed)
    }

    /// Returns false while no request can have to wait.
    pub fn is_engaged(&self) -> bool {
        self.is_engaged.load(Relaxed)
    }

    /// Counts work of the request threads, and now and then checks whether they keep up.
    pub fn count_event(self: &Arc<Self>) {
        if self.events.fetch_add(1, Relaxed).is_multiple_of(WATCH_EVERY) {
            watch::start(self);
        }
    }

    /// Lets other requests run after each slice of a batch, whose `done` items have been handled.
    /// Otherwise they would wait for a whole batch at each of their steps.
    ///
    /// A batch that needs no turn has no flow, and never yields: each yield waits behind the backlog.
    pub async fn yield_between_slices(&self, done: usize, flow: impl FnOnce() -> Option<Flow>) {
        if done.is_multiple_of(SLICE_ITEMS)
            && self.is_engaged()
            && let Some(flow) = flow()
            && !self.give_way(|| Some(flow)).await
        {
            tokio::task::yield_now().await;
        }
    }

    /// If the flow repeats, waits until all other work that is ready has run, and returns true. However
    /// many requests wait here, only one continues before the sockets are polled again.
    pub async fn give_way(&self, flow: impl FnOnce() -> Option<Flow>) -> bool {
        let repeats = self.is_engaged() && flow().is_some_and(|it| self.queue.lock().repeats(&it));
        if repeats {
            // The threads are not idle, so the flow's window must not widen.
            self.events.fetch_add(1, Relaxed);
            let _alone = Box::pin(self.repeating.lock()).await;
            tokio::task::yield_now().await;
        }
        repeats
    }

    /// Records whether the lease of a relayed request is waiting.
    pub fn record_relayed(&self, request: &RequestId, is_waiting: bool) {
        let mut waiters = self.relayed_waiters.lock();
        let key = waiters.key(request);
        if is_waiting {
            waiters.insert(key, ());
        } else {
            waiters.remove(key);
        }
    }

    /// Returns true if the last reply that this node relayed for a request had a waiting lease.
    pub fn is_relayed_waiter(&self, request: &RequestId) -> bool {
        let waiters = self.relayed_waiters.lock();
        waiters.contains(waiters.key(request))
    }

    /// Asks for a turn for a request with `items` acquires.
    pub fn ask(self: &Arc<Self>, flow: Flow, items: usize, attempt: Attempt<'_>) -> Turn<'_> {
        let cost = u32::try_from(1 + items.saturating_sub(1) / ITEMS_PER_TOKEN).unwrap_or(WINDOW);
        self.count_event();
        let arrived = self.arrived.fetch_add(cost, Relaxed);
        if arrived % WATCH_EVERY + cost >= WATCH_EVERY {
            watch::start(self);
        }
        self.undecided.fetch_add(cost, Relaxed);
        let enter = |queue: &mut Queue, now| {
            queue.applies_to(&flow).then(|| queue.enter(&flow, cost, attempt, now))
        };
        let entry = self.is_engaged().then(|| self.with_queue(enter)).flatten();
        let (arrival, start) = entry.map_or((None, None), |it| (Some(it.arrival), it.start));
        Turn { turns: self, flow, cost, arrival, start }
    }

    /// Holds a flow to its window if too many acquires are undecided, whatever their outcomes.
    pub fn hold(self: &Arc<Self>, flow: &Flow, commit_time: impl FnOnce() -> Duration) {
        if let Some(window) = self.window_under_backlog(commit_time) {
            self.with_queue(|queue, now| queue.hold(flow, window, now));
            watch::start(self);
        }
    }

    /// Returns the window of a flow that repeats, if twice as much is undecided on this node.
    fn window_under_backlog(&self, commit_time: impl FnOnce() -> Duration) -> Option<u32> {
        let undecided = Some(self.undecided.load(Relaxed)).filter(|cost| *cost >= 2 * WINDOW)?;
        let intervals = commit_time().as_micros() / WINDOW_INTERVAL.as_micros();
        let window = WINDOW.checked_mul(u32::try_from(intervals + 1).ok()?)?;
        (undecided / 2 >= window).then_some(window)
    }

    fn with_queue<T>(&self, change: impl FnOnce(&mut Queue, Instant) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = change(&mut queue, Instant::now());
        self.is_engaged.store(queue.is_engaged(), Relaxed);
        self.is_throttled.store(queue.throttle.is_some(), Relaxed);
        result
    }
}

/// A request from its arrival until its decision. Dropping it while it waits counts as a client that
/// has given up.
#[derive(Debug)]
pub struct Turn<'a> {
    turns: &'a Arc<Turns>,
    flow: Flow,
    cost: u32,
    /// Set if the request has entered the queue.
    arrival: Option<Arrival>,
    start: Option<oneshot::Receiver<()>>,
}

impl Turn<'_> {
    pub fn must_wait(&self) -> bool {
        self.start.is_some()
    }

    /// Waits for the turn, and returns false if it has not come within `timeout`.
    pub async fn wait(&mut self, timeout: Duration) -> bool {
        let Some(start) = self.start.take() else { return true };
        tokio::time::timeout(timeout, start).await.is_ok()
    }

    /// Counts decisions on the request's acquires. `commit_time` returns the time that the disk and the
    /// network need for a commit.
    pub fn count(&self, accepted: u32, rejected: u32, commit_time: impl FnOnce() -> Duration) {
        let window =
            (rejected > accepted).then(|| self.turns.window_under_backlog(commit_time)).flatten();
        if window.is_none() && self.arrival.is_none() {
            return;
        }
        let decisions = Decisions { accepted, rejected, window };
        self.turns.with_queue(|queue, now| queue.count(&self.flow, decisions, now));
        watch::start(self.turns);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.undecided.fetch_sub(self.cost, Relaxed);
        if let Some(arrival) = self.arrival {
            self.turns.with_queue(|queue, now| queue.leave(&self.flow, arrival, self.cost, now));
        }
    }
}
