//! The unused reserves of one limit, summed over all lanes.
//!
//! A request must fit beside the reserves that other lanes have not used. The part of a reserve that
//! its lane has used is *covered*: it counts in the limit's usage already, until it leaves the window.
//! For example, a lane with a reserve of 100 has used 70 and then 50. The 50 and 50 of the 70 cover
//! its reserve. When the 70 leave the window, the other lanes gain only 20.
//!
//! The sum changes only when a lane's counter does, so a decision need not visit the lanes.

use crate::limit::part::{Whole, capacity_of, rule_of};
use crate::limit::usage::{bucket_rates, window_rates};
use crate::limit::{Counter, Fit, Usage};
use crate::model::numbers::scale;
use crate::model::spec::Rule;
use crate::model::time::LogTime;

/// Units by the time at which they stop counting, in order of time.
type Steps = Vec<(LogTime, u64)>;

const NEVER: LogTime = LogTime(u64::MAX);

/// The reserves that are withheld from one usage of a limit. Lanes are known by their position.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Withheld {
    /// The rule of that usage.
    pub rule: Rule,
    /// The quota of which the reserves are parts.
    pub base: u64,
    total: u64,
    lanes: Vec<Reserve>,
    /// The sum of the steps of all lanes.
    covered: Steps,
}

#[derive(Debug, PartialEq, Eq)]
struct Reserve {
    /// The units that are withheld while the lane uses nothing.
    units: u64,
    rule: Rule,
    covered: Steps,
    drain: Drain,
}

/// The backlog of a reserve's token bucket over time.
#[derive(Debug, Default, PartialEq, Eq)]
struct Drain {
    /// The backlog at a time is this, less the quota times the time.
    origin: u128,
    /// From this time on, the backlog no longer covers the whole reserve.
    uncovers_at: LogTime,
    ends_at: LogTime,
}

impl Withheld {
    /// Creates the sum for reserves with these quotas, none of which is in use.
    pub fn new(rule: Rule, base: u64, quotas: impl Iterator<Item = u64>) -> Self {
        let reserve = |quota| {
            let quota = scale(quota, rule.quota(), base);
            let (units, rule) = (capacity_of(rule, quota), rule_of(rule, quota));
            Reserve { units, rule, covered: Steps::new(), drain: Drain::default() }
        };
        let lanes: Vec<_> = quotas.map(reserve).collect();
        let total = lanes.iter().map(|lane| lane.units).sum();
        Self { rule, base, total, lanes, covered: Steps::new() }
    }

    /// Records the counter of a lane's reserve; `None` if the lane is not in use.
    pub fn set(&mut self, lane: usize, counter: Option<&Counter>) {
        let Some(reserve) = self.lanes.get_mut(lane).filter(|lane| lane.units > 0) else { return };
        let usage = counter.map(|counter| &counter.usage);
        reserve.drain = usage.map(|usage| reserve.drain_of(usage)).unwrap_or_default();
        let covered = usage.map(|usage| reserve.steps_of(usage)).unwrap_or_default();
        if covered != reserve.covered {
            self.covered = replace(&self.covered, &reserve.covered, &covered);
            reserve.covered = covered;
        }
    }

    /// The first time from `from` on at which `needed` fits beside the unused reserves of all lanes
    /// but `own`, and beside the units that `blocks` reserve.
    pub fn fit(
        &self,
        whole: &Whole<'_>,
        own: Option<usize>,
        needed: u64,
        blocks: u64,
        from: LogTime,
    ) -> Fit {
        let own_reserve = own.and_then(|own| self.lanes.get(own));
        let withheld = self.total - own_reserve.map_or(0, |reserve| reserve.units);
        let needed = whole.needed_beside(needed, withheld).saturating_add(blocks);
        let first = match whole.usage {
            Usage::Bucket(_) => self.fit_bucket(whole, own, needed, from),
            Usage::Window(_) | Usage::Fixed(_) | Usage::Concurrency(_) => {
                let own = own_reserve.map_or(&[][..], |reserve| &reserve.covered);
                self.fit_steps(whole, own, u128::from(needed) + u128::from(withheld), from)
            }
        };
        first.map_or(Fit::OnRelease, Fit::At)
    }

    fn fit_steps(
        &self,
        whole: &Whole<'_>,
        own: &[(LogTime, u64)],
        wanted: u128,
        from: LogTime,
    ) -> Option<LogTime> {
        let (mut all, mut own) = (Cursor::new(&self.covered), Cursor::new(own));
        let mut used = whole.backlog(from);
        let mut fits = |at: LogTime, used: u128| {
            used + wanted + own.left_at(at) <= u128::from(self.rule.capacity()) + all.left_at(at)
        };
        if fits(from, used) {
            return Some(from);
        }
        let Usage::Window(window) = whole.usage else { return None };
        let mut later = window.departures(window_rates(self.rule)).filter(|(at, _)| *at > from);
        later.find_map(|(at, units)| {
            used = used.saturating_sub(units.into());
            fits(at, used).then_some(at)
        })
    }

    /// Follows the free space, which grows linearly between the times at which a reserve starts or
    /// stops refilling.
    fn fit_bucket(
        &self,
        whole: &Whole<'_>,
        own: Option<usize>,
        needed: u64,
        mut at: LogTime,
    ) -> Option<LogTime> {
        let unit = u128::from(bucket_rates(self.rule).window_us);
        let empty_at = whole.usage.empty_at(self.rule);
        loop {
            let mut taken = whole.backlog(at).saturating_add(u128::from(needed) * unit);
            let (mut growth, mut until) = (self.rule.quota(), empty_at);
            for (nth, Reserve { units, rule, drain, .. }) in self.lanes.iter().enumerate() {
                if Some(nth) == own {
                    continue;
                }
                if at < drain.uncovers_at {
                    until = until.min(drain.uncovers_at);
                    continue;
                }
                taken = taken.saturating_add(u128::from(*units) * unit);
                if at < drain.ends_at {
                    taken -= drain.origin - u128::from(rule.quota()) * u128::from(at.0);
                    (growth, until) =
                        (growth.saturating_sub(rule.quota()), until.min(drain.ends_at));
                }
            }

            let excess = taken.saturating_sub(u128::from(self.rule.capacity()) * unit);
            if excess == 0 {
                return Some(at);
            }
            let fits_at = (growth > 0).then(|| at.after_us(time_for(excess, growth).0));
            match fits_at.filter(|fits_at| *fits_at < until) {
                None if at < until => at = until,
                found => return found,
            }
        }
    }
}

impl Reserve {
    /// The newest units of a usage, as far as they cover the reserve.
    fn steps_of(&self, usage: &Usage) -> Steps {
        let mut left = self.units;
        let clip = |(at, units): (LogTime, u64)| {
            let units = units.min(left);
            left -= units;
            (units > 0).then_some((at, units))
        };
        let mut steps: Steps = match usage {
            Usage::Window(window) => {
                window.departures(window_rates(self.rule)).rev().map_while(clip).collect()
            }
            Usage::Fixed(_) | Usage::Concurrency(_) => {
                [(NEVER, usage.used(self.rule, NEVER))].into_iter().map_while(clip).collect()
            }
            Usage::Bucket(_) => Steps::new(),
        };
        steps.reverse();
        steps
    }

    fn drain_of(&self, usage: &Usage) -> Drain {
        let Usage::Bucket(bucket) = usage else { return Drain::default() };
        let rates = bucket_rates(self.rule);
        let origin = bucket.origin(rates);
        let beyond = origin.saturating_sub(u128::from(self.units) * u128::from(rates.window_us));
        let [uncovers_at, ends_at] = [beyond, origin].map(|amount| time_for(amount, rates.quota));
        Drain { origin, uncovers_at, ends_at }
    }
}

/// The time in which a scaled amount drains, rounded up.
fn time_for(amount: u128, quota: u64) -> LogTime {
    u64::try_from(amount.div_ceil(quota.max(1).into())).map_or(NEVER, LogTime)
}

/// A sum of steps with one of its terms replaced.
fn replace(sum: &[(LogTime, u64)], old: &[(LogTime, u64)], new: &[(LogTime, u64)]) -> Steps {
    let mut next = Steps::with_capacity(sum.len() + 1);
    let (mut old, mut new) = (old.iter().peekable(), new.iter().copied().peekable());
    for &(at, mut units) in sum {
        next.extend(std::iter::from_fn(|| new.next_if(|step| step.0 < at)));
        units -= old.next_if(|step| step.0 == at).map_or(0, |step| step.1);
        units += new.next_if(|step| step.0 == at).map_or(0, |step| step.1);
        next.extend((units > 0).then_some((at, units)));
    }
    next.extend(new);
    next
}

/// Reads steps at times that never decrease.
struct Cursor<'a> {
    steps: &'a [(LogTime, u64)],
    left: u64,
}

impl<'a> Cursor<'a> {
    fn new(steps: &'a [(LogTime, u64)]) -> Self {
        Self { steps, left: steps.iter().map(|(_, units)| units).sum() }
    }

    /// The units that still count.
    fn left_at(&mut self, at: LogTime) -> u128 {
        while let Some(((_, units), rest)) = self.steps.split_first().filter(|(s, _)| s.0 <= at) {
            (self.steps, self.left) = (rest, self.left - units);
        }
        self.left.into()
    }
}
