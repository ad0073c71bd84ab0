//! Detects a standing backlog on the request threads, and drives the queue while it is in use.
//!
//! A *probe* is a task that lets everything that is ready run before it. It sees a backlog if that
//! takes long, and requests were handled meanwhile. The backlog stands if the next probes, which
//! follow at once, see it too. A stall of the process delays only one probe, and a slow disk or a
//! distant region delays none.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use super::Turns;
use super::queue::Queue;
use super::throttle::Throttle;

/// A probe sees a backlog if it waits this long, and behind this many events.
const BACKLOG_TIME: Duration = Duration::from_millis(50);
const BACKLOG_EVENTS: u32 = 4;
/// A backlog stands once probes in a row have waited behind this many events. A slow node sees
/// shorter ones at any load.
const STANDING_EVENTS: u32 = 48;
/// A thread's own queue overflows into the runtime's, which then has at least this many tasks.
const OVERFLOW_TASKS: usize = 128;
/// Without a backlog there is one probe for each token, within these bounds.
const INTERVAL_MIN: Duration = Duration::from_millis(2);
const INTERVAL_MAX: Duration = Duration::from_millis(25);
/// A probe that is this quick has found the request threads idle.
const IDLE_TIME: Duration = Duration::from_millis(2);
/// The throttle is removed when it has had no use for this long. The queue is swept as often.
const CALM: Duration = Duration::from_secs(1);

/// Starts the watch unless it is running. It ends as soon as the queue is not in use.
pub fn start(turns: &Arc<Turns>) {
    if !turns.is_watched.swap(true, Relaxed) {
        tokio::spawn(run(Arc::clone(turns)));
    }
}

async fn run(turns: Arc<Turns>) {
    let mut watch = Watch::new(Instant::now());
    loop {
        let probe = probe(&turns).await;
        let interval = turns.with_queue(|queue, now| {
            watch.apply(queue, probe, now);
            let report = &turns.report;
            report.observe(queue.has_waiters(), now, || queue.heaviest());
            let is_needed = probe.has_backlog() || queue.is_engaged() || report.is_overloaded();
            // Under the lock, so that a request that engages the queue sees it.
            turns.is_watched.store(is_needed, Relaxed);
            is_needed.then(|| queue.throttle.map_or(INTERVAL_MAX, |it| it.token_interval()))
        });
        let Some(interval) = interval else { return };
        if !probe.has_backlog() {
            tokio::time::sleep(interval.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        }
    }
}

/// The work that ran ahead of one probe.
#[derive(Debug, Clone, Copy)]
pub struct Probe {
    pub time: Duration,
    pub events: u32,
    /// The cost of the requests that asked for a turn.
    pub arrived: u32,
}

impl Probe {
    fn plus(self, next: Self) -> Self {
        Self {
            time: self.time + next.time,
            events: self.events.saturating_add(next.events),
            arrived: self.arrived.saturating_add(next.arrived),
        }
    }

    fn is_idle(self) -> bool {
        self.events == 0 && self.time < IDLE_TIME
    }

    fn has_backlog(self) -> bool {
        self.time >= BACKLOG_TIME && self.events >= BACKLOG_EVENTS
    }
}

async fn probe(turns: &Turns) -> Probe {
    let (began, metrics) = (Instant::now(), Handle::current().metrics());
    let (events, arrived) = (turns.events.load(Relaxed), turns.arrived.load(Relaxed));
    // The first yield polls the sockets, and the second runs the tasks that this has woken.
    tokio::task::yield_now().await;
    tokio::task::yield_now().await;
    while metrics.global_queue_depth() >= OVERFLOW_TASKS && began.elapsed() < BACKLOG_TIME {
        tokio::task::yield_now().await;
    }
    Probe {
        time: began.elapsed(),
        events: turns.events.load(Relaxed).wrapping_sub(events),
        arrived: turns.arrived.load(Relaxed).wrapping_sub(arrived),
    }
}

/// Sets the queue's throttle from the probes.
#[derive(Debug)]
pub struct Watch {
    /// The sum of the probes in a row that have seen a backlog.
    backlog: Option<Probe>,
    probed: Instant,
    throttle_used: Instant,
    swept: Instant,
    /// When the windows were last checked, and whether all probes from then on were idle.
    widened: (Instant, bool),
}

impl Watch {
    pub fn new(now: Instant) -> Self {
        Self { backlog: None, probed: now, throttle_used: now, swept: now, widened: (now, false) }
    }

    pub fn apply(&mut self, queue: &mut Queue, probe: Probe, now: Instant) {
        let before = std::mem::replace(&mut self.probed, now);
        let sum = self.backlog.map(|sum| sum.plus(probe)).filter(|_| probe.has_backlog());
        self.backlog = sum.or(probe.has_backlog().then_some(probe));
        let standing = sum.filter(|sum| sum.events >= STANDING_EVENTS);
        let (is_standing, lacks_tokens) = (standing.is_some(), queue.lacks_tokens());
        if let Some(sum) = standing {
            let arrived_per_s = f64::from(sum.arrived) / sum.time.as_secs_f64();
            let throttle = queue.throttle.get_or_insert(Throttle::new(arrived_per_s, now));
            throttle.pause(probe.events.saturating_sub(probe.arrived), now);
        } else if let Some(throttle) = queue.throttle.as_mut().filter(|_| !probe.has_backlog()) {
            throttle.resume(now);
            if lacks_tokens {
                throttle.speed_up(now - before, probe.is_idle());
            }
        }
        if is_standing || lacks_tokens {
            self.throttle_used = now;
        }
        queue.throttle.take_if(|_| now - self.throttle_used >= CALM);
        self.widened.1 &= probe.is_idle();
        if now - self.widened.0 >= INTERVAL_MAX {
            queue.widen(self.widened.1);
            self.widened = (now, probe.is_idle());
        }
        if now - self.swept >= CALM {
            self.swept = now;
            let token_interval = queue.throttle.map(|throttle| throttle.token_interval());
            tracing::debug!(?token_interval, "acquires take turns");
            queue.sweep(now);
        }
        queue.deal(now);
    }
}
