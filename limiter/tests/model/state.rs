//! Checks the invariants of the core's state after every step, and compares its views (the results
//! of its read methods) with the naive model.

use ratequeue_limiter::{Applied, Cost, LeaseId, LogTime, Phase};

use crate::billing::{check_held, check_rates, check_usage_rows};
use crate::compare::to_stage;
use crate::history::KnownLease;
use crate::naive::LeaseStage;
use crate::naive::limit::TrackedLimit;
use crate::run::{Run, ensure};
use crate::steps::translate::resource_name;
use crate::steps::{Command, Kind, LANES, Step, is_budget, is_template};

impl Run {
    /// Adds an entry's events to the history, which checks their order and the lease transitions.
    /// The model supplies the facts about each lease that the events do not carry.
    pub fn check_history(&mut self, applied: &Applied) -> Result<(), String> {
        let known = |id: LeaseId| {
            let lease = &self.model.leases[self.ids.iter().position(|other| *other == id).unwrap()];
            KnownLease {
                priority: lease.acquire.priority,
                lane: lease.acquire.lane,
                is_pooled: !lease.acquire.alternatives.is_empty(),
                deadline: LogTime(lease.deadline),
                until: LogTime(lease.until),
                claim_until: lease.claim_until.map(LogTime),
                may_be_overtaken: lease.passed_over,
            }
        };
        self.history.record(self.state.now(), &applied.events, known)
    }

    /// Checks that the held and reserved cost of each concurrency limit is within its quota. A
    /// change of the limit may leave the cost above the quota, but the cost must then not grow.
    pub fn check_concurrency(&mut self, step: &Step) -> Result<(), String> {
        let has_block_report =
            step.commands.iter().any(|command| matches!(command, Command::Sync(_)));
        for id in 0..self.model.resources.len() {
            let changed = step.commands.iter().any(|command| {
                matches!(command, Command::Put { resource, .. } | Command::Patch { resource, .. }
                    | Command::Delete { resource, .. }
                    if *resource == self.model.resources[id].name || is_template(resource))
            });
            let name = resource_name(self.model.resources[id].name);
            if self.model.resources[id].deleted || self.model.resources[id].is_evicted {
                continue;
            }
            let usage = self.state.usage(&name, self.state.now()).ok_or("the resource is gone")?;
            for limit in usage.limits.iter().filter(|limit| limit.window_ms.is_none()) {
                let (key, _) = self.model.resources[id]
                    .limits
                    .get_key_value(limit.name.as_str())
                    .ok_or("no limit")?;
                let last_taken = self.last_taken.entry((id, key)).or_insert(0);
                // A permit reserves one slot. If the limit has since been changed to count loads,
                // settling the permit can take more than that.
                let may_grow = changed || (has_block_report && limit.cost != Cost::One);
                let allowed = limit.quota.max(if may_grow { u64::MAX } else { *last_taken });
                let taken = limit.used + limit.reserved;
                ensure(taken <= allowed, || {
                    format!("{} holds {taken}, above its quota of {}", limit.name, limit.quota)
                })?;
                *last_taken = taken;
            }
        }

        Ok(())
    }

    /// Marks the instances that the core has evicted as evicted in the model. Checks that each was
    /// idle, and so equivalent to a new instance.
    pub fn note_evictions(&mut self) -> Result<(), String> {
        let now = self.model.now;
        for id in 0..self.model.resources.len() {
            let resource = &self.model.resources[id];
            let exists = !resource.deleted && !resource.is_evicted;
            if !exists || self.state.has_resource(&resource_name(resource.name)) {
                continue;
            }
            let is_idle = resource.template.is_some()
                && !self.model.has_leases(id)
                && self.model.blocks_of(id).next().is_none()
                && self.model.open_charges(id).next().is_none()
                && !resource.lanes.is_on
                && resource.pause.until() <= now
                && resource.limits.values().all(|limit| limit.used(0, now) == 0);
            ensure(is_idle, || format!("{resource:?} was evicted while in use"))?;
            self.model.resources[id].is_evicted = true;
            self.model.resources[id].limits.values_mut().for_each(TrackedLimit::forget_feedback);
            self.model.covered_cases.push(if is_budget(self.model.resources[id].name) {
                "budget evicted"
            } else {
                "evicted"
            });
        }
        Ok(())
    }

    /// Compares every lease, the rows of daily and monthly usage, and every resource with the
    /// model.
    pub fn check_views(&self) -> Result<(), String> {
        let now = self.state.now();
        for (nth, (lease, id)) in self.model.leases.iter().zip(&self.ids).enumerate() {
            let Some(view) = self.state.lease(*id, now) else {
                ensure(lease.is_evicted, || {
                    format!("{id} was evicted, but the model has {lease:?}")
                })?;
                continue;
            };
            let is_same = !lease.is_evicted && lease.visible_stage() == to_stage(view.state());
            ensure(is_same, || {
                format!("{id} is {:?}, but should be {:?}", view.state(), lease.stage)
            })?;
            let are_timers_correct = match &view.phase {
                // A deferred lease appears to wait, but is held in the model, so it waits until its
                // expiry.
                Phase::Waiting(waiter) => {
                    let until =
                        if lease.stage == LeaseStage::Held { lease.deadline } else { lease.until };
                    waiter.waits_until.0 == until && waiter.retry_after_ms >= 1
                }
                Phase::Held(grant) => {
                    check_held(&self.model, nth, grant)?;
                    grant.deadline.0 == lease.deadline
                }
                Phase::Ended(_) => true,
            };
            ensure(are_timers_correct, || {
                format!("the timers of {id} differ from {lease:?}: {:?}", view.phase)
            })?;

            let name = |id: usize| self.model.resources[id].name;
            // The members of the lease's pool, or nothing without a pool.
            let any_of = lease.pool.iter().flat_map(|_| lease.resource_ids()).map(name);
            let has_same_details = view.resource.as_str() == name(lease.resource)
                && view.is_fast == lease.permit.is_some()
                && view.any_of.iter().map(|name| name.as_str()).eq(any_of)
                && view.lane.as_ref().map_or("default", |lane| lane.as_str()) == lease.acquire.lane;
            ensure(has_same_details, || {
                format!("{view:?} differs in resource, fast grant, pool or lane from {lease:?}")
            })?;
        }

        check_usage_rows(&self.model, &self.state)?;
        (0..self.model.resources.len()).try_for_each(|id| self.check_resource(id))
    }

    /// Compares a resource's template, queue head and lanes with the model.
    fn check_sharing(&self, id: usize) -> Result<(), String> {
        let (model, resource) = (&self.model, &self.model.resources[id]);
        let name = resource_name(resource.name);
        let view = self.state.resource(&name).ok_or("the resource is gone")?;
        let template = resource.template.map(|id| resource_name(model.resources[id].name));
        ensure((&view.template, view.version) == (&template, resource.version), || {
            format!("{view:?} should be version {} of {template:?}", resource.version)
        })?;

        let head = self.state.queue_head(&name, self.state.now()).map(|head| head.lease);
        let expected = model.first_deferred(id).or(model.head(id)).map(|lease| self.ids[lease]);
        ensure(head == expected, || format!("the head of {name} is {head:?}, not {expected:?}"))?;

        let lanes = self.state.lane_usage(&name, LANES.len());
        for lane in LANES.iter().filter(|_| resource.lanes.is_on) {
            let usage = lanes.iter().find(|usage| usage.name.as_str() == *lane);
            let counts = usage.map_or((0, 0), |usage| (usage.queue_depth, usage.held));
            let (waiting, held) =
                (model.lane_queue(id, lane).len(), model.lane_held(id, lane).count());
            ensure(counts == (waiting as u64, held as u64), || {
                format!("{usage:?} should have {waiting} waiting and {held} held")
            })?;
        }
        Ok(())
    }

    /// Compares a resource's limits, blocks, pause and queue with the model.
    fn check_resource(&self, id: usize) -> Result<(), String> {
        let (now, resource) = (self.state.now(), &self.model.resources[id]);
        let name = resource_name(resource.name);
        if resource.deleted {
            return Ok(());
        }
        if resource.is_evicted {
            return check_rates(&self.model, id, &self.state);
        }
        self.check_sharing(id)?;

        let usage = self.state.usage(&name, now).ok_or("the resource is gone")?;
        for limit in &usage.limits {
            let tracked = &resource.limits[limit.name.as_str()];
            let held = match tracked.spec.kind {
                Kind::Concurrency => self.model.held_cost(id, limit.name.as_str()),
                Kind::Window | Kind::Bucket | Kind::Fixed(_) => 0,
            };
            let used = tracked.used(held, now.0);
            ensure(limit.used == used, || {
                format!("{} uses {}, should be {used}", limit.name, limit.used)
            })?;
            // The model has no adaptive resources, so no limit has a pace.
            let feedback = (None, tracked.provider_limit, tracked.observed_units(now.0));
            ensure((limit.pace, limit.provider_limit, limit.debited) == feedback, || {
                format!("{limit:?} should have the pace, provider limit and debits {feedback:?}")
            })?;
            let reserved = self.model.reserved(id, limit.name.as_str());
            ensure(limit.reserved == reserved, || format!("{limit:?} should reserve {reserved}"))?;
        }
        let blocks = self.model.blocks_of(id).count() as u64;
        ensure(usage.blocks == blocks, || format!("{name} should have {blocks} blocks"))?;

        // `u64::MAX` stands for a pause without an end, which has no remaining time.
        let until = resource.pause.until();
        let left = (until != u64::MAX).then(|| until.saturating_sub(now.0).div_ceil(1000));
        let paused = usage.paused.map(|pause| pause.remaining_ms);
        ensure(paused == (now.0 < until).then_some(left), || {
            format!("paused {paused:?}, should be until {until}")
        })?;

        let queue: Vec<_> = self
            .model
            .waiters_where(id, |_| true)
            .into_iter()
            .map(|lease| self.ids[lease])
            .collect();
        let mut views = self.state.waiting(&name, None, 1000, now).ok_or("the resource is gone")?;
        ensure(views.iter().map(|view| view.id).eq(queue.iter().copied()), || {
            format!("the queue is not {queue:?}")
        })?;
        // The queue skips the waiters whose clients have disconnected.
        let skipped = (queue.len() - self.model.queue(id).len()) as u64;
        ensure(usage.skipped == skipped, || {
            format!("the count of skipped waiters differs from the model's {skipped}")
        })?;

        // Check the queue positions where they are exact. With lanes they are estimates, and a
        // pool's lease shows its position in its best queue.
        views.retain(|view| !resource.lanes.is_on && !self.state.is_skipped(view.id));
        for (view, position) in views.iter().zip(1..).filter(|(view, _)| view.any_of.is_empty()) {
            let is_correct =
                matches!(&view.phase, Phase::Waiting(waiter) if waiter.position == position);
            ensure(is_correct, || format!("{} is not at queue position {position}", view.id))?;
        }

        Ok(())
    }
}
