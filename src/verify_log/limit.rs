//! Recounts one limit from its grants, refunds and debits.
//!
//! ```text
//!   concurrency      the sum of the held costs
//!   sliding_window   the sum of the charges in the last window
//!   fixed_window     the sum of the charges since the period first began
//!   token_bucket     the excess over the refill: e = max(0, e - quota * t / window) + charge
//! ```
//!
//! The excess is the worst case over all intervals that end now. A refund must not exceed it,
//! because what has drained has already made space for others. Only committed grants and new blocks
//! are checked against the bound, together with all reservations: debts and lowered quotas may
//! exceed it.

use std::collections::VecDeque;

use ratequeue_limiter::{
    Cost, CurrentPeriod, LEVEL_EDITS, LeaseId, LimitSpec, Load, LogTime, Rule, SPEND, caps,
};

/// The result of checking a bound.
#[derive(Debug, PartialEq, Eq)]
pub enum Check {
    Ok,
    Breach(String),
}

/// A held lease.
#[derive(Debug)]
pub struct Held {
    pub load: Load,
    /// The time of its latest charge.
    pub granted: LogTime,
}

/// The generations of a calendar that count in one period. There are several after a return from a
/// wrong clock. The default stands for an unknown period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Generations {
    pub first: u64,
    pub last: u64,
}

impl From<&CurrentPeriod> for Generations {
    fn from(period: &CurrentPeriod) -> Self {
        Self { first: period.counts_from(), last: period.generation }
    }
}

/// Returns true if a limit has a cap on debt at a feature level.
pub fn caps_debt(limit: &LimitSpec, level: u32) -> bool {
    level < LEVEL_EDITS || !is_spend(limit)
}

pub fn is_spend(limit: &LimitSpec) -> bool {
    matches!(&limit.cost, Cost::Dimension(name) if name.as_str() == SPEND)
}

/// The peak usage of a limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct Peak {
    pub units: u64,
    pub bound: u64,
    pub index: u64,
    pub breaches: u64,
}

/// The recount of one limit.
#[derive(Debug)]
pub struct Count {
    rule: Rule,
    /// The largest grant. It exceeds the capacity for a bucket with overdraft.
    max_cost: u64,
    used: Used,
    /// The units that blocks reserve.
    reserved: u64,
    /// True if refunds can be checked: the limit has no overdraft, was counted from its creation,
    /// and never changed.
    is_exact: bool,
    most: Peak,
}

#[derive(Debug)]
enum Used {
    /// Units that are held.
    Held(u64),
    /// Charges that may lie in the current window, oldest first, and their sum.
    Window { charges: VecDeque<Charge>, sum: u64 },
    /// The units of one calendar period, and those of the latest ones before it, each with its first
    /// generation.
    Fixed { sum: u64, period: Generations, earlier: VecDeque<(u64, u64)> },
    /// The excess at a time, in units multiplied by the window in microseconds.
    Bucket { excess: u128, at: LogTime },
}

#[derive(Debug)]
struct Charge {
    at: LogTime,
    /// `None` for a debit, which is never refunded.
    lease: Option<LeaseId>,
    units: u64,
}

impl Count {
    pub fn new(limit: &LimitSpec) -> Self {
        let (rule, max_cost) = (limit.rule, limit.max_cost());
        let most = Peak { bound: max_cost, ..Peak::default() };
        Self { rule, max_cost, used: Used::of(rule), reserved: 0, is_exact: !limit.overdraft, most }
    }

    /// Starts a count that its caller checks, and that accepts any refund.
    pub fn without_bound(rule: Rule) -> Self {
        let (used, most) = (Used::of(rule), Peak::default());
        Self { rule, max_cost: 0, used, reserved: 0, is_exact: false, most }
    }

    /// The units in use, rounded up.
    pub fn used_at(&mut self, now: LogTime) -> u64 {
        self.pass(now);
        self.used_units()
    }

    /// The units that will still be in use at a later time, rounded up.
    pub fn used_by(&self, later: LogTime) -> u64 {
        let window = window_us(self.rule);
        match &self.used {
            Used::Held(sum) | Used::Fixed { sum, .. } => *sum,
            Used::Window { charges, sum } => {
                let left = charges.iter().take_while(|charge| charge.at.after_us(window) <= later);
                left.fold(*sum, |sum, charge| sum.saturating_sub(charge.units))
            }
            &Used::Bucket { excess, at } => {
                Self { used: Used::Bucket { excess, at }, ..*self }.used_at(later)
            }
        }
    }

    /// The name of the rule in the API.
    pub fn rule(&self) -> &'static str {
        match self.rule {
            Rule::TokenBucket { .. } => "token_bucket",
            Rule::SlidingWindow { .. } => "sliding_window",
            Rule::FixedWindow { .. } => "fixed_window",
            Rule::Concurrency { .. } => "concurrency",
        }
    }

    pub fn most(&self) -> Peak {
        self.most
    }

    /// Switches to a new spec. Usage carries over if it is known and the algorithm is the same.
    pub fn change(&mut self, limit: &LimitSpec, at: LogTime, is_known: bool, caps_backlog: bool) {
        let rule = limit.rule;
        self.pass(at);
        self.is_exact &= is_known && rule == self.rule && !limit.overdraft;
        let carried = is_known
            && match (&mut self.used, rule) {
                (Used::Held(_), Rule::Concurrency { .. })
                | (Used::Fixed { .. }, Rule::FixedWindow { .. })
                | (Used::Window { .. }, Rule::SlidingWindow { .. }) => true,
                (Used::Bucket { excess, .. }, Rule::TokenBucket { window_ms, .. }) => {
                    let before = u128::from(window_us(self.rule)).max(1);
                    let window = u128::from(window_ms) * 1_000;
                    *excess =
                        *excess / before * window + (*excess % before * window).div_ceil(before);
                    true
                }
                (
                    Used::Held(_) | Used::Window { .. } | Used::Fixed { .. } | Used::Bucket { .. },
                    _,
                ) => false,
            };
        match &mut self.used {
            used if !carried => *used = Used::of(rule),
            // The calendar may be another one.
            Used::Fixed { earlier, .. } => earlier.clear(),
            Used::Held(_) | Used::Window { .. } | Used::Bucket { .. } => {}
        }
        if let (true, Used::Bucket { excess, .. }) = (caps_backlog, &mut self.used) {
            let most = u128::from(rule.capacity() + rule.quota()) * u128::from(window_us(rule));
            *excess = most.min(*excess);
        }
        (self.rule, self.max_cost) = (rule, limit.max_cost());
        self.most.bound = self.most.bound.max(self.max_cost);
    }

    /// Notes that refunds cannot be checked, for example because earlier charges are unknown.
    pub fn resume(&mut self) {
        self.is_exact = false;
    }

    /// Like [`Count::restart`], and lets no usage of an earlier period return.
    pub fn set(&mut self, units: u64, at: LogTime) {
        if let Used::Fixed { earlier, .. } = &mut self.used {
            earlier.clear();
        }
        self.restart(units, at);
    }

    /// Starts the count of a rate limit again, with `units` in use.
    pub fn restart(&mut self, units: u64, at: LogTime) {
        match &mut self.used {
            Used::Fixed { sum, .. } => *sum = 0,
            Used::Window { .. } | Used::Bucket { .. } => self.used = Used::of(self.rule),
            Used::Held(_) => return,
        }
        self.add(None, units, at);
    }

    /// Moves a fixed window to a period, which then counts the charges of all its generations.
    pub fn enter_period(&mut self, next: Generations) {
        let Used::Fixed { sum, period, earlier } = &mut self.used else { return };
        if next == *period {
            return;
        }
        if next == Generations::default()
            || (next.first > period.first && next.first <= period.last)
        {
            // The sums cannot be split between the two periods.
            earlier.clear();
        } else if *period != Generations::default() {
            earlier.push_back((period.first, *sum));
        }
        let returned = earlier.iter().filter(|(first, _)| *first >= next.first);
        *sum = returned.fold(0, |sum, (_, units)| sum.saturating_add(*units));
        earlier.retain(|(first, _)| *first < next.first);
        earlier.drain(..earlier.len().saturating_sub(caps::EARLIER_PERIODS_MAX));
        *period = next;
    }

    /// Returns true if a fixed window would enter a period by more than a plain reset.
    pub fn shares_usage_with(&self, next: Generations) -> bool {
        matches!(self.used, Used::Fixed { period, .. } if period != next && next.first <= period.last)
    }

    /// Sets the held cost of a concurrency limit.
    pub fn hold(&mut self, units: u64) {
        if let Used::Held(held) = &mut self.used {
            *held = units;
        }
    }

    /// Sets the units that blocks reserve.
    pub fn reserve(&mut self, units: u64) {
        self.reserved = units;
    }

    /// Charges a committed grant that may overdraw a bucket up to `overdraft` units in all.
    pub fn charge(
        &mut self,
        overdraft: u64,
        lease: LeaseId,
        units: u64,
        index: u64,
        at: LogTime,
        is_checked: bool,
    ) -> Check {
        self.add(Some(lease), units, at);
        let bound = self.rule.capacity().max(overdraft.min(self.max_cost));
        let used = self.measure(index);
        // A free grant cannot cause a breach.
        if units == 0 || !is_checked || used <= bound {
            return Check::Ok;
        }
        self.most.breaches += 1;
        Check::Breach(format!("{used} of {bound} units after the grant of {units}"))
    }

    /// Checks a new block of `units`, which [`Count::reserve`] has counted already.
    pub fn check_open(&mut self, units: u64, index: u64, at: LogTime, is_checked: bool) -> Check {
        self.pass(at);
        let (used, bound) = (self.measure(index), self.rule.capacity());
        if !is_checked || (units > 0 && used <= bound) {
            return Check::Ok;
        }
        self.most.breaches += 1;
        Check::Breach(format!("{used} of {bound} units after a block reserved {units}"))
    }

    /// Returns the units in use or reserved, and records a new peak.
    fn measure(&mut self, index: u64) -> u64 {
        let used = self.used_units().saturating_add(self.reserved);
        if used > self.most.units {
            (self.most.units, self.most.index) = (used, index);
        }
        used
    }

    /// Frees the concurrency of a lease.
    pub fn release(&mut self, units: u64) {
        if let Used::Held(held) = &mut self.used {
            *held = held.saturating_sub(units);
        }
    }

    /// Refunds part of a lease's charge.
    pub fn refund(&mut self, lease: LeaseId, granted: LogTime, units: u64, at: LogTime) -> Check {
        self.pass(at);
        let window = u128::from(window_us(self.rule));

        match &mut self.used {
            Used::Held(_) => Check::Ok,
            Used::Fixed { sum, .. } => {
                *sum = sum.saturating_sub(units);
                Check::Ok
            }
            Used::Window { charges, sum } => {
                let from = charges.partition_point(|charge| charge.at < granted);
                let found = charges.range_mut(from..).find(|charge| charge.lease == Some(lease));
                if let Some(charge) = found {
                    let taken = units.min(charge.units);
                    charge.units -= taken;
                    *sum = sum.saturating_sub(taken);
                }
                Check::Ok
            }
            Used::Bucket { excess, .. } => {
                let refund = u128::from(units) * window;
                if refund > *excess && self.is_exact {
                    self.most.breaches += 1;
                    return Check::Breach(format!(
                        "{units} units were refunded after they had drained"
                    ));
                }
                *excess = excess.saturating_sub(refund);
                Check::Ok
            }
        }
    }

    /// Records a refund of more than its lease was charged.
    pub fn excess_refund(&mut self, units: u64, charge: u64) -> Check {
        self.most.breaches += 1;
        Check::Breach(format!("{units} units were refunded of a charge of {charge}"))
    }

    /// Adds usage without checking the bound.
    pub fn debit(&mut self, units: u64, at: LogTime) {
        self.add(None, units, at);
    }

    /// Adds usage without checking the bound. That of a lease can be refunded.
    pub fn add(&mut self, lease: Option<LeaseId>, units: u64, at: LogTime) {
        self.pass(at);
        let window = u128::from(window_us(self.rule));
        match &mut self.used {
            Used::Held(sum) | Used::Fixed { sum, .. } => *sum = sum.saturating_add(units),
            Used::Window { charges, sum } if units > 0 => {
                charges.push_back(Charge { at, lease, units });
                *sum = sum.saturating_add(units);
            }
            Used::Window { .. } => {}
            Used::Bucket { excess, .. } => *excess += u128::from(units) * window,
        }
    }

    /// Advances to `now`, dropping the usage that has left the window or drained.
    fn pass(&mut self, now: LogTime) {
        let window = window_us(self.rule);
        match &mut self.used {
            Used::Held(_) | Used::Fixed { .. } => {}
            Used::Window { charges, sum } => {
                while let Some(oldest) = charges.front()
                    && oldest.at.after_us(window) <= now
                {
                    *sum = sum.saturating_sub(oldest.units);
                    charges.pop_front();
                }
            }
            Used::Bucket { excess, at } => {
                let refilled = u128::from(self.rule.quota()) * u128::from(now.since_us(*at));
                *excess = excess.saturating_sub(refilled);
                *at = now.max(*at);
            }
        }
    }

    fn used_units(&self) -> u64 {
        match &self.used {
            Used::Held(units)
            | Used::Window { sum: units, .. }
            | Used::Fixed { sum: units, .. } => *units,
            Used::Bucket { excess, .. } => {
                let units = excess.div_ceil(u128::from(window_us(self.rule)).max(1));
                u64::try_from(units).unwrap_or(u64::MAX)
            }
        }
    }
}

impl Used {
    fn of(rule: Rule) -> Self {
        match rule {
            Rule::Concurrency { .. } => Self::Held(0),
            Rule::SlidingWindow { .. } => Self::Window { charges: VecDeque::new(), sum: 0 },
            Rule::FixedWindow { .. } => {
                Self::Fixed { sum: 0, period: Generations::default(), earlier: VecDeque::new() }
            }
            Rule::TokenBucket { .. } => Self::Bucket { excess: 0, at: LogTime(0) },
        }
    }
}

fn window_us(rule: Rule) -> u64 {
    rule.window_ms().unwrap_or_default().saturating_mul(1_000)
}
