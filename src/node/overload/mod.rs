//! Protects the node from more acquires than it can serve
//! ([design](../../../docs/internals/decisions/0089-overload.md)).
//!
//! A new acquire needs a *turn*. Normally it gets one at once, for a few atomic operations. It waits
//! in the [`queue`] only while one of two backlogs stands:
//!
//! - The request threads are behind. The [`watch`] notices that, and then gives out only as many turns
//!   as those threads can serve.
//! - Many acquires are undecided, and most acquires of this [`Flow`] are being rejected. The flow may
//!   then have only one batch's worth undecided, and its rejections
//!   [give way](Turns::give_way) to all other work. The relayed items of batches get such a window too.
//!
//! For example, a node can serve 100 acquires a second. One lane sends 500, and another sends 10. The
//! second lane is served at once, and the first gets the other 90. Its remaining requests wait here,
//! where they cost nothing, until they are rejected at their deadlines.
//!
//! Invariants:
//!
//! - A turn decides nothing: it only delays the moment at which an acquire is submitted.
//! - Requests without a turn, such as releases, never wait here.

mod clock;
mod cost;
mod flow;
mod queue;
mod recent;
mod rotation;
#[cfg(test)]
mod tests;
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_limiter::RequestId;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use crate::telemetry::overload::OverloadReport;
use clock::RoundClock;
use cost::Cost;
pub use cost::ITEMS_PER_REQUEST;
pub use flow::Flow;
pub use queue::Stage;
use queue::{Arrival, Decisions, Queue};
use recent::Recent;

/// The undecided work of a flow that repeats, where commits are quick: one full batch.
const WINDOW: u32 = 32;
/// The window grows by its own size for each such time that a commit needs at least.
const WINDOW_INTERVAL: Duration = Duration::from_millis(10);

/// The requests of a heavy flow leave the queue this many rounds before they must be answered. The node needs
/// them to notice a new connection, and to send a rejection. A late rejection would cause a cleanup, which
/// lengthens the rounds further.
const REJECTION_ROUNDS: u32 = 5;
/// Longer rounds do not count in full, so that one stall cannot shed requests with a distant deadline.
const REJECTION_ROUND_MAX: Duration = Duration::from_millis(200);
/// The bounds of the delay that a rejection asks for.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// A request has missed its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shed {
    pub retry_after: Duration,
}

/// The turns of a node.
#[derive(Debug, Default)]
pub struct Turns {
    pub report: OverloadReport,
    queue: Mutex<Queue>,
    /// The requests whose leases wait in another region. Their polls need no turn.
    relayed_waiters: Mutex<Recent>,
    /// Lets the flows that repeat continue one rejection at a time.
    repeating: tokio::sync::Mutex<()>,
    /// Copies of the queue's state, so that a request without a backlog takes no lock.
    is_engaged: AtomicBool,
    is_throttled: AtomicBool,
    is_watched: AtomicBool,
    round: RoundClock,
    /// Responses of any kind. Wraps around.
    responses: AtomicU32,
    /// The tokens of the acquires that were read since the last timed round.
    read: AtomicU32,
    /// The work of the requests that wait for a turn or for their decision.
    undecided: AtomicU32,
}

impl Turns {
    /// Returns true if new work must wait for tokens, because the request threads have a backlog.
    pub fn is_throttled(self: &Arc<Self>) -> bool {
        if !self.is_throttled.load(Relaxed) && self.is_behind() {
            self.with_queue(|queue, _| queue.tokens = queue.tokens.or(Some(0)));
            watch::start(self);
        }
        self.is_throttled.load(Relaxed)
    }

    /// Returns true if the current round is too long. Starts timing one if that is due.
    fn is_behind(self: &Arc<Self>) -> bool {
        let (is_watched, age) = (self.is_watched.load(Relaxed), self.round.age(Instant::now()));
        if !is_watched && age >= watch::INTERVAL {
            watch::start(self);
        }
        is_watched && age >= watch::ROUND_MAX
    }

    /// Returns false while no request can have to wait.
    fn is_engaged(&self) -> bool {
        self.is_engaged.load(Relaxed)
    }

    /// Counts work of the request threads.
    pub fn count_response(&self) {
        self.responses.fetch_add(1, Relaxed);
    }

    /// If the flow repeats, waits until all other work that is ready has run. However many requests wait
    /// here, only one continues before the sockets are polled again.
    pub async fn give_way(&self, flow: impl FnOnce() -> Flow) {
        if self.is_engaged() && self.queue.lock().repeats(&flow()) {
            // The threads are not idle, so the flow's window must not widen.
            self.count_response();
            let _alone = self.repeating.lock().await;
            tokio::task::yield_now().await;
        }
    }

    /// Records whether the lease of a relayed request is waiting.
    pub fn record_relayed(&self, request: &RequestId, is_waiting: bool) {
        let mut waiters = self.relayed_waiters.lock();
        if is_waiting {
            waiters.insert(request);
        } else {
            waiters.remove(request);
        }
    }

    /// Returns true if the last reply that this node relayed for a request had a waiting lease.
    pub fn is_relayed_waiter(&self, request: &RequestId) -> bool {
        self.relayed_waiters.lock().contains(request)
    }

    /// Asks for a turn for a request with `items` acquires. Returns `None` for an exempt request that
    /// might have to wait.
    pub fn ask(
        self: &Arc<Self>,
        flow: Flow,
        items: usize,
        stage: Stage,
        is_exempt: impl FnOnce() -> bool,
    ) -> Option<Turn<'_>> {
        let may_wait = self.is_throttled() || self.is_engaged();
        if may_wait && is_exempt() {
            return None;
        }
        let cost = Cost::of(items);
        self.undecided.fetch_add(cost.work, Relaxed);
        self.read.fetch_add(if stage == Stage::Unread { 0 } else { cost.tokens }, Relaxed);
        let enter =
            |queue: &mut Queue, _| queue.applies_to(&flow).then(|| queue.enter(&flow, cost, stage));
        let entry = may_wait.then(|| self.with_queue(enter)).flatten();
        let (arrival, start) = entry.map_or((None, None), |it| (Some(it.arrival), it.start));
        Some(Turn { turns: self, flow, work: cost.work, arrival, start })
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
        let undecided = Some(self.undecided.load(Relaxed)).filter(|work| *work >= 2 * WINDOW)?;
        let intervals = commit_time().as_micros() / WINDOW_INTERVAL.as_micros();
        let window = WINDOW.checked_mul(u32::try_from(intervals + 1).ok()?)?;
        (undecided / 2 >= window).then_some(window)
    }

    fn with_queue<T>(&self, change: impl FnOnce(&mut Queue, Instant) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = change(&mut queue, Instant::now());
        self.is_engaged.store(queue.is_engaged(), Relaxed);
        self.is_throttled.store(queue.tokens.is_some(), Relaxed);
        result
    }
}

/// A request from its arrival until its decision.
#[derive(Debug)]
pub struct Turn<'a> {
    turns: &'a Arc<Turns>,
    flow: Flow,
    work: u32,
    /// Set if the request has entered the queue.
    arrival: Option<Arrival>,
    start: Option<oneshot::Receiver<()>>,
}

impl Turn<'_> {
    pub fn must_wait(&self) -> bool {
        self.start.is_some()
    }

    /// Waits for the turn.
    ///
    /// # Errors
    /// It has not come in time for a rejection by `answer_by`. A rejection costs the node too, so the
    /// retries are spread over the time that the flow's backlog needs.
    pub async fn wait(&mut self, answer_by: tokio::time::Instant) -> Result<(), Shed> {
        let Some(mut start) = self.start.take() else { return Ok(()) };
        let round = self.turns.queue.lock().usual_round;
        let margin = REJECTION_ROUNDS * round.clamp(watch::ROUND_MAX, REJECTION_ROUND_MAX);
        // The other requests of this round must enter the queue first, to show which flows are heavy.
        let soonest = answer_by.min(tokio::time::Instant::now() + watch::INTERVAL);
        let early = answer_by.checked_sub(margin).unwrap_or(answer_by).max(soonest);
        // In a light flow, the oldest request is about to start.
        let is_light = || !self.turns.queue.lock().is_heavy(&self.flow);
        if timeout_at(early, &mut start).await.is_ok()
            || (is_light() && timeout_at(answer_by, start).await.is_ok())
        {
            return Ok(());
        }
        let backlog = self.turns.queue.lock().backlog(&self.flow).clamp(RETRY_MIN, RETRY_MAX);
        Err(Shed { retry_after: rand::random_range(RETRY_MIN..=backlog) })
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
        self.turns.undecided.fetch_sub(self.work, Relaxed);
        if let Some(arrival) = self.arrival {
            self.turns.with_queue(|queue, _| queue.leave(&self.flow, arrival, self.work));
        }
    }
}
