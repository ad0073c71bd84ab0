//! Protects the node from more acquires than it can serve
//! ([design](../../../docs/internals/decisions/0089-overload.md)).
//!
//! A new acquire needs a *turn*. Normally it gets one at once, for a few atomic operations. It waits
//! in the [`queue`] only while one of two backlogs stands:
//!
//! - The request threads are behind. The [`watch`] notices that, and a [`throttle`] then gives out
//!   only as many turns as those threads can serve.
//! - Many acquires are undecided, and most acquires of this [`Flow`] are being rejected. The flow may
//!   then have only one batch's worth undecided.
//!
//! For example, a node can serve 100 acquires a second. One lane sends 500, and another sends 10. The
//! second lane is served at once, and the first gets the other 90. Its remaining requests wait here,
//! where they cost nothing, until their clients give up.
//!
//! Invariants:
//!
//! - A turn decides nothing: it only delays the moment at which an acquire is submitted.
//! - Requests without a turn, such as releases, never wait here.

mod flow;
mod queue;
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
use tokio::sync::oneshot;

use crate::telemetry::overload::OverloadReport;
pub use flow::Flow;
use queue::{Decisions, Queue};

/// Further items of a batch that cost as much as one request.
const ITEMS_PER_TOKEN: usize = 8;
/// The undecided cost of a flow that repeats, where commits are quick: one full batch.
const WINDOW: u32 = 32;
/// The window grows by its own size for each such time that a commit needs at least.
const WINDOW_INTERVAL: Duration = Duration::from_millis(10);
/// The number of events between two checks for a backlog.
const WATCH_EVERY: u32 = 32;

/// The turns of a node.
#[derive(Debug, Default)]
pub struct Turns {
    pub report: OverloadReport,
    queue: Mutex<Queue>,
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

    /// Asks for a turn for a request with `items` acquires. With `has_token`, its connection has
    /// already waited for one.
    pub fn ask(self: &Arc<Self>, flow: Flow, items: usize, has_token: bool) -> Turn<'_> {
        let cost = u32::try_from(1 + items.saturating_sub(1) / ITEMS_PER_TOKEN).unwrap_or(WINDOW);
        self.count_event();
        self.arrived.fetch_add(cost, Relaxed);
        self.undecided.fetch_add(cost, Relaxed);
        let enter = |queue: &mut Queue, now| {
            queue.applies_to(&flow).then(|| queue.enter(&flow, cost, has_token, now))
        };
        let entry = self.is_engaged().then(|| self.with_queue(enter)).flatten();
        let (number, start) = entry.map_or((None, None), |it| (Some(it.number), it.start));
        Turn { turns: self, flow, cost, number, start }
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
    number: Option<u64>,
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

    /// Ends the turn with the decisions on its acquires. `commit_time` returns the time that the disk
    /// and the network need for a commit.
    pub fn finish(self, accepted: u32, rejected: u32, commit_time: impl FnOnce() -> Duration) {
        let undecided = self.turns.undecided.load(Relaxed);
        let may_repeat = rejected > accepted && undecided > WINDOW;
        if !may_repeat && self.number.is_none() {
            return;
        }
        let intervals = may_repeat.then(commit_time).map_or(0, |time| {
            u32::try_from(time.as_micros() / WINDOW_INTERVAL.as_micros()).unwrap_or(u32::MAX)
        });
        let window = WINDOW.saturating_mul(intervals.saturating_add(1));
        let has_backlog = may_repeat && undecided >= window.saturating_mul(2);
        let decisions = Decisions { accepted, rejected, window };
        self.turns.with_queue(|queue, now| queue.count(&self.flow, decisions, has_backlog, now));
        watch::start(self.turns);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.undecided.fetch_sub(self.cost, Relaxed);
        if let Some(number) = self.number {
            self.turns.with_queue(|queue, now| queue.leave(&self.flow, number, self.cost, now));
        }
    }
}
