//! What a node remembers of what it did: counters, and the last 10 seconds of each active resource.
//! Not replicated.
//!
//! ```text
//!   activity.rs     one resource: its counters, its last seconds, how busy it is
//!   corrected.rs    what was given back and charged on top at the ends of its leases
//!   histogram.rs    how long its grants waited
//!   activities.rs   those of a group: how many are remembered, and which the metrics list
//!   pinned.rs       those that the metrics always list
//!   series.rs       how a resource stood and what it did, second by second
//!   ranges.rs       series as they are asked for
//! ```

mod activities;
mod activity;
mod corrected;
mod histogram;
mod pinned;
mod ranges;
pub mod series;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use ratequeue_limiter::{Event, EventKind, LeaseState, ResourceName};
use ratequeue_raft::{
    AtomicHistogram, EntrySource, EventBatch, EventsError, Group, HistogramCounts, JournalEntry,
};

use activities::Activities;
pub use activities::LISTED_MAX;
use activity::RECENT_S;
pub use activity::{Counts, Recent, Tally, ratio, shown};
pub use corrected::Units;
pub use pinned::{Pinned, TooManyPinned};

use crate::node::slow_reads::PIECE;
pub use ranges::{RangeQuery, SortBy};

/// Bounds of waiting times, in microseconds.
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
/// Events that are counted before the next ones are read.
const EVENTS_AT_ONCE: usize = 1_024;
/// How long events come together on a node that does not lead: to wake up takes longer than to
/// count many, and its counters are those of others.
const COUNTED_EVERY: Duration = Duration::from_millis(50);
/// How long after its end a second is sampled: what happened in it has been counted by then.
const SAMPLED_AFTER: Duration = Duration::from_millis(250);
/// How long nothing must have happened for everything to be old.
const QUIET: Duration = Duration::from_secs(RECENT_S + 1);

/// What a node remembers of what it did.
#[derive(Debug)]
pub struct Stats {
    start: Instant,
    /// The same in milliseconds since 1970. It is read once: all buckets are told by it, each time
    /// alike.
    start_ms: u64,
    /// By group.
    activities: Mutex<BTreeMap<String, Activities>>,
    pinned: Pinned,
    /// How long granted leases waited, over all resources.
    waits: AtomicHistogram,
    /// Seconds of which there is a bucket: all before this one.
    sampled: AtomicU64,
}

/// The wall clock, in milliseconds since 1970. To be shown, never to be decided by.
fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

impl Stats {
    /// Counters at their beginning.
    pub fn new(pinned: Pinned) -> Self {
        Self {
            start: Instant::now(),
            start_ms: unix_ms(),
            activities: Mutex::default(),
            pinned,
            waits: AtomicHistogram::new(WAITS_US),
            sampled: AtomicU64::new(0),
        }
    }

    /// Counts what a group tells, until it ends.
    pub async fn follow(&self, group: &Group) {
        let mut events = group.events(None);
        let name = group.name();
        loop {
            let read = tokio::select! {
                read = events.next(EVENTS_AT_ONCE) => read,
                // Once, and not again before something happens: an idle node sleeps.
                () = tokio::time::sleep(QUIET), if self.of(name, |activities| activities.has_recent) => {
                    self.of(name, |activities| activities.forget_old(self.second()));
                    continue;
                }
            };

            match read {
                Ok(batches) => {
                    batches.iter().for_each(|batch| self.take(name, batch));
                    if events.is_at_end() && !group.is_leader() {
                        tokio::time::sleep(COUNTED_EVERY).await;
                    }
                }
                Err(EventsError::Gap(_)) => self.of(name, |activities| activities.gaps += 1),
                Err(EventsError::Ended) => return,
            }
        }
    }

    /// Samples how the resources of these groups stand, each second.
    pub async fn sample(&self, groups: [&Group; 2]) {
        loop {
            let sampled = self.sampled.load(Ordering::Relaxed);
            let due = self.start + Duration::from_secs(sampled + 1) + SAMPLED_AFTER;
            tokio::time::sleep_until(due.into()).await;
            for group in groups {
                self.sample_group(group, sampled);
            }
            self.sampled.store(sampled + 1, Ordering::Relaxed);
        }
    }

    fn sample_group(&self, group: &Group, second: u64) {
        let names: Vec<ResourceName> = self.of(group.name(), |activities| {
            if second.is_multiple_of(RECENT_S) {
                activities.follow_busiest(second);
            }
            activities.series.keys().cloned().collect()
        });

        for piece in names.chunks(PIECE) {
            let usages: Vec<_> = group
                .read_now(|state, now| piece.iter().map(|name| state.usage(name, now)).collect());
            self.of(group.name(), |activities| {
                for (name, usage) in piece.iter().zip(usages) {
                    match usage {
                        Some(usage) => activities.sample(name, second, &usage),
                        None => activities.remove(name),
                    }
                }
            });
        }
        self.of(group.name(), |activities| activities.sample_total(second));
    }

    /// Full seconds since the start.
    fn second(&self) -> u64 {
        self.start.elapsed().as_secs()
    }

    /// The second of an instant; the first one for what was before the start.
    fn second_of(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.start).as_secs()
    }

    /// Does something with the activities of a group.
    fn of<T>(&self, group: &str, act: impl FnOnce(&mut Activities) -> T) -> T {
        let mut groups = self.activities.lock();
        if let Some(activities) = groups.get_mut(group) {
            return act(activities);
        }
        let begin = || Activities::new(self.pinned.clone());
        act(groups.entry(group.to_owned()).or_insert_with(begin))
    }

    fn take(&self, group: &str, batch: &EventBatch) {
        let JournalEntry::Events(events) = &batch.what else {
            let is_new = batch.witness != EntrySource::Replay;
            return self.of(group, |activities| activities.leader_changes += u64::from(is_new));
        };
        let is_counted = match batch.witness {
            // It was there before the start.
            EntrySource::Replay => return,
            // Each event is counted on one node, so that the counters of all nodes add up.
            EntrySource::Follower => false,
            EntrySource::Leader => true,
        };

        // What comes after the bucket of its second was made counts in the next one.
        let second = self.second_of(batch.at).max(self.sampled.load(Ordering::Relaxed));
        self.of(group, |activities| {
            for event in events {
                self.count(activities, event, second, is_counted);
            }
            activities.has_recent = true;
            activities.forget_old(second);
        });
    }

    fn count(&self, activities: &mut Activities, event: &Event, second: u64, is_counted: bool) {
        if matches!(event.kind, EventKind::Deleted) {
            return activities.remove(&event.resource);
        }
        // What an operator does is no activity of callers. The line of a deleted resource ends
        // after it, which brings nothing back.
        let begins_nothing = matches!(
            event.kind,
            EventKind::LimitsChanged { .. } | EventKind::Ended { state: LeaseState::Rejected, .. }
        );
        if !begins_nothing {
            activities.add(&event.resource, second);
        }
        let mut count = |count: fn(&mut Counts)| {
            activities.count(&event.resource, second, is_counted, count);
        };

        match &event.kind {
            EventKind::Granted { waited_us, .. } => {
                count(|counts| counts.granted += 1);
                if is_counted {
                    self.waits.record(*waited_us);
                }
                activities.waited(&event.resource, second, waited_us / 1000);
            }
            EventKind::Ended { state, corrections, .. } => {
                match state {
                    LeaseState::Released => count(|counts| counts.released += 1),
                    LeaseState::Expired => count(|counts| counts.expired += 1),
                    LeaseState::Cancelled => count(|counts| counts.cancelled += 1),
                    LeaseState::TimedOut => count(|counts| counts.timed_out += 1),
                    LeaseState::Rejected => count(|counts| counts.rejected += 1),
                    LeaseState::Lapsed => count(|counts| counts.lapsed += 1),
                    LeaseState::Waiting | LeaseState::Held => {}
                }
                if let Some(corrections) = corrections.as_deref().filter(|_| is_counted) {
                    activities.correct(&event.resource, corrections);
                }
            }
            EventKind::Refused { .. } => count(|counts| counts.refused += 1),
            EventKind::Queued { .. } => {}
            EventKind::LimitsChanged { .. } | EventKind::Deleted => return,
        }
        activities.busy(&event.resource, second);
    }

    /// How many leaders a group has got while this node was there.
    pub fn leader_changes(&self, group: &str) -> u64 {
        self.of(group, |activities| activities.leader_changes)
    }

    /// How long the node has been there.
    pub fn uptime(&self) -> Duration {
        self.start.elapsed()
    }

    /// The last 10 seconds of a resource of a group.
    pub fn recent(&self, group: &str, name: &ResourceName) -> Recent {
        let second = self.second();
        self.of(group, |activities| {
            activities.get(name).map(|activity| activity.recent(second)).unwrap_or_default()
        })
    }

    /// How often events came faster than they could be counted, or were passed over by a
    /// snapshot.
    pub fn gaps(&self) -> u64 {
        self.activities.lock().values().map(|activities| activities.gaps).sum()
    }

    /// The resources of a group that the metrics list with what was counted of each, and what was
    /// counted of the others.
    pub fn choose(&self, group: &str) -> (BTreeMap<ResourceName, Tally>, Tally) {
        let second = self.second();
        self.of(group, |activities| {
            (activities.choose(LISTED_MAX, second), activities.unlisted.clone())
        })
    }

    /// The resources that the metrics always list.
    pub fn pinned(&self) -> &Pinned {
        &self.pinned
    }

    /// How long granted leases waited, over all resources, in microseconds.
    pub fn waits(&self) -> HistogramCounts {
        self.waits.counts()
    }
}
