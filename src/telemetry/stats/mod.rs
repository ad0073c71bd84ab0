//! Per-node statistics, derived from the events of its groups: counters, the last 10 s of each
//! active resource, and time series. They are not replicated.

mod activities;
mod activity;
mod corrected;
mod counter;
mod gaps;
mod histogram;
mod history;
mod lanes;
mod minute;
mod over_budget;
mod pinned;
mod sampler;
mod usage;
mod windows;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use ratequeue_limiter::caps::PRIORITY_MAX;
use ratequeue_limiter::{LimitUsage, NamePattern, ResourceName};
use ratequeue_raft::{AtomicHistogram, Group, HistogramCounts};
use tokio::sync::Notify;

use crate::telemetry::fast::FastCounters;
use activities::Activities;
pub use activities::{LISTED_FACTOR, LISTED_MAX};
pub use activity::{Counts, RECENT_S, Recent, Tally, ratio, shown};
pub use corrected::Units;
use gaps::Times;
pub use history::{HistorySaver, RangeQuery, SortBy, Tier};
pub use lanes::Grants;
pub use minute::Minute;
pub use pinned::Pinned;

/// Number of resources that are read under one lock of the state.
pub const CHUNK: usize = 64;
/// Bucket bounds of the wait histogram, in microseconds.
const WAITS_US: &[u64] = &[
    1_000,
    2_000,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    30_000_000,
    60_000_000,
    120_000_000,
    600_000_000,
];

/// The statistics of a node.
#[derive(Debug)]
pub struct Stats {
    created: Instant,
    /// The start of the Unix second in which the node started.
    start: Instant,
    /// `start` in Unix seconds. The wall clock is read once, so bucket times never shift.
    start_s: u64,
    /// By group.
    activities: Mutex<BTreeMap<String, Activities>>,
    pinned: Pinned,
    /// The waits of granted leases over all resources.
    waits: AtomicHistogram,
    /// The waits of granted leases by priority.
    priority_waits: Vec<AtomicHistogram>,
    /// The first second that has not been sampled.
    sampled: AtomicU64,
    /// Held while counting or sampling, so that no event counts twice, or in a second being sampled.
    turn: Mutex<()>,
    /// Notified when the node may be behind in a group.
    fell_behind: Notify,
}

impl Stats {
    pub fn new(pinned: Pinned) -> Self {
        let (now, unix) =
            (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        Self {
            created: now,
            start: now.checked_sub(Duration::new(0, unix.subsec_nanos())).unwrap_or(now),
            start_s: unix.as_secs(),
            activities: Mutex::default(),
            pinned,
            waits: AtomicHistogram::new(WAITS_US),
            priority_waits: (0..=PRIORITY_MAX).map(|_| AtomicHistogram::new(WAITS_US)).collect(),
            sampled: AtomicU64::new(0),
            turn: Mutex::default(),
            fell_behind: Notify::new(),
        }
    }

    /// Returns the end of the last sampled second in Unix seconds.
    pub fn sampled_s(&self) -> u64 {
        self.start_s + self.sampled.load(Ordering::Relaxed)
    }

    /// Returns the whole seconds since the start.
    fn second(&self) -> u64 {
        self.start.elapsed().as_secs()
    }

    fn times(&self) -> Times {
        let unsampled = self.sampled.load(Ordering::Relaxed);
        Times { start: self.start, now: Instant::now(), unsampled }
    }

    /// Returns the milliseconds from the start to an instant.
    fn ms_of(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.start).as_millis()).unwrap_or(u64::MAX)
    }

    /// Runs `act` on the activities of a group.
    fn of<T>(&self, group: &str, act: impl FnOnce(&mut Activities) -> T) -> T {
        let mut groups = self.activities.lock();
        if let Some(activities) = groups.get_mut(group) {
            return act(activities);
        }
        let begin = || Activities::new(self.pinned.clone());
        act(groups.entry(group.to_owned()).or_insert_with(begin))
    }

    /// Moves the holders' counts to the exported counters, whose labels are bounded.
    pub fn take_fast(&self, counters: &FastCounters, [region, global]: [&Group; 2]) {
        for (name, counts) in counters.take() {
            let is_global = self.of(global.name(), |activities| activities.get(&name).is_some());
            let group = if is_global { global } else { region };
            self.of(group.name(), |activities| activities.count_holder(&name, counts));
        }
    }

    /// Returns the number of leader changes in a group since the start.
    pub fn leader_changes(&self, group: &str) -> u64 {
        self.of(group, |activities| activities.leader_changes)
    }

    pub fn uptime(&self) -> Duration {
        self.created.elapsed()
    }

    /// Returns the last 10 s of a resource.
    pub fn recent(&self, group: &str, name: &ResourceName) -> Recent {
        let second = self.second();
        self.of(group, |activities| {
            activities.get(name).map(|activity| activity.recent(second)).unwrap_or_default()
        })
    }

    /// Completes the `quota_used` of a resource's limits with what this node has seen drain from their
    /// token buckets.
    pub fn complete(&self, group: &str, name: &ResourceName, limits: &mut [LimitUsage]) {
        let now_ms = self.ms_of(Instant::now());
        self.of(group, |activities| activities.complete(name, limits, now_ms));
    }

    /// Returns how often events were missed, through overload or a snapshot.
    pub fn gaps(&self) -> u64 {
        self.activities.lock().values().map(|activities| activities.missed).sum()
    }

    /// Returns the counters of a group's listed resources, and the sum of the others.
    pub fn choose(&self, group: &str) -> (BTreeMap<ResourceName, Tally>, Tally) {
        let second = self.second();
        self.of(group, |activities| {
            (activities.choose(LISTED_MAX, second), activities.unlisted.clone())
        })
    }

    /// Returns the counters of a group's instances, by the `match` of their template.
    pub fn templates(&self, group: &str) -> BTreeMap<NamePattern, Tally> {
        self.of(group, |activities| activities.templates.clone())
    }

    /// Returns the recently active instances in name order, with their template's `match` and their
    /// activity score.
    pub fn busy_instances(&self, group: &str) -> Vec<(ResourceName, NamePattern, u64)> {
        let second = self.second();
        self.of(group, |activities| activities.busy_instances(second))
    }

    /// Returns the counters of an instance. They restart at 0 after it is evicted.
    pub fn instance(&self, group: &str, name: &ResourceName) -> Counts {
        self.of(group, |activities| {
            activities.get(name).map(|activity| activity.exported.counts).unwrap_or_default()
        })
    }

    /// Drops the counters of a deleted template.
    pub fn remove_template(&self, group: &str, pattern: &NamePattern) {
        self.of(group, |activities| activities.templates.remove(pattern));
    }

    pub fn pinned(&self) -> &Pinned {
        &self.pinned
    }

    /// Returns the wait histogram in microseconds.
    pub fn waits(&self) -> HistogramCounts {
        self.waits.counts()
    }

    /// Returns the wait histogram of each priority, from 0 on.
    pub fn priority_waits(&self) -> impl Iterator<Item = HistogramCounts> {
        self.priority_waits.iter().map(AtomicHistogram::counts)
    }
}
