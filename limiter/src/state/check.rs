//! Checks of the state's invariants. Tests run them after every step.

use std::collections::BTreeMap;

use crate::caps;
use crate::collections::flagged_waiters::FlaggedWaiters;
use crate::collections::index;
use crate::limit::Usage;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::outcome::LeaseState;
use crate::model::spec::{Cost, Rule};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::bill::BillIndex;
use crate::state::lease::{Client, LeaseRecord, LeaseStage, Presence};
use crate::state::resource::Resource;

/// An invariant that does not hold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Broken(pub String);

pub(crate) fn ensure(holds: bool, text: impl FnOnce() -> String) -> Result<(), Broken> {
    if holds { Ok(()) } else { Err(Broken(text())) }
}

impl State {
    /// Checks the invariants of the state. O(n log n), for tests and for inspecting stored state.
    ///
    /// # Errors
    /// [`Broken`] describes the first violation.
    pub fn check(&self) -> Result<(), Broken> {
        let mut leases: BTreeMap<ResourceId, Vec<LeaseSeq>> = BTreeMap::new();
        for (seq, lease) in self.records.leases.iter() {
            lease.places().into_iter().for_each(|id| leases.entry(id).or_default().push(seq));
        }
        let mut due: BTreeMap<ResourceId, Vec<LogTime>> = BTreeMap::new();
        for (at, id) in &self.indexes.due {
            due.entry(*id).or_default().push(*at);
        }

        for (id, resource) in self.records.resources.iter() {
            self.check_concurrency(resource)?;
            self.check_gates(resource)?;
            self.check_queue(resource, leases.get(&id).map_or(&[], Vec::as_slice))?;
            self.check_schedule(id, resource, due.get(&id).map_or(&[], Vec::as_slice))?;
            self.check_work_conserving(id, resource)?;
            self.check_lanes(id, resource)?;
            self.check_deferred_and_dimensions(resource)?;
            self.check_held_costs(resource)?;
        }
        self.check_leases()?;
        self.check_retained()?;
        self.check_names()?;
        self.check_templates()?;
        self.check_blocks()?;
        self.check_bills()?;
        self.check_copies()?;
        self.check_daily_usage()?;
        self.check_calendars_counted()?;
        self.check_claims()
    }

    /// Every name has one reservation, which is indexed.
    fn check_claims(&self) -> Result<(), Broken> {
        let all = self.indexes.claimed.len() + self.indexes.past.len();
        ensure(all == self.records.claims.len(), || {
            "a claim without a name, or a name claimed twice".to_owned()
        })?;

        ensure(self.indexes.past.len() <= caps::CLAIMS_PAST_MAX, || {
            "too many released reservations are retained".to_owned()
        })?;
        let made = self.records.catalog.as_ref().map_or(0, |catalog| catalog.claims_made);

        for (id, claim) in self.records.claims.iter() {
            let known = match claim.past {
                Some(at) => self.indexes.past.has(&claim.resource, at, id),
                None => self.indexes.claimed.get(&claim.resource) == Some(&id),
            };
            ensure(known, || format!("{}: its reservation is not indexed", claim.resource))?;
            ensure(id <= made && claim.at <= self.now(), || {
                format!("{}: its reservation has an impossible id or time", claim.resource)
            })?;
        }

        Ok(())
    }

    /// Concurrency limits count the cost of the held leases. With the reserved slots, they exceed
    /// the quota only after a change of the limits, and then grant nothing that has a cost.
    fn check_concurrency(&self, resource: &Resource) -> Result<(), Broken> {
        // A deleted resource drops its held leases without updating its counters.
        for limit in resource.limits().filter(|_| !resource.deleted) {
            let (Usage::Concurrency(used), Rule::Concurrency { quota }) =
                (&limit.counter.usage, limit.spec.rule)
            else {
                continue;
            };
            let held = resource.live.held.iter().filter_map(|seq| self.records.leases.get(*seq));
            let cost: u128 = held.clone().map(|lease| u128::from(limit.cost(&lease.load))).sum();
            let used = used.0;
            ensure(used == cost, || {
                format!("{}/{}: counts {used}, held {cost}", resource.name, limit.name)
            })?;

            let is_since = |lease: &LeaseRecord| {
                matches!(&lease.stage, LeaseStage::Held(holding)
                    if holding.log_index > resource.effective_index)
            };
            // A permit reserves one slot. A limit with another cost is newer than its block.
            let known = held.clone().filter(|lease| !lease.is_fast || limit.spec.cost == Cost::One);
            let cost: u128 = known.map(|lease| u128::from(limit.cost(&lease.load))).sum();
            let cost = cost + u128::from(limit.reserved);
            let mut granted_since = held.filter(|lease| is_since(lease));
            ensure(
                cost <= u128::from(quota)
                    || granted_since.all(|lease| limit.cost(&lease.load) == 0),
                || format!("{}/{}: {cost} are granted of {quota}", resource.name, limit.name),
            )?;
        }
        Ok(())
    }

    /// Every metered limit has a gate, and every gate matches its limit and its pace.
    fn check_gates(&self, resource: &Resource) -> Result<(), Broken> {
        let settings = resource.spec.feedback;
        for limit in resource.limits() {
            let (rule, name) = (limit.spec.rule, format_args!("{}/{}", resource.name, limit.name));
            let Some(gate) = &limit.counter.gate else {
                ensure(!settings.meters(rule.window_ms()), || format!("{name}: has no gate"))?;
                continue;
            };
            ensure(self.level().gates_observations(), || format!("{name}: has a gate too early"))?;
            if let Some(problem) = gate.broken(rule, settings, self.now()) {
                return Err(Broken(format!("{name}: its gate has {problem}: {gate:?}")));
            }
        }
        Ok(())
    }

    /// The queue and the held set match the lease records.
    fn check_queue(&self, resource: &Resource, leases: &[LeaseSeq]) -> Result<(), Broken> {
        let mine = leases.iter().filter_map(|seq| Some((*seq, self.records.leases.get(*seq)?)));
        let (mut waiting, mut held, mut load, mut skipped) = (0u64, 0usize, 0u128, 0usize);
        let mut duplicates = 0;
        for (seq, lease) in mine {
            match &lease.stage {
                LeaseStage::Waiting { .. } if lease.client.presence == Presence::Skipped => {
                    skipped += 1
                }
                LeaseStage::Waiting { .. } => {
                    waiting += 1;
                    duplicates += u64::from(lease.resource_name != resource.name);
                    load += u128::from(lease.load.total());
                    let here = resource.live.queue.at_or_after(lease.priority, seq)
                        == Some((lease.priority, seq));
                    ensure(here, || {
                        format!("{}: waiting lease {seq} is not in the queue", resource.name)
                    })?;
                }
                LeaseStage::Held(_) => {
                    held += 1;
                    ensure(resource.live.held.contains(&seq), || {
                        format!("{}: held lease {seq} is not indexed", resource.name)
                    })?;
                }
                LeaseStage::Ended(_) => {}
            }
        }

        let total = resource.live.queue.total();
        ensure(total.count == waiting && total.load == load, || {
            format!("{}: the queue sums {total:?}", resource.name)
        })?;

        ensure(resource.live.queue.duplicates() == duplicates, || {
            format!("{}: the queue should have {duplicates} duplicates", resource.name)
        })?;
        ensure(resource.live.queue.skipped() == skipped, || {
            format!("{}: the queue should skip {skipped} waiters", resource.name)
        })?;
        ensure(resource.live.held.len() == held, || {
            format!("{}: holds leases that are not held", resource.name)
        })?;

        ensure(resource.live.timers.len() as u64 == waiting + (held + skipped) as u64, || {
            format!("{}: wrong number of timers", resource.name)
        })
    }

    /// The deferred set, the waiters with `try_in_outage` and the per-dimension queues match the lease records.
    fn check_deferred_and_dimensions(&self, resource: &Resource) -> Result<(), Broken> {
        let lease = |seq: LeaseSeq| self.records.leases.get(seq);
        let held = resource.live.held.iter();
        let deferred = held.filter(|seq| lease(**seq).is_some_and(|lease| lease.is_deferred()));
        ensure(deferred.eq(&resource.live.deferred), || {
            format!("{}: the deferred set does not match the leases", resource.name)
        })?;

        let (queue, mut flagged) = (&resource.live.queue, FlaggedWaiters::default());
        let waiters =
            queue.kept_from(0, LeaseSeq::FIRST).filter_map(|seq| Some((seq, lease(seq)?)));
        for (seq, lease) in waiters.filter(|(_, lease)| lease.tries_in(&resource.name)) {
            flagged.insert(lease.priority, seq, index::hash(lease.lane().as_str()));
            flagged.set_skipped(lease.priority, seq, lease.client.presence == Presence::Skipped);
        }
        ensure(queue.flagged.as_deref().map_or(flagged.len() == 0, |it| *it == flagged), || {
            format!("{}: the index of waiters with try_in_outage is wrong", resource.name)
        })?;
        for name in resource.spec.dimensions() {
            let cost = Cost::Dimension(name.clone());
            let waiters = queue.kept_from(0, LeaseSeq::FIRST).filter_map(lease);
            let waiters = waiters.filter(|lease| lease.client.presence != Presence::Skipped);
            let load: u128 =
                waiters.map(|lease| u128::from(lease.load_in(&resource.spec).cost(&cost))).sum();
            ensure(
                load == queue.dimensions.get(name).map_or(0, |queue| queue.total().load),
                || format!("{}: the queue's sum of {name} is not {load}", resource.name),
            )?;
        }
        Ok(())
    }

    /// Every timer is scheduled.
    fn check_schedule(
        &self,
        id: ResourceId,
        resource: &Resource,
        listed: &[LogTime],
    ) -> Result<(), Broken> {
        let due = resource.due().into_iter().collect::<Vec<_>>();
        ensure(listed == due, || format!("{}: due {due:?} but listed {listed:?}", resource.name))?;
        let left_over = self.indexes.left_over.contains(&id);
        ensure(left_over == resource.is_left_over(), || {
            format!("{}: the leftover index is wrong", resource.name)
        })?;
        let is_scheduled = |due| self.next_tick().is_some_and(|tick| tick <= due);
        ensure(!resource.has_waiting() || resource.due().is_none_or(is_scheduled), || {
            format!("{}: the next tick is too late for a waiter", resource.name)
        })?;

        for (at, seq) in &resource.live.timers {
            let timer = self.records.leases.get(*seq).and_then(|lease| lease.timer());
            ensure(timer == Some(*at), || {
                format!("{}: the timer of lease {seq} is wrong", resource.name)
            })?;
            let in_time = resource.due().is_some_and(|due| due <= *at);
            ensure(in_time || resource.deleted, || {
                format!("{}: lease {seq} is late", resource.name)
            })?;
        }

        Ok(())
    }

    /// The head of the queue never waits while it fits, unless its resource is due.
    fn check_work_conserving(&self, id: ResourceId, resource: &Resource) -> Result<(), Broken> {
        let next = Self::head(resource)
            .and_then(|head| self.next_waiter(resource.with_id(id), head, self.now()));
        let bypasser = self.next_bypasser(resource.with_id(id), self.now());
        let fits = !resource.deleted && (next.is_some_and(|(_, fits)| fits) || bypasser.is_some());
        let left_over = resource.is_due(self.now());
        ensure(!fits || left_over, || {
            format!("{}: the head of the queue fits and waits", resource.name)
        })
    }

    /// Lease ids, fencing tokens and request ids are unique, and ended leases are in the eviction
    /// order.
    fn check_leases(&self) -> Result<(), Broken> {
        let mut tokens = std::collections::BTreeSet::new();
        let mut requests = std::collections::BTreeSet::new();
        for (seq, lease) in self.records.leases.iter() {
            ensure(seq.0 <= self.records.meta.leases_made, || {
                format!("lease {seq} has an impossible number")
            })?;
            ensure(requests.insert(&lease.request), || {
                format!("two leases of request {}", lease.request)
            })?;
            ensure(self.find_request(&lease.request).is_some(), || {
                format!("request {} is not indexed", lease.request)
            })?;
            let token = match &lease.stage {
                LeaseStage::Waiting { .. } => None,
                LeaseStage::Held(holding) => Some(holding.fencing_token),
                LeaseStage::Ended(end) => {
                    let indexes = &self.indexes;
                    let list = if lease.is_archived() { &indexes.archived } else { &indexes.ended };
                    ensure(list.contains(end.at, seq), || {
                        format!("ended lease {seq} would never be evicted")
                    })?;
                    let over = !matches!(end.state, LeaseState::Waiting | LeaseState::Held);
                    ensure(over, || format!("ended lease {seq} is {:?}", end.state))?;
                    end.fencing_token
                }
            };
            if let Some(token) = token {
                ensure(tokens.insert(token) && token <= self.records.meta.fencing_token, || {
                    format!("token {token} is wrong")
                })?;
            }
        }

        Ok(())
    }

    /// Only leases that can still report have charges to budgets, and those are indexed.
    fn check_bills(&self) -> Result<(), Broken> {
        let mut bills = BillIndex::default();
        for (seq, lease) in self.records.leases.iter() {
            let Some(bill) = &lease.bill else { continue };
            let is_expired =
                matches!(&lease.stage, LeaseStage::Ended(end) if end.state == LeaseState::Expired);
            ensure(lease.is_held() || is_expired || bill.budgets.is_empty(), || {
                format!("lease {seq} cannot report, but has charges to budgets")
            })?;
            ensure(lease.is_held() || bill.earmarks.is_empty(), || {
                format!("lease {seq} is not held, but has earmarks")
            })?;
            bill.list(&mut bills);
        }
        ensure(bills == self.indexes.bills, || "the index of charged budgets is wrong".to_owned())
    }

    /// The retained bytes add up, and only live leases have a client.
    fn check_retained(&self) -> Result<(), Broken> {
        let mut bytes = caps::REMEMBERED_CHANGE_BYTES * self.records.remembered.len() as u64;
        for (seq, lease) in self.records.leases.iter() {
            if matches!(lease.stage, LeaseStage::Ended(_)) {
                bytes += lease.retained_bytes();
                ensure(lease.client == Client::default(), || {
                    format!("ended lease {seq} has a client")
                })?;
            }
            let claim =
                lease.client.claim_until.is_none() || matches!(lease.stage, LeaseStage::Held(_));
            ensure(claim, || format!("lease {seq} is unclaimed but not held"))?;
            let away = lease.client.presence == Presence::Attached
                || matches!(lease.stage, LeaseStage::Waiting { .. });
            ensure(away, || format!("lease {seq} is detached but not waiting"))?;
        }

        ensure(bytes == self.indexes.retained_bytes, || {
            format!("{bytes} bytes are retained, not {}", self.indexes.retained_bytes)
        })
    }

    fn check_names(&self) -> Result<(), Broken> {
        let named = self.records.resources.iter().filter(|(_, resource)| !resource.deleted).count();
        let named = named + self.records.resources.count() - self.records.resources.iter().count();
        ensure(self.indexes.names.len() + self.indexes.copies.names.len() == named, || {
            "the name index does not match the resources".to_owned()
        })?;

        for (name, id) in &self.indexes.names {
            ensure(self.find_resource(name) == Some(*id), || format!("{name} is not found"))?;
        }

        for (_, resource) in self.records.resources.iter() {
            for limit in resource.limits() {
                ensure(limit.counter.usage.is_of(limit.spec.rule), || {
                    format!("{}/{}: usage of another kind", resource.name, limit.name)
                })?;
            }
        }

        Ok(())
    }
}
