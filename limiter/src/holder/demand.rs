//! The recent requests for one resource at one node, which size its next block.

use crate::caps;
use crate::model::block::Units;
use crate::model::load::Load;
use crate::model::spec::{Cost, ResourceSpec};

const SECOND_US: u64 = 1_000_000;

/// A value for the present interval and for the one before it.
#[derive(Debug, Clone, Copy, Default)]
struct Recent<const INTERVAL_US: u64> {
    interval: u64,
    present: u64,
    before: u64,
}

impl<const INTERVAL_US: u64> Recent<INTERVAL_US> {
    fn at(&mut self, now_us: u64) -> &mut Self {
        let interval = now_us / INTERVAL_US;
        if interval > self.interval {
            let before = if interval == self.interval + 1 { self.present } else { 0 };
            *self = Self { interval, present: 0, before };
        }
        self
    }

    fn add(&mut self, now_us: u64, amount: u64) {
        self.at(now_us).present = self.at(now_us).present.saturating_add(amount);
    }

    fn raise(&mut self, now_us: u64, value: u64) {
        self.at(now_us).present = self.at(now_us).present.max(value);
    }

    /// The sum of the last `INTERVAL_US`, as if the interval before had been even.
    fn sum(&mut self, now_us: u64) -> u64 {
        let Self { present, before, .. } = *self.at(now_us);
        let overlap = u128::from(before) * u128::from(INTERVAL_US - now_us % INTERVAL_US);
        present.saturating_add(u64::try_from(overlap / u128::from(INTERVAL_US)).unwrap_or(before))
    }

    /// The highest value of at least the last `INTERVAL_US`.
    fn highest(&mut self, now_us: u64) -> u64 {
        self.at(now_us).present.max(self.before)
    }
}

#[derive(Debug)]
struct CostDemand {
    cost: Cost,
    asked: Recent<SECOND_US>,
    /// The highest value of `asked`.
    busiest: Recent<{ caps::BLOCK_DEMAND_US }>,
    largest: Recent<{ caps::BLOCK_DEMAND_US }>,
}

/// The recent requests for one resource.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The time of the last request.
    last_us: Option<u64>,
    /// The time of the first request after the last gap of [`caps::BLOCK_DEMAND_US`].
    first_us: u64,
    /// The requests since then.
    requests: u64,
    costs: Vec<CostDemand>,
    longest_ttl_ms: Recent<{ caps::BLOCK_DEMAND_US }>,
}

impl Demand {
    pub fn record(&mut self, now_us: u64, spec: &ResourceSpec, load: &Load, ttl_ms: u64) {
        if !self.is_recent(now_us) {
            (self.first_us, self.requests) = (now_us, 0);
        }
        self.requests = self.requests.saturating_add(1);
        self.last_us = Some(now_us);
        self.longest_ttl_ms.raise(now_us, ttl_ms);
        for cost in costs_of(spec) {
            if self.costs.iter().all(|known| known.cost != *cost) {
                self.costs.retain(|known| costs_of(spec).any(|cost| *cost == known.cost));
                let (asked, busiest, largest) = Default::default();
                self.costs.push(CostDemand { cost: cost.clone(), asked, busiest, largest });
            }
        }
        for CostDemand { cost, asked, busiest, largest } in &mut self.costs {
            asked.add(now_us, load.cost(cost));
            busiest.raise(now_us, asked.sum(now_us));
            largest.raise(now_us, load.cost(cost));
        }
    }

    pub fn is_recent(&self, now_us: u64) -> bool {
        self.last_us.is_some_and(|last_us| now_us < last_us.saturating_add(caps::BLOCK_DEMAND_US))
    }

    /// The time until which blocks are worth renewing: 1 s after a first request, 4 s after a second,
    /// 9 s after a third, or three times as long as the requests have lasted, up to 30 s.
    pub fn lasts_until_us(&self) -> u64 {
        let Some(last_us) = self.last_us else { return 0 };
        let by_count_us = self.requests.saturating_pow(2).saturating_mul(SECOND_US);
        let by_span_us = last_us.saturating_sub(self.first_us).saturating_mul(3);
        last_us.saturating_add(by_count_us.max(by_span_us).min(caps::BLOCK_DEMAND_US))
    }

    /// Returns true if no request came in the last second, and few before that.
    pub fn is_idle(&self, now_us: u64) -> bool {
        self.last_us.is_none_or(|last_us| last_us.saturating_add(SECOND_US) <= now_us)
            && self.lasts_until_us() < now_us.saturating_add(caps::BLOCK_DEMAND_US / 2)
    }

    /// The amounts and the TTL of the next block: the busiest second of at least the last 30, and
    /// three of the largest cost.
    pub fn wanted(&mut self, now_us: u64) -> (Units, u64) {
        let amount = |demand: &mut CostDemand| {
            let spare = demand.largest.highest(now_us).max(1).saturating_mul(3);
            (demand.cost.clone(), demand.busiest.highest(now_us).saturating_add(spare))
        };
        (self.costs.iter_mut().map(amount).collect(), self.longest_ttl_ms.highest(now_us).max(1))
    }
}

/// The costs that a block of the resource reserves, possibly with repetitions.
fn costs_of(spec: &ResourceSpec) -> impl Iterator<Item = &Cost> {
    std::iter::once(&Cost::One).chain(spec.limits.values().map(|limit| &limit.cost))
}
