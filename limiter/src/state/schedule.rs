//! The schedule of timed work.

use crate::caps;
use crate::model::ids::ResourceId;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::resource::Resource;
use crate::state::store::indexes::Quiet;
use crate::state::templates::eviction_time;

impl State {
    /// The earliest log time at which work is due, if any. O(log n).
    #[must_use]
    pub fn next_due(&self) -> Option<LogTime> {
        // Leftover work is always due.
        if !self.indexes.left_over.is_empty() || self.is_sweeping() {
            return Some(LogTime(0));
        }
        let eviction = self.indexes.idle.first().map(|(interval, _)| eviction_time(interval));
        self.indexes
            .due
            .first()
            .map(|(at, _)| *at)
            .into_iter()
            .chain(eviction)
            .chain(self.next_usage_work())
            .chain(self.next_block_timer())
            .min()
    }

    /// The longest gap that the leader should leave between entries, in microseconds; `None` while
    /// nothing runs out with time. A restart resumes from the last entry, and so adds that gap to
    /// leases, pauses and windows. It may stay `Some` after such a resource is deleted. O(1).
    #[must_use]
    pub fn clock_interval_us(&self) -> Option<u64> {
        let (now, Quiet { short, long }) = (self.now(), self.indexes.quiet);
        // State that runs out within one interval needs no entry: a restart adds no more than that to it.
        if self.leases_live() > 0 || now.after_us(caps::CLOCK_INTERVAL_US) < short {
            return Some(caps::CLOCK_INTERVAL_US);
        }
        (now < long || self.indexes.idle.first().is_some()).then_some(caps::CLOCK_INTERVAL_LONG_US)
    }

    fn next_block_timer(&self) -> Option<LogTime> {
        self.indexes.block_timers.first().map(|(at, _)| *at)
    }

    /// Returns true while a template change or a reset has resources left to visit.
    pub(crate) fn is_sweeping(&self) -> bool {
        let calendars = self.records.calendars.as_ref();
        !self.records.template_changes.is_empty()
            || calendars.is_some_and(|calendars| calendars.advance_from.is_some())
    }

    /// The log time at which the leader should propose a tick, if any. Work that no waiter depends
    /// on is delayed slightly and batched, because any new request advances its resource first.
    /// O(log n).
    #[must_use]
    pub fn next_tick(&self) -> Option<LogTime> {
        let next = self.next_due()?;
        // The last entry ran out of steps.
        if next <= self.now() {
            return Some(next);
        }
        let latest = next.after_us(caps::TICK_PATIENCE_US);
        let mut soon = self.indexes.due.iter().take_while(|(at, _)| *at < latest).enumerate();
        // Beyond this many resources, assume that one has a waiter.
        let urgent = soon.find(|(nth, (_, id))| {
            *nth == caps::DUE_LOOKED_AT_MAX
                || self.records.resources.get(*id).is_some_and(Resource::has_waiting)
        });
        // A waiter may depend on the end of a block.
        let tick = urgent.map_or(latest, |(_, (at, _))| *at);
        Some(self.next_block_timer().map_or(tick, |timer| timer.min(tick)))
    }

    /// The log time at which the oldest retained record can be evicted. That needs a dedicated
    /// entry only when disk space is low.
    #[must_use]
    pub fn next_forgotten(&self) -> Option<LogTime> {
        let lease = self.indexes.ended.first().map(|(at, _)| at);
        let change = self.records.remembered.first().map(|(_, change)| change.at);
        let archived =
            self.indexes.archived.first().map(|(at, _)| at.after_us(caps::LATE_REPORT_US));
        let usual = lease.into_iter().chain(change).map(|at| at.after_us(caps::REMEMBERED_US_MIN));
        usual.chain(archived).min()
    }

    /// Updates the position of a resource in the schedule, if it exists.
    pub(crate) fn reschedule(&mut self, id: ResourceId) {
        let Some(resource) = self.records.resources.get(id) else { return };
        if self.records.calendars.is_some() {
            let is_fixed = || resource.counters.iter().any(|counter| counter.period().is_some());
            if (resource.has_waiting() || resource.live.lanes.is_some()) && is_fixed() {
                self.indexes.awaiting_reset.insert(id);
            } else {
                self.indexes.awaiting_reset.remove(&id);
            }
        }
        if resource.is_left_over() {
            self.indexes.left_over.insert(id);
        } else {
            self.indexes.left_over.remove(&id);
        }

        if resource.live.timers.is_empty() && resource.record.is_stale() {
            self.indexes.quiet = self.indexes.quiet.including(resource);
        }

        let due = self.due_of(id, resource);
        if due == resource.due() {
            return;
        }
        if let Some(old) = resource.due() {
            self.indexes.due.remove(&(old, id));
        }
        if let Some(new) = due {
            self.indexes.due.insert((new, id));
        }
        if let Some(resource) = self.records.resources.get_mut(id) {
            resource.set_due(due);
        }
    }

    /// Reschedules all resources, after loading or a change of the feature level.
    pub(crate) fn reschedule_all(&mut self) {
        for id in self.records.resources.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.reschedule(id);
        }
        let resources = self.records.resources.iter().map(|(_, resource)| resource);
        self.indexes.quiet = resources.fold(Quiet::default(), Quiet::including);
    }

    /// The time at which a resource next has timed work.
    fn due_of(&self, id: ResourceId, resource: &Resource) -> Option<LogTime> {
        // At level 1, leftover work is scheduled before everything else.
        if resource.is_left_over() && !self.level().shares_work() {
            return Some(LogTime(0));
        }
        if resource.deleted {
            return None;
        }

        let timer = resource.live.timers.first().map(|(at, _)| *at);
        let lane = resource.live.lanes.as_ref().and_then(|order| Some(order.asleep.first()?.0));
        let from = resource.lane_clock().map_or(LogTime(0), |clock| clock.advanced);
        let next_grant = match resource.first_deferred() {
            Some(seq) => self.recharge_at(seq, from),
            None => {
                let reserved = self.reserved_heads(resource.with_id(id), from, false);
                let overtaker = self.overtaker(resource.with_id(id), from);
                let others = reserved.chain(overtaker).map(|(_, fit)| fit);
                self.head_fit(resource.with_id(id), from)
                    .and_then(|fit| others.fold(fit, Ord::min).time())
            }
        };
        let bypass = self.bypassers(resource.with_id(id), from).filter_map(|(_, fit)| fit.time());
        let times = [timer, lane, next_grant, bypass.min(), resource.resumes_at()];
        times.into_iter().flatten().min().filter(|at| at.0 < u64::MAX)
    }
}

impl Quiet {
    fn including(mut self, resource: &Resource) -> Self {
        self.short = self.short.max(resource.resumes_at().unwrap_or_default());
        for limit in resource.limits().filter(|limit| limit.counter.period().is_none()) {
            let is_long = limit.spec.rule.window_ms() > Some(caps::SHORT_WINDOW_MS_MAX);
            let quiet = if is_long { &mut self.long } else { &mut self.short };
            *quiet = limit.empty_at().max(*quiet);
        }
        self
    }
}
