//! The last minute of each tracked resource. Unlike the time series, it also covers the resources
//! beyond the busiest thousand.

use std::collections::VecDeque;

use ratequeue_limiter::ResourceName;

use super::Stats;
use super::activity::Second;

pub(super) const MINUTE_S: u64 = 60;

/// The failures and the longest wait in one or more seconds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Troubles {
    /// Without timeouts.
    pub rejected: u64,
    pub rejected_as_budget: u64,
    pub timed_out: u64,
    pub throttled: u64,
    /// The highest 99th percentile of one second.
    pub wait_ms: u64,
}

impl Troubles {
    fn of(Second { counts, waits, .. }: &Second) -> Self {
        Self {
            rejected: counts.rejected + counts.refused,
            rejected_as_budget: counts.rejected_as_budget,
            timed_out: counts.timed_out,
            throttled: counts.throttled,
            wait_ms: waits.percentile(99).unwrap_or_default(),
        }
    }

    fn add(&mut self, other: &Self) {
        self.rejected += other.rejected;
        self.rejected_as_budget += other.rejected_as_budget;
        self.timed_out += other.timed_out;
        self.throttled += other.throttled;
        self.wait_ms = self.wait_ms.max(other.wait_ms);
    }
}

/// The activity of a resource in the last minute.
#[derive(Debug, Default, Clone)]
pub struct Minute {
    /// Seconds since its last event.
    pub idle_s: u64,
    /// Grants in the last 10 s.
    pub granted: u64,
    pub troubles: Troubles,
    /// The last budget that rejected a request to it.
    pub rejected_by: Option<ResourceName>,
    /// The resource of the last request that it rejected as a budget.
    pub rejected_for: Option<ResourceName>,
}

/// The part of a resource's last minute that its recent seconds lack. Times are seconds since the start.
#[derive(Debug, Default)]
pub(super) struct MinuteLog {
    pub(super) last_event: Option<u64>,
    pub(super) rejected_by: Option<(u64, ResourceName)>,
    pub(super) rejected_for: Option<(u64, ResourceName)>,
    /// Only the seconds that had troubles, so that a healthy resource needs no memory.
    older: VecDeque<(u64, Troubles)>,
}

impl MinuteLog {
    /// Keeps the troubles of a second that is no longer recent.
    pub(super) fn keep(&mut self, at: u64, happened: &Second) {
        while self.older.front().is_some_and(|(first, _)| first + MINUTE_S <= at) {
            self.older.pop_front();
        }
        let troubles = Troubles::of(happened);
        if troubles != Troubles::default() {
            self.older.push_back((at, troubles));
        }
    }

    /// Sums the minute up to `now`, apart from its grants. `None` if it had no event.
    pub(super) fn sum(&self, recent: &VecDeque<(u64, Second)>, now: u64) -> Option<Minute> {
        let counts = |at: &u64| at + MINUTE_S > now;
        let idle_s = now.saturating_sub(self.last_event.filter(counts)?);
        let mut troubles = Troubles::default();
        let recent = recent.iter().map(|(at, happened)| (*at, Troubles::of(happened)));
        let seconds = self.older.iter().copied().chain(recent);
        seconds.filter(|(at, _)| counts(at)).for_each(|(_, second)| troubles.add(&second));
        let name = |last: &Option<(u64, ResourceName)>| {
            last.as_ref().filter(|(at, _)| counts(at)).map(|(_, name)| name.clone())
        };
        let (rejected_by, rejected_for) = (name(&self.rejected_by), name(&self.rejected_for));
        Some(Minute { idle_s, granted: 0, troubles, rejected_by, rejected_for })
    }
}

impl Stats {
    /// Returns the resources of a group that had an event in the last minute, in name order.
    pub fn last_minute(&self, group: &str) -> Vec<(ResourceName, Minute)> {
        let second = self.second();
        self.of(group, |activities| activities.last_minute(second))
    }

    /// Returns the seconds for which a group's counts are complete, unless that is the whole minute.
    pub fn recorded_s(&self, group: &str) -> Option<u64> {
        let from = self.of(group, |activities| activities.complete_from());
        Some(self.second().saturating_sub(from)).filter(|seconds| from > 0 && *seconds < MINUTE_S)
    }
}

#[cfg(test)]
mod tests {
    use crate::telemetry::stats::activity::Activity;

    #[test]
    fn failures_count_for_a_minute_and_grants_for_ten_seconds() {
        let mut activity = Activity::default();
        for second in 0..100 {
            activity.count(second, |counts| (counts.timed_out, counts.granted) = (1, 2));
            activity.waited(second, if second == 45 { 9 } else { 0 });
            activity.minute.last_event = Some(second);
        }
        let at = |now| {
            let minute = activity.last_minute(now)?;
            Some((minute.troubles.timed_out, minute.troubles.wait_ms, minute.granted))
        };
        assert_eq!([at(99), at(109), at(159)], [Some((60, 9, 20)), Some((50, 0, 0)), None]);
    }
}
