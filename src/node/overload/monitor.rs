//! Times the rounds of the request threads, and gives out the tokens of each round.
//!
//! A *round* is the time in which everything that is ready runs once. The monitor measures it by
//! yielding. A slow disk or a distant region lengthens no round, because no thread waits for them.
//!
//! While a round is too long, new acquires wait. Each later round then starts only as many of them as
//! keep the rounds short. So a request that needs no ticket waits for a few rounds at any load.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use super::AdmissionControl;
use super::queue::{Queue, SWEEP_INTERVAL};

/// A longer round is a backlog.
pub const ROUND_MAX: Duration = Duration::from_millis(25);
/// At most one round in each such interval is timed, and gets tokens.
pub const INTERVAL: Duration = Duration::from_millis(10);
/// The tokens grow by at most this factor in each round. They grow slowly, because much of the work for
/// an acquire, such as its release, comes in later rounds.
const GROWTH_MAX: f64 = 1.3;
/// The lone requests that may start without a token in each round.
const CREDIT: u32 = 2;
/// Each round gets a token for this many responses, so that a flood of reads cannot stop all acquires.
const RESPONSES_PER_TOKEN: u32 = 8;
/// A thread's own queue overflows into the runtime's, which then has at least this many tasks.
const OVERFLOW_TASKS: usize = 128;
/// A round that is this quick, and has no responses, has found the request threads idle.
const IDLE_TIME: Duration = Duration::from_millis(2);
/// The rounds of about this much time count for their average.
const AVERAGE_TIME: Duration = Duration::from_millis(500);
/// The time between two checks of the windows.
const WIDEN_INTERVAL: Duration = Duration::from_millis(25);

/// Starts the monitor unless it is running. It ends as soon as the queue is not in use.
pub fn start(control: &Arc<AdmissionControl>) {
    if !control.is_monitored.swap(true, Relaxed) {
        control.round.begin(Instant::now());
        tokio::spawn(run(Arc::clone(control)));
    }
}

async fn run(control: Arc<AdmissionControl>) {
    let mut monitor = Monitor::new(Instant::now());
    loop {
        let round = time_round(&control).await;
        let pause = control.with_queue(|queue, now| {
            monitor.apply(queue, round, now);
            let report = &control.report;
            report.observe(queue.has_waiters(), now, || queue.heaviest());
            let is_needed = queue.is_engaged() || report.is_overloaded();
            let pause =
                if is_needed { INTERVAL.saturating_sub(round.time) } else { Duration::ZERO };
            control.round.begin(now + pause);
            // Under the lock, so that a request that engages the queue sees it.
            control.is_monitored.store(is_needed, Relaxed);
            is_needed.then_some(pause)
        });
        match pause {
            None => return,
            Some(Duration::ZERO) => {}
            Some(pause) => tokio::time::sleep(pause).await,
        }
    }
}

/// The work that ran ahead of the monitor.
#[derive(Debug, Clone, Copy)]
pub struct Round {
    pub time: Duration,
    pub responses: u32,
    /// The tokens of the acquires that were read since the last timed round.
    pub read: u32,
}

async fn time_round(control: &AdmissionControl) -> Round {
    let (began, metrics) = (Instant::now(), Handle::current().metrics());
    let responses = control.responses.load(Relaxed);
    // The first yield polls the sockets, and the second runs the tasks that this has woken.
    tokio::task::yield_now().await;
    tokio::task::yield_now().await;
    while metrics.global_queue_depth() >= OVERFLOW_TASKS && began.elapsed() < ROUND_MAX {
        tokio::task::yield_now().await;
    }
    let responses = control.responses.load(Relaxed).wrapping_sub(responses);
    Round { time: began.elapsed(), responses, read: control.read.swap(0, Relaxed) }
}

/// Sets the queue's tokens from the rounds. This type is given its clock.
#[derive(Debug)]
pub struct Monitor {
    /// The tokens of the last round, or 0 if they were unlimited.
    tokens: u32,
    swept: Instant,
    /// The time of the last check of the windows, and true if all rounds since then were idle.
    widened: (Instant, bool),
}

impl Monitor {
    pub fn new(now: Instant) -> Self {
        Self { tokens: 0, swept: now, widened: (now, false) }
    }

    pub fn apply(&mut self, queue: &mut Queue, round: Round, now: Instant) {
        let is_idle = round.responses == 0 && round.time < IDLE_TIME;
        self.widened.1 &= is_idle;
        if now - self.widened.0 >= WIDEN_INTERVAL {
            queue.widen(self.widened.1);
            self.widened = (now, is_idle);
        }
        if now - self.swept >= SWEEP_INTERVAL {
            self.swept = now;
            queue.sweep(now);
        }

        let weight = round.time.max(INTERVAL).div_duration_f64(AVERAGE_TIME).min(1.0);
        queue.usual_round = queue.usual_round.mul_f64(1.0 - weight) + round.time.mul_f64(weight);

        let is_long = round.time >= ROUND_MAX;
        if is_long || queue.tokens.is_some() {
            self.tokens = self.next_tokens(round, queue.tokens.unwrap_or(0));
            (queue.tokens, queue.credit) = (Some(self.tokens), CREDIT);
        }
        queue.dispatch();
        if round.time < ROUND_MAX / 2 && !queue.lacks_tokens() {
            (self.tokens, queue.tokens, queue.usual_round) = (0, None, Duration::ZERO);
        }
    }

    /// Scales the tokens that a round has used, so that the next one takes [`ROUND_MAX`].
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    fn next_tokens(&self, round: Round, left: u32) -> u32 {
        let used = if self.tokens == 0 { round.read } else { self.tokens.saturating_sub(left) };
        let factor = ROUND_MAX.div_duration_f64(round.time).min(GROWTH_MAX);
        let scaled = f64::from(used) * factor;
        let tokens = if factor > 1.0 { scaled.ceil() } else { scaled } as u32;
        tokens.max(1 + round.responses / RESPONSES_PER_TOKEN)
    }
}
