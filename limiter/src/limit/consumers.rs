//! The largest consumers of a metered limit, which decide who may borrow its headroom.
//!
//! For example, the lane `batch` takes 475 of 500 requests a minute at once. The other 25 are the
//! headroom, which `batch` cannot have. A request with a higher priority may borrow from it, and so may
//! the lane `chat`, which sends two a second. Their requests count in the window, so `batch` repays them.
//!
//! Consumers are compared by their *peak*: the most that they took in an eighth of the last window. By
//! their totals, a steady lane could not be told from one of several lanes that share a burst.
//!
//! Lanes cannot keep this count, because a lane is evicted with its last lease. Only the largest
//! consumers are kept: a new one takes over the count of the smallest, as in Space-Saving (A. Metwally
//! et al., 2005). So the peak of a consumer is never underestimated.

use serde::{Deserialize, Serialize};

use crate::limit::window::{Window, WindowRates};
use crate::model::time::LogTime;

/// The most consumers that are kept.
pub(crate) const CONSUMERS_MAX: usize = 8;
/// The parts of a window, the fullest of which is the peak.
const STEPS: u64 = 8;

/// One priority of one lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Consumer {
    /// The hash of the lane's name.
    pub lane: u64,
    pub priority: u8,
    pub weight: u64,
}

/// The loads that were granted in the window before the last grant. Empty below feature level 6.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Consumers(Vec<(Consumer, Window)>);

impl Consumers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn count(&mut self, consumer: Consumer, cost: u64, window_us: u64, now: LogTime) {
        let rates = WindowRates { quota: u64::MAX, window_us };
        let step_us = window_us.div_ceil(STEPS).max(1);
        let step = LogTime(now.0 / step_us * step_us);
        self.0.retain_mut(|(_, window)| {
            window.expire(rates, step);
            window.peak() > 0
        });
        if self.position(consumer).is_none() {
            self.0.reserve_exact(1);
            self.0.push((consumer, Window::default()));
        }
        if let Some(entry) = self.position(consumer).and_then(|nth| self.0.get_mut(nth)) {
            entry.0 = consumer;
            entry.1.charge(rates, cost, step);
        }
    }

    /// The count of a consumer: its own, or else the smallest one of a full table.
    fn position(&self, consumer: Consumer) -> Option<usize> {
        let is_own = |(known, _): &(Consumer, _)| {
            (known.lane, known.priority) == (consumer.lane, consumer.priority)
        };
        let smallest = || {
            let counts = self.0.iter().enumerate().filter(|_| self.0.len() >= CONSUMERS_MAX);
            counts.min_by_key(|(_, (_, window))| window.peak()).map(|(nth, _)| nth)
        };
        self.0.iter().position(is_own).or_else(smallest)
    }

    /// The peak of a consumer for its weight.
    pub fn served(&self, consumer: Consumer) -> u128 {
        let entry = self.position(consumer).and_then(|nth| self.0.get(nth));
        let units = entry.map_or(0, |(_, window)| window.peak());
        (u128::from(units) << 16) / u128::from(consumer.weight.max(1))
    }

    /// The peak of a consumer if that is at least twice as high as even usage would give, and else 0.
    pub fn burst(&self, consumer: Consumer) -> u64 {
        let Some((_, window)) = self.position(consumer).and_then(|nth| self.0.get(nth)) else {
            return 0;
        };
        if window.peak() >= window.total() / (STEPS / 2) { window.peak() } else { 0 }
    }

    /// Returns true if a consumer has a higher priority than another, or less than half its peak.
    pub fn is_behind(&self, consumer: Consumer, other: Consumer) -> bool {
        let is_same = (consumer.lane, consumer.priority) == (other.lane, other.priority);
        !is_same
            && (consumer.priority, 2 * self.served(consumer)) < (other.priority, self.served(other))
    }

    /// Returns true if a consumer may borrow the headroom.
    pub fn lend_to(&self, consumer: Consumer) -> bool {
        let largest =
            self.0.iter().max_by_key(|(known, window)| window.peak() / known.weight.max(1));
        largest.is_some_and(|(largest, _)| self.is_behind(consumer, *largest))
    }
}
