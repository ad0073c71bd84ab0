//! A fixed window: the units charged in the current calendar period.

use serde::{Deserialize, Serialize};

use crate::model::time::LogTime;

/// The suggested wait when the end of the period is unknown or past, so that a reset is imminent.
const IMMINENT_US: u64 = 100_000;

/// The state of a fixed window.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fixed {
    /// Identifies the period in which `used` was counted, and marks its charges. 0 stands for
    /// whichever period is current.
    pub generation: u64,
    pub used: u64,
    /// The estimated end of the period. Only an early rejection depends on it.
    pub ends_at: LogTime,
}

impl Fixed {
    /// Moves the window to a period, which resets it unless it is the one being counted.
    pub fn enter(&mut self, generation: u64, ends_at: LogTime) {
        let is_same = self.generation == 0 || self.generation == generation;
        *self = Self { generation, ends_at, used: if is_same { self.used } else { 0 } };
    }

    pub fn fits(&self, quota: u64, amount: u128) -> bool {
        amount.saturating_add(self.used.into()) <= quota.into()
    }

    pub fn resets_in_us(&self, now: LogTime) -> u64 {
        if now < self.ends_at { self.ends_at.since_us(now) } else { IMMINENT_US }
    }

    /// Estimates the microseconds from `now` until `amount` has fit. It may exceed the quota.
    pub fn fits_in_us(&self, quota: u64, period_us: u64, amount: u128, now: LogTime) -> u64 {
        let later = amount.saturating_sub(quota.saturating_sub(self.used).into());
        let Some(periods) = later.checked_sub(1).map(|later| later / u128::from(quota.max(1)))
        else {
            return 0;
        };
        let periods_us = u64::try_from(periods).unwrap_or(u64::MAX).saturating_mul(period_us);
        self.resets_in_us(now).saturating_add(periods_us)
    }

    /// Charges `cost` and returns its mark.
    pub fn charge(&mut self, cost: u64) -> u128 {
        self.used = self.used.saturating_add(cost);
        self.generation.into()
    }

    /// Refunds up to `amount` of a charge of this period. Returns the units refunded.
    pub fn refund(&mut self, mark: u128, amount: u64) -> u64 {
        let amount = if mark == u128::from(self.generation) { amount.min(self.used) } else { 0 };
        self.used -= amount;
        amount
    }

    /// Debits up to `amount`, keeping usage within twice the quota. Returns the units debited.
    pub fn debit(&mut self, quota: u64, amount: u64) -> u64 {
        let amount = amount.min(quota.saturating_mul(2).saturating_sub(self.used));
        self.charge(amount);
        amount
    }
}
