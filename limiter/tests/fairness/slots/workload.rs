//! Random tenants on a resource whose concurrency limit is the binding limit.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Cost, Kind, LaneKey, LaneSpec, LeaseSpec, LimitDraft, Load, QueueSpec, ResourceSpec, caps,
};

use crate::fairness::scenario::{Scenario, Shape, name, pick};

#[derive(Debug, Clone)]
pub struct Tenant {
    pub weight: u64,
    pub workers: u64,
    pub load: Load,
    /// The mean time for which one of the tenant's leases holds a slot.
    pub hold_s: f64,
    pub start_s: f64,
}

#[derive(Debug, Clone)]
pub struct Workload {
    pub seed: u64,
    pub slots: u64,
    /// An optional limit on requests per minute, which is too high to be binding.
    pub rpm: Option<u64>,
    /// The largest deviation of a hold time from its mean, as a fraction of the mean.
    pub spread: f64,
    /// No work starts before this time, as on a server that loads its model.
    pub warm_up_s: f64,
    pub tenants: Vec<Tenant>,
}

/// A load with `input` and `output` dimensions, like the estimates of the client libraries.
pub fn tokens(input: u64) -> Load {
    Load::Map(BTreeMap::from([(name("input"), input), (name("output"), 10)]).into())
}

impl Workload {
    pub fn two_slots(rpm: Option<u64>, tenants: [Tenant; 2]) -> Self {
        Self { seed: 0, slots: 2, rpm, spread: 0.0, warm_up_s: 0.0, tenants: tenants.into() }
    }

    /// A random workload in which every tenant has more workers than there are slots.
    pub fn random(seed: u64) -> Self {
        let dice = &mut SmallRng::seed_from_u64(seed);
        let (slots, hold_s) = (pick(dice, &[1, 2, 2, 4, 8]), pick(dice, &[0.02, 0.3, 2.0, 25.0]));
        let tenants = (0..dice.random_range(2..5)).map(|nth| {
            let size = pick(dice, &[40, 400, 4_000]);
            Tenant {
                weight: pick(dice, &[1, 1, 2, 10]),
                workers: slots + 3,
                load: if nth > 0 && dice.random_bool(0.3) {
                    Load::Scalar(size)
                } else {
                    tokens(size)
                },
                hold_s: hold_s * pick(dice, &[1.0, 1.0, 0.5, 0.1]),
                start_s: hold_s * pick(dice, &[0.0, 0.0, 0.3, 3.0]),
            }
        });
        let tenants = tenants.collect();
        let (rpm, spread) = (pick(dice, &[None, Some(1_000_000)]), pick(dice, &[0.0, 0.5, 0.9]));
        Self { seed, slots, rpm, spread, warm_up_s: 0.0, tenants }
    }

    /// The mean number of slots that each tenant should hold.
    pub fn shares(&self) -> Vec<f64> {
        // Reuse the water-filling of the rate scenarios. Only the weights matter here.
        let weights: Vec<_> = self.tenants.iter().map(|tenant| (tenant.weight, 0.0)).collect();
        Scenario::fixed(Shape::Buckets, [0; 2], 0, &weights).shares(self.slots as f64, true)
    }

    pub fn longest_hold_s(&self) -> f64 {
        self.tenants.iter().map(|it| it.hold_s * (1.0 + self.spread)).fold(0.0, f64::max)
    }

    /// The time from which all tenants compete.
    pub fn start_s(&self) -> f64 {
        self.tenants.iter().map(|tenant| tenant.start_s).fold(0.0, f64::max)
    }

    pub fn spec(&self) -> ResourceSpec {
        let limit = |kind, quota, window_ms| {
            let (kind, quota, cost) = (Some(kind), Some(quota), Some(Cost::One));
            LimitDraft { kind, quota, window_ms, cost, ..LimitDraft::default() }
        };
        let slots = (name("slots"), limit(Kind::Concurrency, self.slots, None));
        let rpm = self.rpm.map(|quota| (name("rpm"), limit(Kind::Rate, quota, Some(60_000))));
        let lanes = self.tenants.iter().enumerate().map(|(nth, tenant)| {
            let lane = LaneSpec { weight: tenant.weight, ..LaneSpec::default() };
            (LaneKey::new(&format!("t{nth}")).unwrap(), lane)
        });
        let queue = QueueSpec { max_wait_ms: caps::DURATION_MS_MAX, ..QueueSpec::default() };
        let spec = ResourceSpec::new(
            rpm.into_iter().chain([slots]).collect(),
            queue,
            LeaseSpec::default(),
        );
        spec.unwrap().with_lanes(lanes.collect()).unwrap()
    }
}
