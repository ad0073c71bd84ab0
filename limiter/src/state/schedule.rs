//! The schedule of timed work.

use crate::caps;
use crate::collections::paged::Paged;
use crate::model::level::Level;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::changes::Tracked;
use crate::state::lease::LeaseRecord;
use crate::state::resource::Resource;

impl State {
    /// The earliest log time at which work is due, if any. O(log n).
    #[must_use]
    pub fn next_due(&self) -> Option<LogTime> {
        // Leftover work is always due.
        let left_over = self.indexes.left_over.first().map(|_| LogTime(0));
        left_over.or_else(|| self.indexes.due.first().map(|(at, _)| *at))
    }

    /// The log time at which the leader should propose a tick, if any. Work that no waiter depends
    /// on is delayed slightly and batched, because any new request settles its resource first.
    /// O(log n).
    #[must_use]
    pub fn next_tick(&self) -> Option<LogTime> {
        let next = self.next_due()?;
        // The last entry ran out of budget.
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
        Some(urgent.map_or(latest, |(_, (at, _))| *at))
    }

    /// The log time at which the oldest retained record can be evicted. That needs a dedicated
    /// entry only when disk space is low.
    #[must_use]
    pub fn next_forgotten(&self) -> Option<LogTime> {
        let lease = self.indexes.ended.first().map(|(at, _)| at);
        let change = self.records.remembered.first().map(|(_, change)| change.at);
        lease.into_iter().chain(change).min().map(|at| at.after_us(caps::REMEMBERED_US_MIN))
    }

    /// Updates the position of a resource in the schedule, if it exists.
    pub(crate) fn reschedule(&mut self, id: u64) {
        let level = self.level();
        let Some(resource) = self.records.resources.get_mut(id) else { return };
        if resource.is_left_over() {
            self.indexes.left_over.insert(id);
        } else {
            self.indexes.left_over.remove(&id);
        }

        let due = due_of(resource, &self.records.leases, level);
        if due == resource.due {
            return;
        }
        if let Some(old) = resource.due {
            self.indexes.due.remove(&(old, id));
        }
        if let Some(new) = due {
            self.indexes.due.insert((new, id));
        }
        resource.due = due;
    }

    /// Reschedules all resources, after loading or a change of the feature level.
    pub(crate) fn reschedule_all(&mut self) {
        for id in self.records.resources.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.reschedule(id);
        }
    }
}

/// The time at which a resource next has timed work.
fn due_of(
    resource: &Resource,
    leases: &Paged<Tracked<LeaseRecord>>,
    level: Level,
) -> Option<LogTime> {
    // At level 1, leftover work is scheduled before everything else.
    if resource.is_left_over() && !level.shares_work() {
        return Some(LogTime(0));
    }
    if resource.deleted {
        return None;
    }

    let timer = resource.live.timers.first().map(|(at, _)| *at);
    let load = |seq: u64| leases.get(seq).map(|lease| &lease.load);
    let next_grant = match resource.live.deferred.first() {
        Some(seq) => load(*seq).and_then(|load| resource.recharge_at(load, level)),
        None => resource.live.queue.head().and_then(|seq| resource.fits_at(load(seq)?, level)),
    };
    [timer, next_grant, resource.resumes_at()].into_iter().flatten().min()
}
