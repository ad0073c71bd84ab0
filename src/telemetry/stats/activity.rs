//! The activity of one resource: its counters, its last seconds and its activity score.

use std::collections::{BTreeMap, VecDeque};

use ratequeue_api::watch::{Percentiles, RecentCounts, Throughput};
use ratequeue_limiter::{GrantPath, LaneName, NamePattern};

use super::corrected::Corrected;
use super::histogram::Histogram;
use super::lanes::{ByLane, GrantedIn, Grants};
use super::minute::{Minute, MinuteLog};
use super::over_budget::OverBudget;
use super::usage::UsedByLane;
use super::windows::Windows;
use crate::telemetry::fast::FastCounts;

/// The window for rates and percentiles, in seconds.
pub const RECENT_S: u64 = 10;
/// Half-life of the activity score, in seconds.
const BUSY_HALVED_S: u64 = 60;
/// The score of one event, which decays to zero after ten half-lives.
const BUSY_UNIT: u64 = 1 << 10;

/// Event counters.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counts {
    pub granted: u64,
    pub released: u64,
    pub expired: u64,
    pub cancelled: u64,
    pub timed_out: u64,
    pub rejected: u64,
    pub lapsed: u64,
    pub refused: u64,
    /// Requests to other resources that this one rejected as their budget.
    pub rejected_as_budget: u64,
    pub throttled: u64,
    pub usage_warnings: u64,
    pub load_reserved: u64,
    pub load_used: u64,
    /// The spend over all lanes.
    pub spend: u64,
    /// The permits among `granted`.
    pub fast: u64,
    pub adopted: u64,
    pub duplicate_keys: u64,
    pub written_off: u64,
}

/// The exported counters of one or more resources.
#[derive(Debug, Default, Clone)]
pub struct Tally {
    pub counts: Counts,
    pub corrected: Corrected,
    pub lanes: ByLane,
    pub used: UsedByLane,
    pub over_budget: OverBudget,
    pub over_shadow_budget: OverBudget,
    /// Counted by this node's holders, whether or not it leads.
    pub holder: FastCounts,
}

impl Tally {
    /// Adds the tally of a group's unlisted resources, which keeps no lane or budget apart.
    pub fn add(&mut self, other: &Self) {
        self.counts.add(&other.counts);
        self.holder.add(other.holder);
        self.corrected.add_all_to_others(&other.corrected);
        self.used.others.add(&other.used.others);
        self.over_budget.others += other.over_budget.others;
        self.over_shadow_budget.others += other.over_shadow_budget.others;
    }

    pub(super) fn over(&mut self, is_shadow: bool) -> &mut OverBudget {
        if is_shadow { &mut self.over_shadow_budget } else { &mut self.over_budget }
    }
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
        self.granted += other.granted;
        self.released += other.released;
        self.expired += other.expired;
        self.cancelled += other.cancelled;
        self.timed_out += other.timed_out;
        self.rejected += other.rejected;
        self.lapsed += other.lapsed;
        self.refused += other.refused;
        self.rejected_as_budget += other.rejected_as_budget;
        self.throttled += other.throttled;
        self.usage_warnings += other.usage_warnings;
        self.add_load(other.load_reserved, other.load_used);
        self.add_spend(other.spend);
        self.fast += other.fast;
        self.adopted += other.adopted;
        self.duplicate_keys += other.duplicate_keys;
        self.written_off += other.written_off;
    }

    pub(super) fn add_grant(&mut self, path: GrantPath) {
        self.granted += 1;
        self.fast += u64::from(path.is_fast());
        self.adopted += u64::from(path == GrantPath::Adopted);
        self.duplicate_keys += u64::from(path == GrantPath::FastDuplicate);
    }

    pub(super) fn add_spend(&mut self, spend: u64) {
        self.spend = self.spend.saturating_add(spend);
    }

    pub(super) fn add_load(&mut self, reserved: u64, used: u64) {
        self.load_reserved = self.load_reserved.saturating_add(reserved);
        self.load_used = self.load_used.saturating_add(used);
    }

    /// Returns the acquires that the API reports as rejected: all failures except cancellations.
    pub(super) fn failed(&self) -> u64 {
        self.rejected + self.refused + self.timed_out
    }
}

/// An exponentially decaying count of events.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Score {
    weight: u64,
    /// The half-life period in which `weight` was last updated.
    period: u64,
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// Counted while the resource was listed. An instance has only `counts`, listed or not.
    pub(super) exported: Tally,
    pub(super) busy: Score,
    /// The resource has its own metric series.
    pub(super) listed: bool,
    /// The resource is always listed.
    pub(super) pinned: bool,
    /// The `match` of the template under which the metrics count an instance that is not pinned.
    pub(super) template: Option<NamePattern>,
    pub(super) windows: Windows,
    pub(super) minute: MinuteLog,
    /// The last [`RECENT_S`] seconds, keyed by seconds since the start.
    seconds: VecDeque<(u64, Second)>,
}

/// The activity in one or more seconds.
#[derive(Debug, Default)]
pub(super) struct Second {
    pub(super) counts: Counts,
    pub(super) waits: Histogram,
    /// Only kept for a single second of one resource.
    lanes: ByLane,
}

impl Second {
    pub(super) fn add(&mut self, other: &Self) {
        self.counts.add(&other.counts);
        self.waits.add(&other.waits);
    }
}

/// The last 10 seconds of a resource.
#[derive(Debug, Default)]
pub struct Recent {
    pub throughput: Throughput,
    pub wait_ms: Option<Percentiles>,
    pub counts: RecentCounts,
    pub lanes: BTreeMap<LaneName, Grants>,
}

impl Score {
    /// Counts an event.
    pub(super) fn add(&mut self, second: u64) {
        self.weight = self.at(second).saturating_add(BUSY_UNIT);
        self.period = second / BUSY_HALVED_S;
    }

    /// Returns the decayed score.
    pub(super) fn at(self, second: u64) -> u64 {
        let halvings = (second / BUSY_HALVED_S).saturating_sub(self.period);
        u32::try_from(halvings)
            .ok()
            .and_then(|halvings| self.weight.checked_shr(halvings))
            .unwrap_or_default()
    }
}

impl Activity {
    pub(super) fn new(listed: bool, pinned: bool) -> Self {
        Self { listed: listed || pinned, pinned, ..Self::default() }
    }

    /// Updates the counters of a recent second.
    pub(super) fn count(&mut self, second: u64, count: impl Fn(&mut Counts)) {
        self.add(second, |now| count(&mut now.counts));
    }

    pub(super) fn waited(&mut self, second: u64, ms: u64) {
        self.add(second, |now| now.waits.record(ms));
    }

    pub(super) fn granted(&mut self, second: u64, lane: GrantedIn<'_>, load: u64) {
        self.add(second, |now| now.lanes.add_recent(lane, load));
    }

    fn add(&mut self, second: u64, add: impl FnOnce(&mut Second)) {
        self.prune_before(second);
        match self.seconds.back_mut() {
            Some((last, now)) if *last == second => add(now),
            _ => {
                let mut now = Second::default();
                add(&mut now);
                self.seconds.push_back((second, now));
            }
        }
    }

    /// Returns the activity in a recent second, if there was any.
    pub(super) fn of_second(&self, second: u64) -> Option<&Second> {
        self.seconds.iter().find(|(at, _)| *at == second).map(|(_, happened)| happened)
    }

    /// Drops the seconds that are no longer recent.
    fn prune_before(&mut self, second: u64) {
        while self.seconds.front().is_some_and(|(at, _)| at + RECENT_S <= second) {
            if let Some((at, happened)) = self.seconds.pop_front() {
                self.minute.keep(at, &happened);
            }
        }
    }

    /// Frees the seconds that are no longer recent. Returns true if any are left.
    pub(super) fn prune(&mut self, second: u64) -> bool {
        self.prune_before(second);
        self.seconds.shrink_to_fit();
        self.windows.prune(second * 1_000);
        !self.seconds.is_empty()
    }

    /// Returns the last minute, if it had an event.
    pub(super) fn last_minute(&self, second: u64) -> Option<Minute> {
        let minute = self.minute.sum(&self.seconds, second)?;
        let recent = self.seconds.iter().filter(|(at, _)| at + RECENT_S > second);
        Some(Minute {
            granted: recent.map(|(_, happened)| happened.counts.granted).sum(),
            ..minute
        })
    }

    pub(super) fn recent(&self, second: u64) -> Recent {
        let mut sum = Second::default();
        let recent = self.seconds.iter().filter(|(at, _)| at + RECENT_S > second);
        let mut lanes = BTreeMap::<LaneName, Grants>::new();
        for (_, happened) in recent {
            sum.add(happened);
            for (lane, grants) in happened.lanes.lanes() {
                lanes.entry(lane).or_default().add(grants);
            }
        }
        let Second { counts, waits, lanes: _ } = sum;

        let mut totals = RecentCounts::default();
        totals.timed_out = counts.timed_out;
        totals.throttled = counts.throttled;
        totals.usage_warnings = counts.usage_warnings;
        totals.load_reserved = counts.load_reserved;
        totals.load_used = counts.load_used;

        let per_s = |n: u64| ratio(n, RECENT_S);
        let mut throughput = Throughput::default();
        throughput.granted_per_s = per_s(counts.granted);
        throughput.released_per_s = per_s(counts.released);
        throughput.rejected_per_s = per_s(counts.failed());
        throughput.fast_per_s = per_s(counts.fast);
        Recent {
            counts: totals,
            lanes,
            throughput,
            wait_ms: waits
                .percentile(50)
                .zip(waits.percentile(90))
                .zip(waits.percentile(99))
                .map(|((p50, p90), p99)| Percentiles { p50, p90, p99 }),
        }
    }
}

/// Converts a count to a float, for display only.
pub fn shown(n: u64) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "shown, never decided on")]
    let n = n as f64;
    n
}

/// Divides two counts, for display only.
pub fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { shown(part) / shown(whole) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_ten_seconds_count() {
        let mut activity = Activity::default();
        for second in 0..30 {
            activity.count(second, |counts| counts.granted += 2);
            activity.waited(second, second);
        }
        let recent = activity.recent(29);
        assert!((recent.throughput.granted_per_s - 2.0).abs() < 1e-9);
        assert_eq!(recent.wait_ms.map(|wait| wait.p50), Some(25));
        assert!(activity.recent(60).wait_ms.is_none());
        assert!(activity.seconds.len() <= 10);
    }

    #[test]
    fn an_idle_resource_frees_its_old_buckets() {
        let mut activity = Activity::default();
        (0..10_000).for_each(|ms| activity.waited(5, ms));
        assert!(activity.prune(5 + RECENT_S - 1), "the waits are recent still");
        assert!(!activity.prune(5 + RECENT_S));
        assert_eq!(activity.seconds.capacity(), 0);
    }

    #[test]
    fn the_activity_score_decays_to_zero() {
        let mut busy = Score::default();
        (0..600).for_each(|second| busy.add(second));
        let before = busy.at(599);
        assert_eq!(busy.at(599 + BUSY_HALVED_S), before / 2);
        // At 60 events per half-life, the score converges to 120 events.
        assert!((119..=120).contains(&(before / BUSY_UNIT)), "{}", before / BUSY_UNIT);
        assert_eq!(busy.at(u64::MAX), 0);
    }
}
