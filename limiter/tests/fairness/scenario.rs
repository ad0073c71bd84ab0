//! Random resources with saturated lanes, in which one limit binds.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Algorithm, Cost, FeedbackSpec, Kind, LaneKey, LaneSpec, LeaseSpec, LimitDraft, LimitName,
    QueueSpec, ResourceSpec, caps,
};

/// The names of the limits. Every per-limit array in these tests has this order.
pub const LIMITS: [&str; 3] = ["rpm", "itpm", "otpm"];
pub const WINDOW_S: f64 = 60.0;

/// The kind of rate limits that the resource has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The current preset: adaptive buckets whose burst is the whole quota.
    Preset,
    /// The current preset without configured quotas, so only the provider's headers limit it.
    OpenPreset,
    /// The preset of 0.2.0: buckets with small bursts.
    PacedPreset,
    /// Plain token buckets, without a preset.
    Buckets,
    /// Plain sliding windows, without a preset.
    Windows,
}

#[derive(Debug, Clone)]
pub struct Tenant {
    pub name: String,
    pub weight: u64,
    pub priority: u8,
    /// The mean usage of a request, by limit.
    pub usage: [f64; 3],
    /// The estimated tokens of a request, as a multiple of the mean usage.
    pub estimate: f64,
    /// The mean time from a grant to its release.
    pub latency_s: f64,
    /// The lane's ceiling, as an index into [`LIMITS`] and an amount. `reserve` has the same form.
    pub ceiling: Option<(usize, u64)>,
    pub reserve: Option<(usize, u64)>,
}

#[derive(Debug, Clone)]
pub struct Scenario {
    pub seed: u64,
    pub shape: Shape,
    /// If false, one limit `itpm` counts all tokens, and there is no `otpm`.
    pub has_dimensions: bool,
    /// The index into [`LIMITS`] of the limit that the tenants exhaust.
    pub binding: usize,
    /// The provider's quotas, by limit.
    pub quotas: [u64; 3],
    /// The factor by which the configured quotas exceed the provider's. Response headers report the
    /// real quotas.
    pub overstatement: u64,
    pub tenants: Vec<Tenant>,
    pub is_template: bool,
    /// The number of resources. If there are two, every request names both as a pool.
    pub resources: usize,
    /// If true, 2 % of the grants are used 4 s late, and so are charged again.
    pub has_late_grants: bool,
    /// If true, one release in a thousand reports throttling, which pauses the resource.
    pub has_pauses: bool,
}

pub fn pick<T: Copy>(dice: &mut SmallRng, options: &[T]) -> T {
    options[dice.random_range(0..options.len())]
}

impl Scenario {
    /// A fixed scenario, with `quotas` for `rpm` and `itpm`. Each tenant is given as its weight and
    /// its tokens per request, and has no ceiling or reserve.
    pub fn fixed(shape: Shape, quotas: [u64; 2], binding: usize, tenants: &[(u64, f64)]) -> Self {
        let tenant = |(nth, (weight, tokens)): (usize, &(u64, f64))| Tenant {
            name: format!("t{nth}"),
            weight: *weight,
            priority: 5,
            usage: [1.0, *tokens, 0.0],
            estimate: 1.0,
            latency_s: 1.0,
            ceiling: None,
            reserve: None,
        };
        Self {
            seed: 0,
            shape,
            has_dimensions: false,
            binding,
            quotas: [quotas[0], quotas[1], 0],
            overstatement: 1,
            tenants: tenants.iter().enumerate().map(tenant).collect(),
            is_template: false,
            resources: 1,
            has_late_grants: false,
            has_pauses: false,
        }
    }

    pub fn random(seed: u64, shapes: &[Shape]) -> Self {
        let dice = &mut SmallRng::seed_from_u64(seed);
        let (shape, has_dimensions) = (pick(dice, shapes), dice.random_bool(0.3));
        let mut scenario = Self::fixed(shape, [0; 2], 0, &vec![(1, 0.0); dice.random_range(2..6)]);
        (scenario.seed, scenario.has_dimensions) = (seed, has_dimensions);
        scenario.binding = dice.random_range(0..scenario.limit_count());
        for tenant in &mut scenario.tenants {
            tenant.weight = pick(dice, &[1, 1, 2, 3, 5]);
            tenant.usage[1] = pick(dice, &[40.0, 150.0, 400.0, 800.0]);
            tenant.usage[2] = if has_dimensions { pick(dice, &[30.0, 100.0, 400.0]) } else { 0.0 };
            tenant.estimate = pick(dice, &[1.0, 1.0, 0.6, 2.0, 4.0]);
            tenant.latency_s = pick(dice, &[0.2, 0.5, 1.0]);
        }
        scenario.size_binding_quota(dice);
        scenario.add_ceilings_and_reserves(dice);
        scenario.size_other_quotas(dice);
        // A sliding window can free a whole burst at once, and so can a ceiling or a reserve. That
        // burst is granted before the first usage report, so no scheduler could correct the
        // estimates.
        for tenant in &mut scenario.tenants {
            let has_ceiling_or_reserve = tenant.ceiling.or(tenant.reserve).is_some();
            if shape == Shape::Windows && tenant.ceiling.is_some() {
                tenant.estimate = 1.0;
            } else if shape == Shape::Windows || has_ceiling_or_reserve {
                tenant.estimate = tenant.estimate.max(1.0);
            }
        }

        scenario.overstatement = if shape == Shape::Preset { pick(dice, &[1, 1, 2]) } else { 1 };
        scenario.is_template = dice.random_bool(0.25);
        scenario.resources = if dice.random_bool(0.2) { 2 } else { 1 };
        scenario.has_late_grants = dice.random_bool(0.3);
        scenario.has_pauses = !scenario.is_adaptive() && dice.random_bool(0.3);
        scenario
    }

    pub fn limit_count(&self) -> usize {
        if self.has_dimensions { 3 } else { 2 }
    }

    pub fn is_adaptive(&self) -> bool {
        matches!(self.shape, Shape::Preset | Shape::OpenPreset)
    }

    /// Sizes the binding quota so that each tenant's share fits at least 25 of its requests.
    fn size_binding_quota(&mut self, dice: &mut SmallRng) {
        let weights: u64 = self.tenants.iter().map(|tenant| tenant.weight).sum();
        let needed = |tenant: &Tenant| tenant.usage[self.binding] / tenant.weight as f64;
        let largest = self.tenants.iter().map(needed).fold(0.0, f64::max);
        self.quotas[self.binding] =
            (largest * weights as f64 * dice.random_range(25.0..35.0)) as u64;
    }

    /// Gives some tenants a ceiling or a reserve that fits at least 25 requests by actual usage,
    /// and 20 by estimate. Sometimes gives the first tenant a higher priority.
    fn add_ceilings_and_reserves(&mut self, dice: &mut SmallRng) {
        let (binding, limits) = (self.binding, self.limit_count());
        // All reserves together take at most 45 % of the quota.
        let (quota, mut reservable) = (self.quotas[binding] as f64, 0.45);
        for tenant in self.tenants.iter_mut().skip(1) {
            let min_fraction = (20.0 * tenant.estimate).max(25.0) * tenant.usage[binding] / quota;
            let limit_and_amount = |dice: &mut SmallRng, fraction: f64| {
                let limit =
                    if dice.random_bool(0.7) { binding } else { dice.random_range(0..limits) };
                (limit, (fraction * quota / tenant.usage[binding] * tenant.usage[limit]) as u64)
            };
            let fraction = dice.random_range(0.05..0.5_f64).max(min_fraction);
            match dice.random_range(0..4) {
                0 => tenant.ceiling = Some(limit_and_amount(dice, fraction)),
                1 if fraction <= reservable => {
                    reservable -= fraction;
                    tenant.reserve = Some(limit_and_amount(dice, fraction));
                }
                _ => {}
            }
        }
        if dice.random_bool(0.15) {
            self.tenants[0].priority = 0;
        }
    }

    /// Sizes the quotas of the other limits so that they are never binding, even if a reserve goes
    /// unused.
    fn size_other_quotas(&mut self, dice: &mut SmallRng) {
        let total = self.quotas[self.binding] as f64;
        let binding = self.binding;
        for limit in (0..self.limit_count()).filter(|limit| *limit != binding) {
            let needs = [false, true].map(|is_generous| {
                let shares = self.shares(total, is_generous).into_iter().zip(&self.tenants);
                let needs = shares.map(|(share, tenant)| {
                    let reserve = tenant
                        .reserve
                        .filter(|(reserved_limit, _)| *reserved_limit == limit)
                        .map_or(0, |it| it.1);
                    (share / tenant.usage[binding] * tenant.usage[limit]).max(2.0 * reserve as f64)
                });
                needs.sum::<f64>()
            });
            let largest = self.tenants.iter().map(|tenant| tenant.usage[limit]).fold(0.0, f64::max);
            let needed = needs[0].max(needs[1]).max(50.0 * largest);
            self.quotas[limit] = (needed * pick(dice, &[1.5, 2.0, 10.0])) as u64;
        }
    }

    /// The weighted max-min shares of `total` units of the binding limit, by water-filling.
    ///
    /// A reserve in another limit entitles a lane to at most the equivalent amount of the binding
    /// limit. Such reserves count in full if `is_generous`, and otherwise not at all.
    pub fn shares(&self, total: f64, is_generous: bool) -> Vec<f64> {
        let (binding, top_priority) =
            (self.binding, self.tenants.iter().map(|it| it.priority).min());
        let share = |tenant: &Tenant, water_level: f64| {
            let in_binding = |(limit, amount): (usize, u64)| {
                amount as f64 / tenant.usage[limit] * tenant.usage[binding]
            };
            let is_counted = |(limit, _): &(usize, u64)| *limit == binding || is_generous;
            let floor = tenant.reserve.filter(is_counted).map_or(0.0, in_binding);
            let weight = if Some(tenant.priority) == top_priority { tenant.weight } else { 0 };
            (water_level * weight as f64)
                .max(floor)
                .min(tenant.ceiling.map_or(f64::MAX, in_binding))
        };
        let shares =
            |water_level| self.tenants.iter().map(move |tenant| share(tenant, water_level));
        // Bisect for the highest water level at which the shares fit in `total`.
        let (mut low, mut high) = (0.0, total);
        for _ in 0..50 {
            let water_level = f64::midpoint(low, high);
            *(if shares(water_level).sum::<f64>() > total { &mut high } else { &mut low }) =
                water_level;
        }
        shares(low).collect()
    }

    pub fn spec(&self) -> ResourceSpec {
        let limits = (0..self.limit_count()).map(|limit| (name(LIMITS[limit]), self.limit(limit)));
        let queue = QueueSpec {
            max_wait_ms: caps::DURATION_MS_MAX,
            max_waiting: 100_000,
            ..QueueSpec::default()
        };
        let adaptive = self.is_adaptive();
        let feedback = FeedbackSpec { headroom_percent: 5, adaptive, ..FeedbackSpec::default() };
        let lane = |tenant: &Tenant| {
            let amounts = |part: Option<(usize, u64)>, times: u64| {
                part.map(|(limit, amount)| (name(LIMITS[limit]), amount * times))
                    .into_iter()
                    .collect()
            };
            // The limiter scales a reserve down with the pace, but not a ceiling. So only the
            // reserve is overstated along with the quota.
            let (max, reserve) =
                (amounts(tenant.ceiling, 1), amounts(tenant.reserve, self.overstatement));
            let lane = LaneSpec { weight: tenant.weight, max, reserve, ..LaneSpec::default() };
            (LaneKey::new(&tenant.name).unwrap(), lane)
        };
        let lanes: BTreeMap<_, _> = self.tenants.iter().map(lane).collect();
        let spec = ResourceSpec::new(limits.collect(), queue, LeaseSpec::default()).unwrap();
        spec.with_feedback(feedback).unwrap().with_lanes(lanes).unwrap()
    }

    fn limit(&self, limit: usize) -> LimitDraft {
        let quota = match self.shape {
            Shape::OpenPreset => caps::OPEN_QUOTA,
            _ => self.quotas[limit] * self.overstatement,
        };
        let cost = match (limit, self.has_dimensions) {
            (0, _) => Cost::One,
            (_, false) => Cost::Load,
            (_, true) => Cost::Dimension(name(["", "input", "output"][limit])),
        };
        let is_window = self.shape == Shape::Windows;
        let is_preset = !is_window && self.shape != Shape::Buckets;
        // The bursts of `PacedPreset`: one second's requests, and 4 % of a token quota.
        let burst = (quota / if limit == 0 { 60 } else { 25 }).max(1);
        LimitDraft {
            kind: Some(Kind::Rate),
            algorithm: Some(if is_window {
                Algorithm::SlidingWindow
            } else {
                Algorithm::TokenBucket
            }),
            quota: Some(quota),
            window_ms: Some(60_000),
            burst: (self.shape == Shape::PacedPreset).then_some(burst),
            overdraft: (is_preset && limit > 0).then_some(true),
            cost: Some(cost),
            ..LimitDraft::default()
        }
    }
}

pub fn name(limit: &str) -> LimitName {
    LimitName::new(limit).unwrap()
}
