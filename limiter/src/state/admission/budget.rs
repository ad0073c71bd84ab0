//! Decides whether a request fits a budget. It never waits for one.

use crate::caps;
use crate::limit::Limit;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::load::Load;
use crate::model::name::DEFAULT_LANE;
use crate::model::outcome::{Blocked, BudgetFault, BudgetRefusal};
use crate::model::price::{Prices, SPEND};
use crate::model::spec::Cost;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::resource::Resource;

/// A load or a report, as budgets see it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Amounts<'a> {
    pub load: Option<&'a Load>,
    pub spend: Option<u64>,
}

impl<'a> Amounts<'a> {
    /// The amounts of a request. A spend of 0 needs a free unit like any load of 0, since a report
    /// may raise it, unless everything is free.
    pub fn of_request(load: &'a Load, spend: Option<u64>, prices: &Prices) -> Self {
        let spend = spend.filter(|spend| *spend > 0 || prices.values().any(|price| *price > 0));
        Self { load: Some(load), spend }
    }

    /// The units that a limit counts; `None` if they are not mentioned.
    pub fn units(self, cost: &Cost) -> Option<u64> {
        match cost {
            Cost::One => Some(1),
            Cost::Load => self.load.map(Load::total),
            Cost::Dimension(name) if name.as_str() == SPEND => self.spend,
            Cost::Dimension(name) => self.load?.dimension(name.as_str()),
        }
    }

    fn needed(self, limit: &Limit<'_>) -> u64 {
        self.units(&limit.spec.cost).map_or(0, |units| limit.needed_for(units.max(1)))
    }
}

impl Resource {
    /// The reason why this budget rejects a request now, if any. It has no estimate yet.
    pub(crate) fn budget_fault(&self, amounts: Amounts<'_>, now: LogTime) -> Option<BudgetFault> {
        let mut violated = Vec::new();
        for limit in self.limits() {
            let name = || limit.name.clone();
            if let (Some(Load::Scalar(_)), Cost::Dimension(dimension)) =
                (amounts.load, &limit.spec.cost)
                && dimension.as_str() != SPEND
            {
                return Some(BudgetFault::DimensionNeeded {
                    limit: name(),
                    dimension: dimension.clone(),
                });
            }
            let (cost, capacity) =
                (amounts.units(&limit.spec.cost).unwrap_or(0), limit.spec.max_cost());
            if cost > capacity {
                return Some(BudgetFault::LoadExceedsCapacity { limit: name(), cost, capacity });
            }
            if !limit.fits(amounts.needed(&limit), now) {
                violated.push(Some(name()));
            }
        }
        if let Some(pause) = self.paused(now) {
            return Some(BudgetFault::Paused { retry_after_ms: pause.retry_after_ms() });
        }
        if self.has_waiting() {
            violated = vec![None];
        }
        (!violated.is_empty())
            .then(|| BudgetFault::LimitExceeded(Blocked { violated, ..Blocked::default() }))
    }
}

impl State {
    /// The rejection of a request with an earmark, if other leases have earmarked the rest of a budget.
    pub(crate) fn earmark_fault(
        &self,
        id: ResourceId,
        most: Amounts<'_>,
        now: LogTime,
    ) -> Option<BudgetFault> {
        let earmarked = Some(&self.indexes.bills.earmarked).filter(|all| all.contains(&id))?;
        let taken = self.records.resources.get(id)?.limits().filter(|limit| {
            most.units(&limit.spec.cost).is_some()
                && earmarked.get(&id, limit.counter.id) >= u128::from(limit.available(now)).max(1)
        });
        let names: Vec<_> = taken.map(|limit| limit.name.clone()).collect();
        (!names.is_empty()).then_some(BudgetFault::Earmarked(names))
    }

    /// Completes the rejection by an exhausted budget with the delay until a load of `resource` fits.
    pub(crate) fn estimate_budget(
        &self,
        refusal: &mut BudgetRefusal,
        resource: ResourceId,
        load: &Load,
        at: LogTime,
    ) {
        let BudgetFault::LimitExceeded(blocked) = &mut refusal.fault else { return };
        let estimate = || {
            let id =
                self.find_named(&refusal.budget).or_else(|| self.find_copy(&refusal.budget))?;
            let resource = self.current(resource)?;
            let prices = &resource.spec.prices;
            let amounts = Amounts::of_request(load, prices.spend(load, self.level()).ok(), prices);
            let fits_us = |limit: Limit<'_>| {
                let needed = Some(amounts.needed(&limit)).filter(|needed| *needed > 0)?;
                limit.fits_in_us(needed.into(), 0, at)
            };
            let own_us = self.current(id)?.limits_with(self.live(id)).filter_map(fits_us).max();

            let last = Request {
                load,
                priority: caps::PRIORITY_MAX,
                lane: &DEFAULT_LANE,
                seq: LeaseSeq::NEW,
                tries_in_outage: false,
            };
            let queued = self.records.resources.get(id).filter(|budget| budget.has_waiting());
            let queue_ms = queued.map(|budget| self.estimate_ms(budget.with_id(id), last, at));
            own_us.map(|us| us.div_ceil(1000)).max(queue_ms)
        };
        blocked.retry_after_ms = estimate().unwrap_or(1).clamp(1, caps::DURATION_MS_MAX);
    }
}
