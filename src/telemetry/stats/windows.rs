//! Sums the usage of token buckets over their last window.
//!
//! A bucket knows only its backlog. At 200 of 500 requests a minute that is nearly always 0, although
//! 40 % of the quota is in use. So each node sums the changes that the events report.

use std::collections::VecDeque;

use ratequeue_limiter::{BucketChange, Cost, LimitName, LimitUsage, UsageChange, caps};

/// The last windows of one resource's token buckets. Times are milliseconds since the node started.
#[derive(Debug, Default)]
pub(super) struct Windows(Vec<Window>);

#[derive(Debug)]
struct Window {
    limit: LimitName,
    window_ms: u64,
    cost: Cost,
    /// The end of each segment that has usage, with its units, oldest first.
    segments: VecDeque<(u64, u64)>,
}

impl Windows {
    pub(super) fn add(&mut self, bucket: &BucketChange, now_ms: u64) {
        let BucketChange { limit, window_ms, cost, change } = bucket;
        self.0.retain(|window| window.limit != *limit || window.counts(*window_ms, cost));
        if self.0.iter().all(|window| window.limit != *limit) {
            if self.0.len() >= caps::LIMITS_PER_RESOURCE_MAX {
                self.drop_stalest();
            }
            let (limit, cost, segments) = (limit.clone(), cost.clone(), VecDeque::new());
            self.0.push(Window { limit, window_ms: *window_ms, cost, segments });
        }
        if let Some(window) = self.0.iter_mut().find(|window| window.limit == *limit) {
            window.apply(*change, now_ms);
        }
    }

    /// Makes space for a new limit. Some limit must have been removed, probably this one.
    fn drop_stalest(&mut self) {
        self.0.sort_by_key(|window| std::cmp::Reverse(window.segments.back().copied()));
        self.0.pop();
    }

    /// Raises the `quota_used` of each limit to the sum over its last window.
    pub(super) fn complete(&self, limits: &mut [LimitUsage], now_ms: u64) {
        for limit in limits {
            let window = self.0.iter().find(|window| {
                window.limit == limit.name
                    && limit.window_ms.is_some_and(|ms| window.counts(ms, &limit.cost))
            });
            limit.quota_used = limit.quota_used.max(window.map_or(0, |window| window.used(now_ms)));
        }
    }

    /// Frees the windows that count nothing.
    pub(super) fn prune(&mut self, now_ms: u64) {
        self.0.retain(|window| window.used(now_ms) > 0);
    }
}

impl Window {
    fn counts(&self, window_ms: u64, cost: &Cost) -> bool {
        self.window_ms == window_ms && self.cost == *cost
    }

    fn width_ms(&self) -> u64 {
        self.window_ms.div_ceil(caps::SEGMENTS_PER_WINDOW).max(1)
    }

    fn apply(&mut self, change: UsageChange, now_ms: u64) {
        match change {
            UsageChange::Charged(units) => self.charge(units, now_ms),
            UsageChange::Set(units) => {
                self.segments.clear();
                self.charge(units, now_ms);
            }
            UsageChange::Unused { units, age_ms } if age_ms < self.window_ms => {
                // A charge from before the start is unknown.
                if let Some(charged_ms) = now_ms.checked_sub(age_ms) {
                    self.refund(units, charged_ms);
                }
            }
            UsageChange::Unused { .. } => {}
        }
    }

    fn charge(&mut self, units: u64, now_ms: u64) {
        let gone = self.segments.partition_point(|(end, _)| end + self.window_ms <= now_ms);
        self.segments.drain(..gone);
        let end = (now_ms / self.width_ms() + 1) * self.width_ms();
        match self.segments.back_mut() {
            Some((last, sum)) if *last >= end => *sum = sum.saturating_add(units),
            Some(_) | None => self.segments.push_back((end, units)),
        }
    }

    /// Takes units out of the segment of their charge. Events are applied with varying delays, so
    /// whatever is not found there comes from the nearest segments.
    fn refund(&mut self, mut units: u64, charged_ms: u64) {
        let half_ms = self.width_ms() / 2;
        while units > 0 {
            let used = self.segments.iter_mut().filter(|(_, sum)| *sum > 0);
            let nearest = used.min_by_key(|(end, _)| (end - half_ms).abs_diff(charged_ms));
            let Some((_, sum)) = nearest else { return };
            let taken = units.min(*sum);
            (*sum, units) = (*sum - taken, units - taken);
        }
    }

    /// Like a sliding window, it counts a segment until all of it has left.
    fn used(&self, now_ms: u64) -> u64 {
        let counted = self.segments.iter().filter(|(end, _)| end + self.window_ms > now_ms);
        counted.fold(0, |sum, (_, units)| sum.saturating_add(*units))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn change(limit: &str, window_ms: u64, change: UsageChange) -> BucketChange {
        BucketChange { limit: LimitName::new(limit).unwrap(), window_ms, cost: Cost::Load, change }
    }

    fn used(windows: &Windows, now_ms: u64) -> u64 {
        windows.0.iter().map(|window| window.used(now_ms)).sum()
    }

    #[test]
    fn a_steady_rate_reads_as_its_share_of_the_quota() {
        let mut windows = Windows::default();
        for now_ms in (0..10 * MINUTE_MS).step_by(300) {
            windows.add(&change("rpm", MINUTE_MS, UsageChange::Charged(1)), now_ms);
            if now_ms >= MINUTE_MS {
                assert!((200..=204).contains(&used(&windows, now_ms)), "at {now_ms}");
            }
        }
        assert!(windows.0[0].segments.len() <= 66);
        windows.prune(11 * MINUTE_MS + 1_000);
        assert!(windows.0.is_empty());
    }

    #[test]
    fn unused_units_leave_with_their_charge() {
        let mut windows = Windows::default();
        let mut add = |what, now_ms| windows.add(&change("tpm", MINUTE_MS, what), now_ms);
        add(UsageChange::Charged(4_000), 1_000);
        add(UsageChange::Charged(500), 30_000);
        add(UsageChange::Unused { units: 3_700, age_ms: 39_000 }, 40_000);
        add(UsageChange::Unused { units: 100, age_ms: 45_000 }, 40_000);
        assert_eq!([used(&windows, 40_000), used(&windows, 62_000)], [800, 500]);

        windows.add(&change("tpm", MINUTE_MS, UsageChange::Set(7)), 63_000);
        assert_eq!(used(&windows, 63_000), 7);
    }

    #[test]
    fn a_changed_window_starts_again_and_limits_are_bounded() {
        let mut windows = Windows::default();
        windows.add(&change("tpm", MINUTE_MS, UsageChange::Charged(5)), 0);
        windows.add(&change("tpm", 1_000, UsageChange::Charged(2)), 0);
        assert_eq!(used(&windows, 0), 2);
        for n in 0..100 {
            windows.add(&change(&format!("l{n}"), MINUTE_MS, UsageChange::Charged(1)), n);
        }
        assert_eq!(windows.0.len(), caps::LIMITS_PER_RESOURCE_MAX);
    }
}
