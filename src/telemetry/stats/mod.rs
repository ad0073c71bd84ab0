//! Per-node statistics, derived from the events of its groups: counters, the last 10 s of each
//! active resource, and time series. They are not replicated.

mod activities;
mod activity;
mod corrected;
mod histogram;
mod history;
mod lag;
mod lanes;
mod over_budget;
mod pinned;
mod sampler;
mod usage;
mod windows;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use ratequeue_limiter::caps::PRIORITY_MAX;
use ratequeue_limiter::{
    BlockEvent, Corrections, EndDetails, Event, EventKind, LeaseState, LimitUsage, NamePattern,
    ResourceName, ResourceSpec, WorkOutcome,
};
use ratequeue_raft::{
    AtomicHistogram, EntrySource, EventBatch, EventsError, Group, HistogramCounts, JournalEntry,
};
use tokio::sync::Notify;

use crate::telemetry::fast::FastCounters;
use activities::Activities;
pub use activities::{LISTED_FACTOR, LISTED_MAX};
use activity::RECENT_S;
pub use activity::{Counts, Recent, Tally, ratio, shown};
pub use corrected::Units;
pub use history::{HistorySaver, RangeQuery, SortBy, Tier};
use lag::Arrival;
use lanes::GrantedIn;
pub use lanes::Grants;
use over_budget::Rejecting;
pub use pinned::{Pinned, TooManyPinned};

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
/// Number of events read from the journal at once.
const EVENTS_AT_ONCE: usize = 1_024;
/// Interval at which a follower counts events. Waking up costs more than counting many, and a
/// follower exports no counters.
const COUNTED_EVERY: Duration = Duration::from_millis(50);
/// Idle time after which no activity is recent any more.
const QUIET: Duration = Duration::from_secs(RECENT_S + 1);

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
    /// The same, by priority.
    priority_waits: Vec<AtomicHistogram>,
    /// The first second that has not been sampled.
    sampled: AtomicU64,
    /// Keeps the last sample of a shutdown apart from a periodic one.
    sampling: Mutex<()>,
    /// Notified when the node may be behind in a group.
    fell_behind: Notify,
}

/// Reads the definitions of the resources that granted or ended a lease in a named lane. Without
/// such a lease the state is not locked.
fn specs_of_lanes(group: &Group, events: &[Event]) -> BTreeMap<ResourceName, Arc<ResourceSpec>> {
    let mut specs = BTreeMap::new();
    for Event { resource, lane, kind, .. } in events {
        if lane.is_some()
            && matches!(kind, EventKind::Granted { .. } | EventKind::Ended { .. })
            && !specs.contains_key(resource)
        {
            let view = group.read(|state| state.resource(resource));
            specs.extend(view.map(|view| (view.name, view.spec)));
        }
    }
    specs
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
            sampling: Mutex::default(),
            fell_behind: Notify::new(),
        }
    }

    /// Counts the events of a group until it stops.
    pub async fn follow(&self, group: &Group) {
        let mut events = group.events(None);
        let name = group.name();
        loop {
            let read = tokio::select! {
                read = events.next(EVENTS_AT_ONCE) => read,
                // Fires once per idle period, so that an idle node sleeps.
                () = tokio::time::sleep(QUIET), if self.of(name, |activities| activities.has_recent) => {
                    self.of(name, |activities| activities.prune(self.second()));
                    continue;
                }
            };

            match read {
                Ok(batches) => {
                    if self.is_stalled() {
                        self.of(name, |activities| activities.lag.fall_behind());
                    }
                    let (now, leads) = (Instant::now(), group.leader() == Some(group.node()));
                    batches.iter().for_each(|batch| self.take(group, batch, now, leads));
                    if events.is_at_end() && !group.is_leader() {
                        tokio::time::sleep(COUNTED_EVERY).await;
                    }
                }
                Err(EventsError::Gap(_)) => self.of(name, |activities| {
                    activities.gaps += 1;
                    activities.gap_until = self.second() + 1;
                }),
                Err(EventsError::Ended) => return,
            }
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

    /// Returns the second that contains an instant, or 0 for one before the start.
    fn second_of(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.start).as_secs()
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

    fn take(&self, group: &Group, batch: &EventBatch, now: Instant, leads: bool) {
        let arrival = self.of(group.name(), |activities| activities.lag.observe(batch, now, leads));
        let JournalEntry::Events(events) = &batch.what else {
            let is_new = batch.entry_source != EntrySource::Replay;
            return self
                .of(group.name(), |activities| activities.leader_changes += u64::from(is_new));
        };
        let is_counted = match batch.entry_source {
            // The event predates this process.
            EntrySource::Replay => return,
            // Only the leader counts an event, so that counters can be summed across nodes.
            EntrySource::Follower => false,
            EntrySource::Leader => true,
        };

        if let Arrival::Late(decided) = arrival {
            return self.take_late(group, events, decided);
        }

        let (decided, unsampled) = (self.second_of(batch.at), self.sampled.load(Ordering::Relaxed));
        let (specs, at_ms) = (specs_of_lanes(group, events), self.ms_of(batch.at));
        let rejecting = over_budget::rejecting(group, events);
        self.of(group.name(), |activities| {
            if decided < activities.skipped_until {
                activities.gap_until = activities.gap_until.max(unsampled + 1);
            }
            let second = activities.counted_in(decided, unsampled);
            for Rejecting { budget, template, requests } in &rejecting {
                let add = |counts: &mut Counts| counts.rejected_as_budget += requests;
                activities.add(budget, template.as_ref(), second);
                activities.count(budget, second, is_counted, add);
                activities.busy(budget, second);
            }
            for event in events.iter().filter(is_listed) {
                self.count(activities, event, second, is_counted);
                activities.count_buckets(&event.resource, &event.buckets, at_ms);
                let named =
                    |lane| GrantedIn::Named(lane, specs.get(&event.resource).map(Arc::as_ref));
                let lane = event.lane.as_ref().map_or(GrantedIn::Default, named);
                if let EventKind::Granted { load, .. } = event.kind {
                    activities.granted(&event.resource, second, is_counted, lane, load);
                } else if is_counted && let Some((total, details)) = usage_of(&event.kind) {
                    activities.used(&event.resource, lane).add_lease(total, details);
                    if let Some(spend) = details.and_then(|details| details.spend) {
                        let add = |counts: &mut Counts| counts.add_spend(spend);
                        activities.count(&event.resource, second, is_counted, add);
                    }
                }
            }
            activities.has_recent = true;
            activities.prune(second);
        });
    }

    /// Tracks the resources of events that were decided earlier, and leaves a gap for their counts.
    fn take_late(&self, group: &Group, events: &[Event], decided: Option<Instant>) {
        let second = self.second();
        self.of(group.name(), |activities| {
            for event in events.iter().filter(is_listed) {
                if matches!(event.kind, EventKind::Deleted) {
                    activities.remove(&event.resource);
                } else if starts_tracking(&event.kind) {
                    activities.add(&event.resource, event.pattern.as_ref(), second);
                    activities.gap_until = second + 1;
                }
                if let Some(decided) = decided {
                    activities.count_buckets(&event.resource, &event.buckets, self.ms_of(decided));
                }
            }
        });
        self.fell_behind.notify_waiters();
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of event")]
    fn count(&self, activities: &mut Activities, event: &Event, second: u64, is_counted: bool) {
        if matches!(event.kind, EventKind::Deleted) {
            return activities.remove(&event.resource);
        }
        if starts_tracking(&event.kind) {
            activities.add(&event.resource, event.pattern.as_ref(), second);
        }
        let mut count = |count: fn(&mut Counts)| {
            activities.count(&event.resource, second, is_counted, count);
        };

        match &event.kind {
            EventKind::Granted { waited_us, path, priority, .. } => {
                let add = |counts: &mut Counts| counts.add_grant(*path);
                activities.count(&event.resource, second, is_counted, add);
                if is_counted {
                    self.waits.record(*waited_us);
                    if let Some(waits) = self.priority_waits.get(usize::from(*priority)) {
                        waits.record(*waited_us);
                    }
                }
                activities.waited(&event.resource, second, waited_us / 1000);
            }
            EventKind::Ended { state, corrections, load, used, .. } => {
                match state {
                    LeaseState::Released => count(|counts| counts.released += 1),
                    LeaseState::Expired => count(|counts| counts.expired += 1),
                    LeaseState::Cancelled => count(|counts| counts.cancelled += 1),
                    LeaseState::TimedOut => count(|counts| counts.timed_out += 1),
                    LeaseState::Rejected => count(|counts| counts.rejected += 1),
                    LeaseState::Lapsed => count(|counts| counts.lapsed += 1),
                    LeaseState::Waiting | LeaseState::Held => {}
                }
                if matches!(state, LeaseState::Released | LeaseState::Expired) {
                    let add = |counts: &mut Counts| counts.add_load(*load, used.unwrap_or(*load));
                    activities.count(&event.resource, second, is_counted, add);
                }
                if let Some(corrections) = corrections.as_deref().filter(|_| is_counted) {
                    activities.correct(&event.resource, corrections);
                }
            }
            // Its units appear in the usage of the limits. They are no grants and no corrections.
            EventKind::Block(BlockEvent::WrittenOff { .. }) => {
                count(|counts| counts.written_off += 1);
            }
            EventKind::Refused { .. } => count(|counts| counts.refused += 1),
            EventKind::Reported { outcome: WorkOutcome::Throttled, .. } => {
                count(|counts| counts.throttled += 1);
            }
            EventKind::UsageWarning => count(|counts| counts.usage_warnings += 1),
            EventKind::Refunded { refunded, .. } if is_counted => {
                let corrections = Corrections { refunded: refunded.clone(), debited: Vec::new() };
                activities.correct(&event.resource, &corrections);
            }
            EventKind::Debited { debited, .. } if is_counted => {
                let corrections = Corrections { refunded: Vec::new(), debited: debited.clone() };
                activities.correct(&event.resource, &corrections);
            }
            EventKind::Budget(of) if is_counted => activities.count_budget(&event.resource, of),
            EventKind::Queued { .. }
            | EventKind::Reported { .. }
            | EventKind::Debited { .. }
            | EventKind::Refunded { .. }
            | EventKind::Observed { .. }
            | EventKind::Paced { .. }
            | EventKind::Deferred { .. }
            | EventKind::Recharged { .. }
            | EventKind::Withdrawn { .. }
            | EventKind::UsageSet { .. }
            | EventKind::Budget(_)
            | EventKind::Paused(_) => {}
            // An idle holder renews its block, and a late settle was counted at its adoption.
            EventKind::Block(_)
            | EventKind::LimitsChanged { .. }
            | EventKind::Resumed
            | EventKind::Deleted => return,
        }
        activities.busy(&event.resource, second);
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
        self.activities.lock().values().map(|activities| activities.gaps).sum()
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

/// Templates and regional copies have no statistics.
fn is_listed(event: &&Event) -> bool {
    !event.resource.is_template() && !event.is_of_copy()
}

/// Returns the usage of a lease that has ended, if daily usage would count it.
fn usage_of(kind: &EventKind) -> Option<(u64, Option<&EndDetails>)> {
    let EventKind::Ended { state, load, used, details, .. } = kind else { return None };
    let is_used = matches!(state, LeaseState::Released | LeaseState::Expired)
        && details.as_ref().is_none_or(|details| !details.is_waived);
    is_used.then(|| (used.unwrap_or(*load), details.as_deref()))
}

/// Administrative events do not start tracking a resource. Nor do the rejections that follow a
/// delete.
fn starts_tracking(kind: &EventKind) -> bool {
    !matches!(
        kind,
        EventKind::LimitsChanged { .. }
            | EventKind::Resumed
            | EventKind::Ended { state: LeaseState::Rejected, .. }
    )
}
