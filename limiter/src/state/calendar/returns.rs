//! The periods that a calendar has left early, and whose usage returns with them.
//!
//! A period counts the usage of all generations from its first one on. Suppose that December is
//! generation 1, and that a wrong clock resets the calendar for June, as generation 2. When the
//! calendar returns to December, it stays in generation 2, but counts from generation 1 again. Fixed
//! windows keep the usage of generation 1 for as long as that can happen.
//!
//! An outage that spans the end of a period looks the same to the core. The usage is then kept in
//! vain, until log time reaches that end.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::fixed::{Fixed, Horizon, Period};
use crate::model::time::LogTime;
use crate::state::calendar::CurrentPeriod;

/// The part of a calendar that only periods which end early need.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Returns {
    /// After a return: the first generation of the current period.
    counts_from: Option<u64>,
    left: Vec<LeftPeriod>,
}

/// A period that the calendar has left before its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct LeftPeriod {
    number: i64,
    counts_from: u64,
    /// The time from which no clock that is right can show it.
    until: LogTime,
}

impl CurrentPeriod {
    /// The first generation whose usage counts in this period.
    #[must_use]
    pub fn counts_from(&self) -> u64 {
        self.returns.counts_from.unwrap_or(self.generation)
    }

    /// The first generation of another period, if the calendar can return to that.
    pub(crate) fn left_counts_from(&self, number: i64, now: LogTime) -> Option<u64> {
        let mut left = self.returns.left.iter();
        left.find(|it| it.number == number && now < it.until).map(|it| it.counts_from)
    }

    /// Goes from the period `from` to the period `to`, before the generation and the end change.
    pub(super) fn leave(
        &mut self,
        from: i64,
        to: i64,
        is_on_time: bool,
        is_reset: bool,
        now: LogTime,
    ) {
        let until = self.ends_at.after_ms(caps::CLOCK_SKEW_MS);
        let this = LeftPeriod { number: from, counts_from: self.counts_from(), until };
        let resumed = self.left_counts_from(to, now).filter(|_| !is_on_time);
        let Returns { counts_from, left } = &mut self.returns;
        *counts_from = resumed.or(counts_from.filter(|_| !is_reset));

        left.extend((!is_on_time).then_some(this));
        // The later periods of a wrong clock are refuted once a period has begun on time.
        left.retain(|it| now < it.until && (it.number < to || (it.number > to && !is_on_time)));
        left.truncate(caps::EARLIER_PERIODS_MAX);
    }

    pub(crate) fn horizon(&self) -> Option<Horizon> {
        let (counts_from, left) = (self.counts_from(), self.returns.left.iter());
        (self.returns != Returns::default()).then(|| Horizon {
            counts_from,
            kept_from: left.clone().map(|it| it.counts_from).fold(counts_from, Ord::min),
            kept_until: left.map(|it| it.until).max().unwrap_or_default(),
        })
    }

    pub(super) fn for_windows(&self) -> Period {
        Period { generation: self.generation, ends_at: self.ends_at, horizon: self.horizon() }
    }

    /// Returns true if entering this period would not change a fixed window.
    pub(super) fn is_counted_by(&self, fixed: &Fixed) -> bool {
        let Period { generation, ends_at, horizon } = fixed.period();
        (generation, ends_at) == (self.generation, self.ends_at)
            && (horizon.is_none() || horizon == self.horizon())
    }
}
