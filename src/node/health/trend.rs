//! Tells a lasting delay from a single stall.
//!
//! Samples are averaged over periods of four seconds, and the last five periods are kept. A stall of
//! three seconds touches at most two of them, so it raises the worst period, but not the median.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const PERIOD: Duration = Duration::from_secs(4);
const PERIODS: usize = 5;
/// A period is dropped after this long, even if no samples have followed it.
const AGE_MAX: Duration = Duration::from_secs(60);

/// A delay over the recent periods. It is zero until enough samples exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delay {
    /// The mean that a majority of the periods have reached.
    pub lasting: Duration,
    /// The mean of the worst period.
    pub worst: Duration,
}

/// The recent samples of one delay.
#[derive(Debug, Default)]
pub struct Trend {
    /// The periods that have samples, newest first.
    periods: VecDeque<Period>,
}

#[derive(Debug)]
struct Period {
    start: Instant,
    sum: Duration,
    count: u32,
}

impl Trend {
    pub fn record(&mut self, sample: Duration, now: Instant) {
        match self.periods.front_mut().filter(|open| now < open.start + PERIOD) {
            Some(open) => (open.sum, open.count) = (open.sum + sample, open.count + 1),
            None => {
                self.periods.truncate(PERIODS);
                self.periods.push_front(Period { start: now, sum: sample, count: 1 });
            }
        }
    }

    pub fn delay(&self, now: Instant) -> Delay {
        let is_complete = |period: &&Period| (PERIOD..AGE_MAX).contains(&(now - period.start));
        let periods = self.periods.iter().filter(is_complete).take(PERIODS);
        let mut means: Vec<Duration> = periods.map(|period| period.sum / period.count).collect();
        means.sort_unstable_by(|one, other| other.cmp(one));
        let nth = |index: usize| means.get(index).copied().unwrap_or_default();
        Delay { lasting: nth(PERIODS / 2), worst: nth(0) }
    }
}
