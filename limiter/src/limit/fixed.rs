//! A fixed window: the units charged in the current calendar period.
//!
//! A calendar can return to a period that it left early, as after a wrong clock. While that is
//! possible, a reset does not erase the usage, but files it under its generation. For example:
//!
//! | Step | Generation | Counts from | `used` | Earlier usage |
//! |---|--:|--:|--:|---|
//! | December has used 10 | 1 | 1 | 10 | |
//! | The clock jumps to June | 2 | 2 | 0 | 10 in generation 1 |
//! | A grant charges 3 | 2 | 2 | 3 | 10 in generation 1 |
//! | The clock is corrected | 2 | 1 | 13 | 10 in generation 1, which `used` includes |
//! | January begins | 3 | 3 | 0 | |

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::level::LEVEL_EDITS;
use crate::model::stored::stored;
use crate::model::time::LogTime;

/// The suggested wait when the end of the period is unknown or past, so that a reset is imminent.
const IMMINENT_US: u64 = 100_000;

/// The current period of a calendar, as a fixed window sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period {
    pub generation: u64,
    pub ends_at: LogTime,
    /// `None` if the usage of earlier generations no longer matters.
    pub horizon: Option<Horizon>,
}

/// The earlier generations whose usage counts, or may count again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Horizon {
    /// The first generation that counts in the current period.
    pub counts_from: u64,
    /// The first generation that counts in a period to which the calendar can return.
    pub kept_from: u64,
    /// The time from which the calendar can return to none.
    pub kept_until: LogTime,
}

/// The usage of the generations within a horizon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Earlier {
    horizon: Horizon,
    /// Pairs of a generation and its units, oldest first.
    usage: Vec<(u64, u64)>,
}

impl Earlier {
    /// The units that count in the current period.
    fn counted(&self) -> u64 {
        let counted = self.usage.iter().filter(|(of, _)| *of >= self.horizon.counts_from);
        counted.fold(0, |sum, (_, units)| sum.saturating_add(*units))
    }

    /// The units of a generation. In a full list, a later one takes over those of the oldest, so
    /// that they count at least wherever they should.
    fn units_mut(&mut self, generation: u64) -> Option<&mut u64> {
        if let Err(nth) = self.usage.binary_search_by_key(&generation, |(of, _)| *of) {
            self.usage.insert(nth, (generation, 0));
        }
        if self.usage.len() > caps::EARLIER_PERIODS_MAX {
            let (_, oldest) = self.usage.remove(0);
            self.usage.first_mut().into_iter().for_each(|it| it.1 = it.1.saturating_add(oldest));
        }
        self.usage.iter_mut().find(|(of, _)| *of >= generation).map(|(_, units)| units)
    }
}

/// The state of a fixed window.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Fixed {
    /// Identifies the period in which `used` was counted, and marks its charges. 0 stands for
    /// whichever period is current.
    pub generation: u64,
    pub used: u64,
    /// The estimated end of the period. Only an early rejection depends on it.
    pub ends_at: LogTime,
    /// `None` unless the calendar has left a period early.
    earlier: Option<Box<Earlier>>,
}
stored!(Fixed: [] generation [used, ends_at] { 1: earlier since LEVEL_EDITS });

impl Fixed {
    /// A window that counts `used` units in whichever period is current.
    pub fn holding(used: u64) -> Self {
        Self { used, ..Self::default() }
    }

    /// The period that it is in. It has a horizon only while the window has earlier usage.
    pub fn period(&self) -> Period {
        let horizon = self.earlier.as_ref().map(|earlier| earlier.horizon);
        Period { generation: self.generation, ends_at: self.ends_at, horizon }
    }

    /// Moves the window to a period, which resets it unless it is the one being counted. It then
    /// counts the earlier usage that belongs to that period.
    pub fn enter(&mut self, Period { generation, ends_at, horizon }: Period) {
        let before = self.earlier.take().filter(|_| self.generation != 0);
        let included = before.as_deref().map_or(0, Earlier::counted);
        let is_same = self.generation == 0 || self.generation == generation;
        let earlier = horizon.map(|horizon| {
            let usage = before.map(|before| before.usage).unwrap_or_default();
            let mut earlier = Earlier { horizon, usage };
            if !is_same && let Some(units) = earlier.units_mut(self.generation) {
                *units = units.saturating_add(self.used.saturating_sub(included));
            }
            earlier.usage.retain(|(of, _)| *of >= horizon.kept_from);
            earlier
        });
        let earlier = earlier.filter(|earlier| !earlier.usage.is_empty()).map(Box::new);
        let counted = earlier.as_deref().map_or(0, Earlier::counted);
        let used = match (is_same, counted.checked_sub(included)) {
            (false, _) => counted,
            (true, Some(more)) => self.used.saturating_add(more),
            (true, None) => self.used.saturating_sub(included - counted),
        };
        *self = Self { generation, used, ends_at, earlier };
    }

    /// The units of an earlier generation within the horizon, which does not count now.
    pub fn earlier_mut(&mut self, generation: u64, horizon: Horizon) -> Option<&mut u64> {
        let new = || Box::new(Earlier { horizon, usage: Vec::new() });
        self.earlier.get_or_insert_with(new).units_mut(generation)
    }

    /// Keeps the units that count now, and lets no others return.
    pub fn forget_earlier(&mut self) {
        self.earlier = None;
    }

    /// Counts exactly `used` units, also after a return. The horizon stays, for the parts of lanes.
    pub fn set(&mut self, used: u64) {
        self.used = used;
        self.earlier.iter_mut().flat_map(|it| &mut it.usage).for_each(|(_, units)| *units = 0);
    }

    /// The time, possibly past, until which earlier usage can return.
    pub fn returns_until(&self) -> LogTime {
        let earlier = self.earlier.as_ref().filter(|it| it.usage.iter().any(|(_, n)| *n > 0));
        earlier.map_or(LogTime(0), |earlier| earlier.horizon.kept_until)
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
