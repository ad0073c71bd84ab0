//! Counts the events of a group's journal.
//!
//! Waking up costs more than counting many events, so they are counted at intervals, and before a
//! request or a sample reads the counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use parking_lot::MutexGuard;
use ratequeue_limiter::{
    BlockEvent, Corrections, EndDetails, Event, EventKind, LeaseState, ResourceName, ResourceSpec,
    WorkOutcome,
};
use ratequeue_raft::{EntrySource, EventBatch, EventsError, Group, JournalEntry};

use super::Stats;
use super::activities::Activities;
use super::activity::{Counts, RECENT_S};
use super::gaps::{Arrival, Times};
use super::lanes::GrantedIn;
use super::over_budget::{self, Rejecting};

/// Number of events read from the journal at once.
const EVENTS_AT_ONCE: usize = 1_024;
/// Interval at which events are counted.
const COUNTED_EVERY: Duration = Duration::from_millis(50);
/// Idle time after which no activity is recent any more.
const QUIET: Duration = Duration::from_secs(RECENT_S + 1);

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
    /// Counts the events of a group from now until it stops.
    pub async fn follow(&self, group: &Group) {
        let name = group.name();
        let begin = group.events(None).position();
        self.of(name, |activities| activities.counted_to = Some(begin));
        loop {
            let mut events = group.events(self.of(name, |activities| activities.counted_to));
            tokio::select! {
                read = events.next(1) => {
                    if read == Err(EventsError::Ended) {
                        return;
                    }
                    self.refresh(group);
                    tokio::time::sleep(COUNTED_EVERY).await;
                }
                // Fires once per idle period, so that an idle node sleeps.
                () = tokio::time::sleep(QUIET), if self.of(name, |activities| activities.has_recent) => {
                    self.of(name, |activities| activities.prune(self.second()));
                }
            }
        }
    }

    /// Counts the events that this node has applied. The caller must not hold the group's state.
    pub fn refresh(&self, group: &Group) {
        self.count_journal(group, &self.turn.lock());
    }

    pub(super) fn count_journal(&self, group: &Group, _turn: &MutexGuard<'_, ()>) {
        let name = group.name();
        let Some(after) = self.of(name, |activities| activities.counted_to) else { return };
        let (mut events, end) = (group.events(Some(after)), group.applied_index());
        while Some(events.position()) < end {
            match events.next(EVENTS_AT_ONCE).now_or_never() {
                Some(Ok(batches)) => {
                    let (times, leads) = (self.times(), group.leader() == Some(group.node()));
                    batches.iter().for_each(|batch| self.take(group, batch, times, leads));
                }
                Some(Err(EventsError::Gap(_))) => self.of(name, |activities| {
                    activities.missed += 1;
                    activities.gaps.miss_events(self.times());
                }),
                Some(Err(EventsError::Ended)) | None => break,
            }
        }
        self.of(name, |activities| activities.counted_to = Some(events.position()));
    }

    fn take(&self, group: &Group, batch: &EventBatch, times: Times, leads: bool) {
        let arrival =
            self.of(group.name(), |activities| activities.gaps.observe(batch, times, leads));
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
            return self.take_late(group, events, decided, times);
        }

        let (specs, at_ms) = (specs_of_lanes(group, events), self.ms_of(batch.at));
        let rejecting = over_budget::rejecting(group, events);
        self.of(group.name(), |activities| {
            let second = activities.gaps.place(batch, times);
            for Rejecting { budget, template, requests } in &rejecting {
                let add = |counts: &mut Counts| counts.rejected_as_budget += requests;
                activities.add(budget, template.as_ref(), second);
                activities.count(budget, second, is_counted, add);
                activities.busy(budget, second);
            }
            for event in events.iter().filter(is_listed) {
                self.count(activities, event, second, is_counted);
                activities.count_buckets(&event.resource, &event.buckets, at_ms);
                if let Some(budget) = event.kind.rejecting_budget() {
                    activities.note_rejection(&event.resource, budget, second);
                }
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
    fn take_late(&self, group: &Group, events: &[Event], decided: Option<Instant>, times: Times) {
        self.of(group.name(), |activities| {
            for event in events.iter().filter(is_listed) {
                if matches!(event.kind, EventKind::Deleted) {
                    activities.remove(&event.resource);
                } else if starts_tracking(&event.kind) {
                    activities.add(&event.resource, event.pattern.as_ref(), times.second());
                    activities.gaps.miss_events(times);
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
