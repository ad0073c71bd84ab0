//! Replaces the usage of a rate limit or of a lane's part of it, for an administrator.

use crate::limit::{Counter, Debt, Usage};
use crate::model::numbers::scale;
use crate::model::spec::Rule;
use crate::model::time::LogTime;

/// The step by which setting the usage advances a counter's epoch. A conversion advances it by 1, so
/// the two can be told apart.
const EPOCH_STEP: u32 = 1 << 16;

impl Counter {
    /// Counts exactly `used` units, as of now. Earlier charges can no longer be refunded, and the
    /// debits from observations end. The pace stays.
    pub fn set_used(&mut self, rule: Rule, used: u64, debt: Debt, now: LogTime) {
        self.usage.set(rule, used, debt, now);
        self.epoch = self.epoch.wrapping_add(EPOCH_STEP);
        self.gate.iter_mut().for_each(|gate| gate.set_used(used, now));
        self.gate.take_if(|gate| gate.tidy(&self.usage, now));
    }

    /// Returns true if the counter has been converted to another spec since it had this epoch.
    pub fn is_converted_since(&self, epoch: u32) -> bool {
        !self.epoch.wrapping_sub(epoch).is_multiple_of(EPOCH_STEP)
    }

    /// The units in use, without those of the gate.
    pub fn used(&self, rule: Rule, now: LogTime) -> u64 {
        self.usage.used(rule, now)
    }

    /// Scales the usage down to at most `most` units. The rest ends when it would have.
    pub fn lower_to(&mut self, rule: Rule, most: u64, now: LogTime) {
        let used = self.used(rule, now);
        match &mut self.usage {
            _ if used <= most => {}
            Usage::Window(window) => window.map_units(|units| scale(units, most, used)),
            Usage::Fixed(fixed) => fixed.set(most),
            usage @ (Usage::Bucket(_) | Usage::Concurrency(_)) => {
                usage.refill(rule, used - most, now);
            }
        }
    }
}

impl Usage {
    /// Replaces the usage. A fixed window stays in its period.
    pub(super) fn set(&mut self, rule: Rule, used: u64, debt: Debt, now: LogTime) {
        match self {
            Self::Fixed(fixed) => fixed.set(used),
            Self::Bucket(_) | Self::Window(_) => *self = Self::holding(rule, used, now),
            Self::Concurrency(_) => {}
        }
        if debt == Debt::Capped {
            self.cap_backlog(rule);
        }
    }
}
