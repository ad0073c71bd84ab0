//! Admission control: protects the node from more acquires than it can serve
//! ([design](../../../docs/internals/decisions/0089-overload.md)).
//!
//! A new acquire takes a [`Ticket`]. Normally it is admitted at once, at the cost of a few atomic
//! operations. It waits in the [`queue`] only during one of two backlogs:
//!
//! - The request threads are behind. The [`monitor`] detects that, and then admits only as many requests
//!   as those threads can serve.
//! - Many acquires are undecided, and most acquires of this [`Flow`] are being rejected. Such a *retry loop*
//!   gets a *window*: it may have only one batch's worth of undecided acquires. Its rejections also
//!   [yield](AdmissionControl::yield_if_retry_loop) to all other work. The relayed items of batches get a
//!   window too.
//!
//! For example, a node can serve 100 acquires a second. One lane sends 500, and another sends 10. The
//! second lane is served at once, and the first gets the other 90. Its remaining requests wait here,
//! where they cost nothing, until they are rejected at their deadlines.
//!
//! Invariants:
//!
//! - Admission control grants nothing: it only delays the moment at which an acquire is submitted.
//! - Requests without a ticket, such as releases, never wait here.

mod clock;
mod cost;
mod flow;
mod monitor;
mod queue;
mod recent;
mod rotation;
#[cfg(test)]
mod tests;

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

/// The most undecided work of a retry loop if commits are quick: one full batch.
const WINDOW: u32 = 32;
/// The window grows by [`WINDOW`] for each such interval that a commit takes.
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

/// The rejection of a request that was not admitted in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shed {
    pub retry_after: Duration,
}

/// The admission control of a node.
#[derive(Debug, Default)]
pub struct AdmissionControl {
    pub report: OverloadReport,
    queue: Mutex<Queue>,
    /// The requests whose leases wait in another region. Their polls need no ticket.
    relayed_waiters: Mutex<Recent>,
    /// Lets the retry loops continue one rejection at a time.
    retry_loops: tokio::sync::Mutex<()>,
    /// Copies of the queue's state, so that a request without a backlog takes no lock.
    is_engaged: AtomicBool,
    is_throttled: AtomicBool,
    is_monitored: AtomicBool,
    round: RoundClock,
    /// Responses of any kind. Wraps around.
    responses: AtomicU32,
    /// The tokens of the acquires that were read since the last timed round.
    read: AtomicU32,
    /// The work of the requests that wait for admission or for their decision.
    undecided: AtomicU32,
}

impl AdmissionControl {
    /// Returns true if new work must wait for tokens, because the request threads have a backlog.
    pub fn is_throttled(self: &Arc<Self>) -> bool {
        if !self.is_throttled.load(Relaxed) && self.is_behind() {
            self.with_queue(|queue, _| queue.tokens = queue.tokens.or(Some(0)));
            monitor::start(self);
        }
        self.is_throttled.load(Relaxed)
    }

    /// Returns true if the current round is too long. Starts timing one if that is due.
    fn is_behind(self: &Arc<Self>) -> bool {
        let (is_monitored, age) = (self.is_monitored.load(Relaxed), self.round.age(Instant::now()));
        if !is_monitored && age >= monitor::INTERVAL {
            monitor::start(self);
        }
        is_monitored && age >= monitor::ROUND_MAX
    }

    /// Returns false while no request can have to wait.
    fn is_engaged(&self) -> bool {
        self.is_engaged.load(Relaxed)
    }

    /// Counts work of the request threads.
    pub fn count_response(&self) {
        self.responses.fetch_add(1, Relaxed);
    }

    /// If the flow is a retry loop, waits until all other work that is ready has run. However many requests wait
    /// here, only one continues before the sockets are polled again.
    pub async fn yield_if_retry_loop(&self, flow: impl FnOnce() -> Flow) {
        if self.is_engaged() && self.queue.lock().is_retry_loop(&flow()) {
            // The threads are not idle, so the flow's window must not widen.
            self.count_response();
            let _alone = self.retry_loops.lock().await;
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

    /// Issues the ticket for a request with `items` acquires. Returns `None` for an exempt request that
    /// might have to wait.
    pub fn issue_ticket(
        self: &Arc<Self>,
        flow: Flow,
        items: usize,
        stage: Stage,
        is_exempt: impl FnOnce() -> bool,
    ) -> Option<Ticket<'_>> {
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
        Some(Ticket { control: self, flow, work: cost.work, arrival, start })
    }

    /// Limits a flow to its window if too many acquires are undecided, whatever their outcomes.
    pub fn hold(self: &Arc<Self>, flow: &Flow, commit_time: impl FnOnce() -> Duration) {
        if let Some(window) = self.window_under_backlog(commit_time) {
            self.with_queue(|queue, now| queue.hold(flow, window, now));
            monitor::start(self);
        }
    }

    /// Returns the window of a retry loop, if twice as much is undecided on this node.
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

/// Tracks a request from its arrival until its decision.
#[derive(Debug)]
pub struct Ticket<'a> {
    control: &'a Arc<AdmissionControl>,
    flow: Flow,
    work: u32,
    /// Set if the request has entered the queue.
    arrival: Option<Arrival>,
    start: Option<oneshot::Receiver<()>>,
}

impl Ticket<'_> {
    pub fn must_wait(&self) -> bool {
        self.start.is_some()
    }

    /// Waits until the request is admitted.
    ///
    /// # Errors
    /// The request must be shed now for its rejection to arrive by `answer_by`. A rejection costs the
    /// node too, so the retries are spread over the time that the flow's backlog needs.
    pub async fn wait(&mut self, answer_by: tokio::time::Instant) -> Result<(), Shed> {
        let Some(mut start) = self.start.take() else { return Ok(()) };
        let round = self.control.queue.lock().usual_round;
        let margin = REJECTION_ROUNDS * round.clamp(monitor::ROUND_MAX, REJECTION_ROUND_MAX);
        // The other requests of this round must enter the queue first, to show which flows are heavy.
        let soonest = answer_by.min(tokio::time::Instant::now() + monitor::INTERVAL);
        let early = answer_by.checked_sub(margin).unwrap_or(answer_by).max(soonest);
        // In a light flow, the oldest request is about to start.
        let is_light = || !self.control.queue.lock().is_heavy(&self.flow);
        if timeout_at(early, &mut start).await.is_ok()
            || (is_light() && timeout_at(answer_by, start).await.is_ok())
        {
            return Ok(());
        }
        let backlog = self.control.queue.lock().backlog(&self.flow).clamp(RETRY_MIN, RETRY_MAX);
        Err(Shed { retry_after: rand::random_range(RETRY_MIN..=backlog) })
    }

    /// Counts decisions on the request's acquires. `commit_time` returns the time that the disk and the
    /// network need for a commit.
    pub fn count(&self, accepted: u32, rejected: u32, commit_time: impl FnOnce() -> Duration) {
        let window =
            (rejected > accepted).then(|| self.control.window_under_backlog(commit_time)).flatten();
        if window.is_none() && self.arrival.is_none() {
            return;
        }
        let decisions = Decisions { accepted, rejected, window };
        self.control.with_queue(|queue, now| queue.count(&self.flow, decisions, now));
        monitor::start(self.control);
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.control.undecided.fetch_sub(self.work, Relaxed);
        if let Some(arrival) = self.arrival {
            self.control.with_queue(|queue, _| queue.leave(&self.flow, arrival, self.work));
        }
    }
}
