//! Recounts the ceilings and reserves of a resource's lanes.
//!
//! ```text
//!   ceiling           the lane's usage                                     at most the ceiling
//!   reserve, window   the usage of all lanes, each at least its reserve    at most the quota
//!   reserve, bucket   the backlog, plus the unused reserves                at most the burst
//! ```
//!
//! The log shows what a correction did to the whole limit, but not to a lane. So usage is a lower
//! bound, which assumes every refund and no debt, and the use of a bucket's reserve is an upper bound.
//! Both start again when the resource changes.

use std::collections::{BTreeMap, HashMap};

use ratequeue_limiter::{
    LEVEL_MAX, LaneName, LeaseId, LeaseState, LimitName, LimitSpec, Load, LogTime, ResourceSpec,
    Rule, caps,
};

use super::decision::{Decision, DecisionKind};
use super::limit::{Count, Generations, Held, Peak, caps_debt};

/// The recounts of the limits in which a lane has a ceiling or a reserve, by name.
#[derive(Debug, Default)]
pub struct Lanes {
    limits: BTreeMap<LimitName, Shares>,
    /// The lanes of the held leases.
    leases: HashMap<LeaseId, LaneName>,
}

/// The recount of one limit.
#[derive(Debug)]
struct Shares {
    limit: LimitSpec,
    /// The algorithm of its parts, with the whole quota.
    rule: Rule,
    /// The current period of a fixed window.
    generation: u64,
    total: Count,
    ceilings: HashMap<LaneName, Count>,
    reserves: BTreeMap<LaneName, Reserve>,
    /// Reserves are not checked before this time, because feedback has changed what the limit counts.
    checks_reserves_from: LogTime,
    most: [Option<Peak>; 2],
}

#[derive(Debug)]
struct Reserve {
    units: u64,
    used: Count,
}

/// A grant or a recharge.
struct Charge<'a> {
    lease: LeaseId,
    lane: &'a LaneName,
    ceiling: Option<u64>,
    units: u64,
    index: u64,
    at: LogTime,
}

impl Lanes {
    /// Starts the recount of a spec.
    pub fn change(&mut self, spec: &ResourceSpec, at: LogTime) {
        let mut old = std::mem::take(&mut self.limits);
        for (name, limit) in &spec.limits {
            let mut lanes = spec.lanes.values();
            if lanes.any(|lane| lane.max.contains_key(name) || lane.reserve.contains_key(name)) {
                let most = old.remove(name).map(|old| old.most).unwrap_or_default();
                self.limits
                    .insert(name.clone(), Shares { most, ..Shares::new(spec, name, limit, at) });
            }
        }
    }

    pub fn enter_period(&mut self, limit: &LimitName, generation: u64) {
        if let Some(shares) = self.limits.get_mut(limit).filter(|it| it.generation != generation) {
            shares.generation = generation;
            shares.ceilings.clear();
            let period = Generations { first: generation, last: generation };
            let reserves = shares.reserves.values_mut().map(|reserve| &mut reserve.used);
            reserves.chain([&mut shares.total]).for_each(|count| count.enter_period(period));
        }
    }

    /// The grants that came closest to a ceiling, and to a reserve of another lane.
    pub fn most(&self, limit: &str) -> impl Iterator<Item = (&'static str, Peak)> {
        let most = self.limits.get(limit).map(|shares| shares.most).unwrap_or_default();
        ["lane_max", "lane_reserve"]
            .into_iter()
            .zip(most)
            .filter_map(|(rule, most)| Some((rule, most?)))
    }

    /// Returns the lane of a decision's lease, and keeps track of those that are held.
    #[expect(clippy::wildcard_enum_match_arm, reason = "few decisions concern a lane")]
    fn lane_of(&mut self, decision: &Decision) -> Option<LaneName> {
        let named = decision.lane.as_deref().and_then(|lane| LaneName::new(lane).ok());
        match &decision.kind {
            DecisionKind::Granted { id, .. } => {
                Some(self.leases.entry(*id).or_insert(named.unwrap_or(LaneName::DEFAULT)).clone())
            }
            DecisionKind::Ended { id, .. } => {
                self.leases.remove(id);
                Some(named.unwrap_or(LaneName::DEFAULT))
            }
            DecisionKind::Recharged { id, .. } => self.leases.get(id).cloned(),
            DecisionKind::Deferred(it) | DecisionKind::Debited(it) => {
                self.leases.get(&it.id).cloned()
            }
            _ => None,
        }
    }

    /// Applies a decision, given the leases before it. Returns the breaches by limit.
    #[expect(clippy::wildcard_enum_match_arm, reason = "few decisions concern a lane")]
    pub fn take(
        &mut self,
        decision: &Decision,
        spec: &ResourceSpec,
        leases: &HashMap<LeaseId, Held>,
        is_checked: bool,
    ) -> Vec<(String, String)> {
        if self.limits.is_empty() {
            self.leases.clear();
            return Vec::new();
        }
        let (index, at) = (decision.index, LogTime(decision.time_us));
        let lane = self.lane_of(decision);

        let mut broken = Vec::new();
        for (name, shares) in &mut self.limits {
            let mut charge =
                |shares: &mut Shares, lease: LeaseId, load: &Load, is_checked: bool| {
                    let units = load.cost(&shares.limit.cost);
                    let Some(lane) = lane.as_ref().filter(|_| is_checked) else {
                        return shares.assume_used(lane.as_ref(), units, at);
                    };
                    let ceiling = spec.lane(lane).max.get(name).copied();
                    let details = shares.charge(&Charge { lease, lane, ceiling, units, index, at });
                    broken.extend(details.into_iter().map(|detail| (name.to_string(), detail)));
                };
            let is_rate = shares.rule.is_rate();
            match &decision.kind {
                DecisionKind::Granted { id, load: Some(load), path, .. } => {
                    charge(shares, *id, load, is_checked && !path.is_fast());
                }
                DecisionKind::Recharged { id, .. } if is_rate => {
                    leases
                        .get(id)
                        .into_iter()
                        .for_each(|held| charge(shares, *id, &held.load, is_checked));
                }
                DecisionKind::Deferred(late) if is_rate => {
                    let Some(held) = leases.get(&late.id) else { continue };
                    shares.refund(late.id, lane.as_ref(), held, 0, at);
                }
                DecisionKind::Ended { id, state, used, debited, .. } => {
                    let debit = debited.get(name.as_str()).copied().unwrap_or(0);
                    shares.assume_used(lane.as_ref(), debit, at);
                    let Some(held) = leases.get(id) else { continue };
                    let is_free = !is_rate || *state == LeaseState::Lapsed.as_str();
                    let used = used.under(shares.limit.rule).unwrap_or(&held.load);
                    let used = used.cost(&shares.limit.cost);
                    shares.refund(*id, lane.as_ref(), held, if is_free { 0 } else { used }, at);
                }
                // The rest of a refund that had exceeded a bucket's backlog.
                DecisionKind::Refunded(surplus) => {
                    let units = surplus.units.get(name.as_str()).copied().unwrap_or(0);
                    shares.total.refund(surplus.id, at, units, at);
                }
                DecisionKind::Debited(debit) => {
                    let units = debit.units.get(name.as_str()).copied().unwrap_or(0);
                    shares.assume_used(lane.as_ref(), units, at);
                }
                DecisionKind::Reported { .. } | DecisionKind::Paced { .. }
                    if spec.feedback.adaptive =>
                {
                    let window_ms = shares.rule.window_ms().unwrap_or(0);
                    shares.checks_reserves_from =
                        shares.checks_reserves_from.max(at.after_ms(2 * window_ms));
                }
                _ => {}
            }
        }
        broken
    }
}

impl Shares {
    fn new(spec: &ResourceSpec, name: &LimitName, limit: &LimitSpec, at: LogTime) -> Self {
        let is_metered =
            |window_ms: &u64| spec.feedback.adaptive && *window_ms <= caps::PACED_WINDOW_MS_MAX;
        let rule = match limit.rule.window_ms().filter(is_metered) {
            Some(window_ms) => Rule::SlidingWindow { quota: limit.rule.quota(), window_ms },
            None => limit.rule,
        };
        let is_bucket = matches!(rule, Rule::TokenBucket { .. });
        let reserves = spec.lanes.iter().filter_map(|(key, lane)| {
            let quota = *lane.reserve.get(name)?;
            let (part, units) = (part_of(rule, quota), scale(rule.capacity(), quota, rule.quota()));
            let mut used = Count::without_bound(part);
            if is_bucket {
                // Its earlier use is unknown, and may be the largest debt.
                let most = part.capacity().saturating_add(quota);
                used.add(None, if caps_debt(limit, LEVEL_MAX) { most } else { u64::MAX }, at);
            }
            Some((key.lane()?, Reserve { units, used }))
        });
        // Under a pace, the reserve of a bucket refills more slowly than the log can tell.
        let checks_reserves_from =
            LogTime(if is_bucket && spec.feedback.adaptive { u64::MAX } else { 0 });
        Self {
            limit: limit.clone(),
            rule,
            generation: 0,
            total: Count::without_bound(rule),
            ceilings: HashMap::new(),
            reserves: reserves.collect(),
            checks_reserves_from,
            most: [None; 2],
        }
    }

    fn is_bucket(&self) -> bool {
        matches!(self.rule, Rule::TokenBucket { .. })
    }

    /// Adds units that may have used the reserve of a bucket: that of one lane, or of any.
    fn assume_used(&mut self, lane: Option<&LaneName>, units: u64, at: LogTime) {
        if self.is_bucket() {
            let own =
                self.reserves.iter_mut().filter(|(name, _)| lane.is_none_or(|lane| lane == *name));
            own.for_each(|(_, reserve)| reserve.used.add(None, units, at));
        }
    }

    fn charge(&mut self, charge: &Charge<'_>) -> Vec<String> {
        let Charge { lease, lane, units, index, at, .. } = *charge;
        let bounds = [self.ceiling_bound(charge), self.reserve_bound(charge)];
        let counts = self.ceilings.get_mut(lane).into_iter();
        let reserve = self.reserves.get_mut(lane).map(|reserve| &mut reserve.used);
        counts
            .chain(reserve)
            .chain([&mut self.total])
            .for_each(|it| it.add(Some(lease), units, at));

        let mut details = Vec::new();
        let subjects = ["its ceiling", "what the reserves of other lanes leave"];
        for ((bound, most), subject) in bounds.into_iter().zip(&mut self.most).zip(subjects) {
            let Some((used, bound)) = bound.filter(|_| units > 0) else { continue };
            let most = most.get_or_insert(Peak { units: used, bound, index, breaches: 0 });
            if u128::from(used) * u128::from(most.bound)
                > u128::from(most.units) * u128::from(bound)
            {
                *most = Peak { units: used, bound, index, ..*most };
            }
            if used > bound {
                most.breaches += 1;
                details.push(format!("the lane {lane} exceeds {subject}: {used} of {bound} units"));
            }
        }
        details
    }

    /// The units of its ceiling that a charge needs along with the earlier ones, and their bound.
    fn ceiling_bound(&mut self, charge: &Charge<'_>) -> Option<(u64, u64)> {
        let rule = part_of(self.rule, charge.ceiling?);
        let needed = match self.limit.overdraft && self.is_bucket() {
            true => charge.units.min(rule.capacity()),
            false => charge.units,
        };
        let count =
            self.ceilings.entry(charge.lane.clone()).or_insert_with(|| Count::without_bound(rule));
        // A small bucket banks its refill while the lane waits.
        let banks = rule.capacity() < rule.quota();
        let bank = if banks { rule.quota().div_ceil(caps::LANE_SLACK_DIVISOR) } else { 0 };
        Some((
            count.used_at(charge.at).saturating_add(needed),
            rule.capacity().saturating_add(bank),
        ))
    }

    /// The same for the whole limit beside the reserves of the other lanes. `None` if the charge may
    /// come from the lane's own.
    fn reserve_bound(&mut self, charge: &Charge<'_>) -> Option<(u64, u64)> {
        let (is_bucket, mut withheld, mut unused) = (self.is_bucket(), 0_u64, 0_u64);
        for (lane, reserve) in &mut self.reserves {
            let used = reserve.used.used_at(charge.at);
            if lane != charge.lane {
                withheld += reserve.units;
                unused += reserve.units.saturating_sub(used);
            } else if is_bucket || used < reserve.units {
                return None;
            }
        }
        let capacity = self.rule.capacity();
        let used = self.total.used_at(charge.at);
        let overdraws = self.limit.overdraft || self.rule != self.limit.rule;
        // An overdraft needs all that its lane can have of an unused limit.
        let most = if overdraws { capacity.saturating_sub(withheld).max(1) } else { u64::MAX };
        // A pace rounds each reserve down.
        let rounding = if self.rule == self.limit.rule { 0 } else { self.reserves.len() as u64 };
        let is_checked = withheld > 0 && self.checks_reserves_from <= charge.at;
        let bound = capacity.saturating_sub(unused).saturating_add(rounding);
        is_checked.then(|| (used.saturating_add(charge.units.min(most)), bound))
    }

    /// Takes back what a lease has not `used`.
    fn refund(
        &mut self,
        lease: LeaseId,
        lane: Option<&LaneName>,
        held: &Held,
        used: u64,
        at: LogTime,
    ) {
        let units = held.load.cost(&self.limit.cost).saturating_sub(used);
        let is_bucket = self.is_bucket();
        let ceiling = lane.and_then(|lane| self.ceilings.get_mut(lane));
        let reserve = lane.and_then(|lane| self.reserves.get_mut(lane)).filter(|_| !is_bucket);
        for count in
            ceiling.into_iter().chain(reserve.map(|it| &mut it.used)).chain([&mut self.total])
        {
            count.release(units);
            count.refund(lease, held.granted, units, at);
        }
    }
}

/// The most that can be in use after an overdraft of `units`. It needs only the part of the burst that
/// no lane has reserved.
pub fn overdraft(spec: &ResourceSpec, name: &LimitName, units: u64) -> u64 {
    let Some(rule) = spec.limits.get(name).map(|limit| limit.rule) else { return units };
    let reserves = spec.lanes.values().filter_map(|lane| lane.reserve.get(name));
    reserves
        .map(|quota| scale(rule.capacity(), *quota, rule.quota()))
        .fold(units, u64::saturating_add)
}

/// The rule with a lower quota, and its burst in proportion.
fn part_of(whole: Rule, quota: u64) -> Rule {
    let quota = quota.min(whole.quota());
    match whole {
        Rule::TokenBucket { window_ms, .. } => {
            let burst = Some(scale(whole.capacity(), quota, whole.quota()).max(1));
            Rule::TokenBucket { quota, window_ms, burst }
        }
        Rule::SlidingWindow { window_ms, .. } => Rule::SlidingWindow { quota, window_ms },
        Rule::FixedWindow { period, .. } => Rule::FixedWindow { quota, period },
        Rule::Concurrency { .. } => Rule::Concurrency { quota },
    }
}

fn scale(amount: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(amount) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
