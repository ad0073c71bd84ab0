//! Early rejection: finds the waits that cannot succeed unless an operator acts.
//!
//! Suppose that a daily quota of 10,000 has 4,000 left, and resets in five hours. A load of 5,000
//! that may wait ten minutes is rejected at once. It is queued instead if a held lease has reserved
//! 1,000 or more of the quota, because its release may refund that.
//!
//! The test assumes the best case: no one ahead, the full quota, every refund, and the end of an outage.
//! Some requests therefore still wait and time out. The costs of the held leases are kept as sums, so
//! that the test takes O(limits).

use crate::collections::live::HeldCosts;
use crate::limit::{Fit, Limit};
use crate::model::ids::ResourceId;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::check::{Broken, ensure};
use crate::state::lease::LeaseRecord;
use crate::state::resource::{Resource, ResourceRecord, ResourceRef};
use crate::state::violation::InvariantViolation;

impl State {
    /// Returns true if a new request cannot be granted by the deadline.
    pub(crate) fn cannot_meet_deadline(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        deadline: LogTime,
    ) -> bool {
        if matches!(resource.firm_pause_fit(), Fit::At(resumes) if deadline < resumes) {
            return true;
        }
        let held = |lane, limit: &Limit<'_>| {
            resource.live.costs.as_ref().map_or(0, |costs| costs.get(&lane, limit.counter.id))
        };
        let may_bypass = request.tries_in_outage && resource.outage_detector().is_some();
        let may_fit = |limit: &Limit<'_>, refundable| {
            let needed = limit.needed(request.load, self.level());
            limit.may_fit_by(needed, refundable, may_bypass, deadline)
        };
        let has_reserve = !resource.spec.lane(request.lane).reserve.is_empty();
        let limits = resource.limits().map(|limit| {
            {
                // A reserve may overdraw a bucket that is not full.
                let overdraft = if has_reserve {
                    limit.spec.max_cost() - limit.spec.rule.capacity()
                } else {
                    0
                };
                let refundable = held(None, &limit) + self.refundable_to(resource, &limit);
                may_fit(&limit, refundable + u128::from(overdraft))
            }
        });
        let lane = self.lane(resource.id, request.lane);
        let parts =
            lane.map(|lane| resource.parts(lane, self.now(), self.level())).unwrap_or_default();
        let ceilings = resource.map_parts(&parts, true, |ceiling, _| {
            may_fit(&ceiling, held(Some(request.lane.clone()), &ceiling))
        });
        !limits.chain(ceilings).all(|may_fit| may_fit)
    }

    /// The units that a limit may get back as a budget, and from blocks that were written off.
    fn refundable_to(&self, resource: ResourceRef<'_>, limit: &Limit<'_>) -> u128 {
        let blocks = self.blocks_named(&resource.name);
        let write_offs =
            blocks.filter_map(|(_, block)| limit.charge_in(&block.write_off.as_ref()?.charges));
        let written_off: u128 = write_offs.map(|charge| u128::from(charge.amount)).sum();
        written_off + self.indexes.bills.charged.get(&resource.id, limit.counter.id)
    }

    /// Sums the costs of the held leases again, after a change of the spec.
    pub(crate) fn recount_held_costs(&mut self, id: ResourceId) -> Result<(), InvariantViolation> {
        let costs = self.sum_held_costs(self.records.resource(id)?);
        let live = &mut self.records.resource_mut(id)?.live;
        if !live.held.is_empty() {
            live.costs = costs;
        }
        Ok(())
    }

    /// O(held), and only with `fail_fast`.
    fn sum_held_costs(&self, resource: &Resource) -> Option<Box<HeldCosts>> {
        let mut costs = None;
        if resource.spec.fail_fast {
            for lease in resource.live.held.iter().filter_map(|seq| self.records.leases.get(*seq)) {
                add(&mut costs, resource, lease);
            }
        }
        costs
    }

    /// The sums match the held leases.
    pub(crate) fn check_held_costs(&self, resource: &Resource) -> Result<(), Broken> {
        ensure(resource.deleted || resource.live.costs == self.sum_held_costs(resource), || {
            format!("{}: the costs of the held leases are wrong", resource.name)
        })
    }
}

impl Resource {
    pub(crate) fn add_held_cost(&mut self, lease: &LeaseRecord) {
        if self.spec.fail_fast {
            add(&mut self.live.costs, &self.record, lease);
        }
    }

    pub(crate) fn remove_held_cost(&mut self, lease: &LeaseRecord) {
        let Some(costs) = &mut self.live.costs else { return };
        for key in [None, Some(lease.lane().clone())] {
            costs.remove(&key, costs_of(&self.record, lease));
        }
        self.live.costs.take_if(|costs| !costs.contains(&None));
    }
}

fn add(costs: &mut Option<Box<HeldCosts>>, resource: &ResourceRecord, lease: &LeaseRecord) {
    for key in [None, Some(lease.lane().clone())] {
        costs.get_or_insert_default().add(key, costs_of(resource, lease));
    }
}

fn costs_of(resource: &ResourceRecord, lease: &LeaseRecord) -> impl Iterator<Item = (u32, u64)> {
    resource.limits().map(|limit| (limit.counter.id, limit.cost(&lease.load)))
}
