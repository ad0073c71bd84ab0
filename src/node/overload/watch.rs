//! Detects a standing backlog on the request threads, and drives the queue while it is in use.
//!
//! A *probe* is a task that lets everything that is ready run before it. It sees a backlog if that
//! takes long, and requests were handled meanwhile. The backlog stands if the next probe, which
//! follows at once, sees it too. A stall of the process delays only one probe, and a slow disk or a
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
/// A thread's own queue overflows into the runtime's, which then has at least this many tasks.
const OVERFLOW_TASKS: usize = 128;
/// The time between two probes without a backlog, with and without a throttle.
const INTERVAL_THROTTLED: Duration = Duration::from_millis(2);
const INTERVAL: Duration = Duration::from_millis(50);
/// The throttle is removed when it has had no use for this long. The queue is swept as often.
const CALM: Duration = Duration::from_secs(1);

/// Starts the watch unless it is running. It ends as soon as the queue is not in use.
pub fn start(turns: &Arc<Turns>) {
    if !turns.is_watched.swap(true, Relaxed) {
        tokio::spawn(run(Arc::clone(turns)));
    }
}

async fn run(turns: Arc<Turns>) {
    let mut watch = Watch::new(Instant::now(), turns.events.load(Relaxed));
    loop {
        let probe = probe(&turns).await;
        let is_needed = turns.with_queue(|queue, now| {
            watch.apply(queue, probe, turns.events.load(Relaxed), now);
            turns.report.observe(queue.has_waiters(), now, || queue.heaviest());
            let is_needed =
                probe.has_backlog() || queue.is_engaged() || turns.report.is_overloaded();
            // Under the lock, so that a request that engages the queue sees it.
            turns.is_watched.store(is_needed, Relaxed);
            is_needed
        });
        if !is_needed {
            return;
        }
        if !probe.has_backlog() {
            let interval = if turns.is_throttled() { INTERVAL_THROTTLED } else { INTERVAL };
            tokio::time::sleep(interval).await;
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
    had_backlog: bool,
    /// The time and the count of events at the end of the last probe.
    last: (Instant, u32),
    throttle_used: Instant,
    swept: Instant,
}

impl Watch {
    pub fn new(now: Instant, events: u32) -> Self {
        Self { had_backlog: false, last: (now, events), throttle_used: now, swept: now }
    }

    pub fn apply(&mut self, queue: &mut Queue, probe: Probe, events: u32, now: Instant) {
        let (before, events_before) = std::mem::replace(&mut self.last, (now, events));
        let had_backlog = std::mem::replace(&mut self.had_backlog, probe.has_backlog());
        let (is_standing, lacks_tokens) =
            (had_backlog && probe.has_backlog(), queue.lacks_tokens());
        match &mut queue.throttle {
            None if is_standing => {
                let per_s = f64::from(probe.arrived) / probe.time.as_secs_f64();
                queue.throttle = Some(Throttle::new(per_s, now));
            }
            Some(throttle) if is_standing => throttle.slow_down(probe.events),
            Some(throttle) if lacks_tokens && !probe.has_backlog() => {
                throttle.speed_up(now - before, events == events_before);
            }
            Some(_) | None => {}
        }
        if is_standing || lacks_tokens {
            self.throttle_used = now;
        }
        queue.throttle.take_if(|_| now - self.throttle_used >= CALM);
        if now - self.swept >= CALM {
            self.swept = now;
            tracing::debug!(per_s = queue.throttle.map(|it| it.per_s()), "turns are in use");
            queue.sweep(now);
        }
        queue.deal(now);
    }
}
