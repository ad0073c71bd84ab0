//! Usage reports, feedback, pauses and recharges.
//!
//! A grant that is delivered late is *deferred*: its charges are refunded, and it waits until it
//! can be *recharged*, that is, charged again at the current time.

use std::collections::BTreeMap;

use super::limit::cost;
use super::shares::Correction;
use super::{Lease, LeaseEvent, LeaseStage, Model};
use crate::steps::{Cost, Kind, Load, Report, TrueUp, Used};

/// Units by limit name.
type Amounts = Vec<(String, u64)>;

/// The state of a lease after its grant: its delivery, its reports and its recharges.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    pub charged_at: u64,
    pub is_delivered: bool,
    /// True if the lease was released after it had expired.
    pub released_late: bool,
    /// True if the lease is retained only so that it can accept a late usage report.
    pub is_archived: bool,
    recharges: usize,
    /// `Some` while a grant that was delivered late waits to be charged again. Holds the remaining
    /// TTL, and the refunded units by limit uid.
    pub deferral: Option<(u64, BTreeMap<u64, u64>)>,
    reports: Vec<Used>,
    /// The usage that has already been charged or debited, by limit uid.
    pub counted: BTreeMap<u64, u64>,
    /// The last `throttled` report that took effect, as (end of the pause, `retry_after_ms`).
    throttled: Option<(u64, Option<u64>)>,
    /// The scalar usage according to the last report that had one.
    total: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Pause {
    pub manual_until: u64,
    throttled_until: u64,
    /// The length of the last pause without `retry_after_ms`. The next such pause is twice as long.
    backoff_ms: u64,
}

impl Pause {
    pub fn until(&self) -> u64 {
        self.manual_until.max(self.throttled_until)
    }
}

impl Lease {
    /// Returns the stage that the client sees. A deferred lease appears to be waiting.
    pub fn visible_stage(&self) -> LeaseStage {
        if self.progress.deferral.is_some() { LeaseStage::Waiting } else { self.stage }
    }

    fn actual(&self, cost: Cost) -> Option<u64> {
        actual(&self.acquire.load, &self.progress.reports, cost)
    }
}

/// Returns the usage for one kind of cost, according to all reports so far. Returns `None` if the
/// last report does not cover that cost.
pub(super) fn actual(load: &Load, reports: &[Used], cost: Cost) -> Option<u64> {
    let (mut scalar, mut highest) = (0, [0, 0]);
    for report in reports {
        match report {
            Used::Scalar(n) => scalar = scalar.max(*n),
            Used::Map(units) => highest = [0, 1].map(|i| highest[i].max(units[i].unwrap_or(0))),
        }
    }
    let charged = match *load {
        Load::Scalar(_) => [0, 0],
        Load::Map { a, b } => [a, b],
    };
    match (cost, *reports.last()?) {
        (Cost::DimensionA, Used::Map([Some(_), _])) => Some(highest[0]),
        (Cost::One | Cost::DimensionA | Cost::Output | Cost::Spend, _)
        | (Cost::Load, Used::Map([None, None])) => None,
        (Cost::Load, Used::Scalar(_)) => Some(scalar.max(highest[0] + highest[1])),
        (Cost::Load, Used::Map(units)) => {
            let units_of = |i: usize| {
                if units[i].is_some() { highest[i] } else { highest[i].max(charged[i]) }
            };
            Some(scalar.max(units_of(0) + units_of(1)))
        }
    }
}

impl Model {
    pub(super) fn is_paused(&self, id: usize) -> bool {
        self.now < self.resources[id].pause.until()
    }

    /// Returns true if a report gives the remaining quota of a limit that is not one of the
    /// resource's rate limits.
    pub(super) fn is_malformed(&self, id: usize, report: &Report) -> bool {
        report.observed.is_some_and(|(name, _)| {
            self.resources[id]
                .limits
                .get(name)
                .is_none_or(|limit| limit.spec.kind == Kind::Concurrency)
        })
    }

    /// Applies a report, and returns the (refunds, debits) for its usage. Unused units are refunded
    /// only if `may_refund`.
    pub(super) fn report(
        &mut self,
        lease: usize,
        report: &Report,
        may_refund: bool,
    ) -> (Amounts, Amounts) {
        if let (Some((name, _)), Some(quota)) = (report.observed, report.limit) {
            let limits = &mut self.resources[self.leases[lease].resource].limits;
            limits.get_mut(name).unwrap().note_provider_limit(quota, self.now);
        }
        let corrections = report
            .counted
            .or(report.used)
            .map(|used| self.true_up(lease, used, report, may_refund));
        if let Some(retry_after_ms) = report.throttled {
            self.throttle(lease, retry_after_ms);
        }
        if let Some((name, remaining)) = report.observed {
            self.observe(lease, name, remaining, report.reset_ms);
        }
        corrections.unwrap_or_default()
    }

    /// Lowers a limit's free units to the `remaining` quota that the provider reports, less the
    /// headroom. From level 5 on, that debit can end, for example after `reset_ms`.
    fn observe(&mut self, lease: usize, name: &str, remaining: u64, reset_ms: Option<u64>) {
        let latest = (self.level > 4).then(|| self.observation_holds_until(lease, name)).flatten();
        let ends = reset_ms.map(|ms| self.now + ms * 1000).into_iter().chain(latest).min();
        let resource = &mut self.resources[self.leases[lease].resource];
        let limit = resource.limits.get_mut(name).unwrap();
        let headroom = limit.spec.quota * resource.spec.headroom_percent / 100;
        let free = i128::from(remaining) - i128::from(headroom);
        if self.level < 5 {
            limit.lower_to(free, self.now);
        } else if ends != Some(self.now) {
            limit.observe(free, ends, self.now);
        }
    }

    /// Resets the exponential backoff of pauses if a release reports success. A release without an
    /// outcome counts as a success, unless its lease has reported `throttled` before.
    pub(super) fn count_success(&mut self, lease: usize, report: &Report) {
        let lease = &self.leases[lease];
        let is_ok = report.is_ok.unwrap_or(lease.progress.throttled.is_none());
        let pause = &mut self.resources[lease.resource].pause;
        if self.level > 4 && is_ok && report.throttled.is_none() && pause.backoff_ms > 0 {
            pause.backoff_ms = 0;
            self.covered_cases.push("doubling ended");
        }
    }

    /// Corrects the charges of the lease `id` and of its lane to the usage `used`. Returns the
    /// (refunds, debits).
    fn true_up(
        &mut self,
        id: usize,
        used: Used,
        report: &Report,
        may_refund: bool,
    ) -> (Amounts, Amounts) {
        let lease = &mut self.leases[id];
        let mut lane_corrections = BTreeMap::new();
        // `used` may be the report's `counted`, which applies only to windows of up to
        // `counted_window_ms`. Longer windows count the real usage.
        let real = report.used.map(|real| [&lease.progress.reports[..], &[real]].concat());
        lease.progress.reports.push(used);
        let (mut refunded, mut debited) = (Vec::new(), Vec::new());
        for (name, limit) in &mut self.resources[lease.resource].limits {
            let reports = match report.counted_window_ms {
                Some(ms) if limit.spec.window_ms > ms => real.as_deref().unwrap_or_default(),
                _ => &lease.progress.reports,
            };
            let Some(actual) = actual(&lease.acquire.load, reports, limit.spec.cost) else {
                continue;
            };
            let charge = lease.charges.get(name).filter(|charge| charge.uid == limit.uid);
            let charged = match charge {
                _ if limit.spec.kind == Kind::Concurrency || limit.spec.true_up == TrueUp::None => {
                    continue;
                }
                _ if lease.stage == LeaseStage::Expired => cost(&limit.spec, &lease.acquire.load),
                Some(charge) => charge.units,
                None => continue,
            };

            let counted = lease.progress.counted.get(&limit.uid).copied().unwrap_or(charged);
            if actual > counted {
                let units = limit.debit(actual - counted, self.now);
                debited.push(((*name).to_owned(), units));
                lane_corrections.insert(*name, Correction::Debit(units));
                lease.progress.counted.insert(limit.uid, actual);
            } else if may_refund && actual < charged && limit.spec.true_up == TrueUp::Both {
                let units = limit.refund_unused(charge.unwrap(), charged - actual, self.now);
                refunded.push(((*name).to_owned(), units));
                lane_corrections.insert(*name, Correction::Unused(charged - actual));
            }
        }

        let (load, known) = (lease.acquire.load.total(), lease.progress.total);
        lease.progress.total = lease.actual(Cost::Load).or(known);
        let total =
            lease.progress.total.map(|total| if may_refund { total } else { total.max(load) });
        self.open_lane(self.leases[id].resource, self.leases[id].acquire.lane);
        self.correct_lane(id, |limit| lane_corrections.get(limit).copied());
        if let Some(total) = total {
            self.correct_virtual_time(id, known.unwrap_or(0).max(load), total);
        }
        refunded.retain(|(_, units)| *units > 0);
        debited.retain(|(_, units)| *units > 0);
        (refunded, debited)
    }

    /// Pauses a lease's resource after a `throttled` report, for `retry_after_ms` if it is set.
    /// Otherwise the pause starts at 1 s and doubles each time, until 10 s pass without a pause. A
    /// lease's repeated report is ignored during its pause.
    fn throttle(&mut self, lease: usize, retry_after_ms: Option<u64>) {
        let (now, lease) = (self.now, &mut self.leases[lease]);
        let resource = &mut self.resources[lease.resource];
        let (pause, max_ms) = (&mut resource.pause, resource.spec.max_pause_ms);
        let last = lease.progress.throttled;
        if max_ms == 0 || last.is_some_and(|(until, delay)| now < until && delay == retry_after_ms)
        {
            return;
        }
        if now > pause.throttled_until + 10_000_000 {
            pause.backoff_ms = 0;
        }
        if let Some(ms) = retry_after_ms {
            pause.throttled_until = pause.throttled_until.max(now + ms.min(max_ms) * 1000);
        } else if now >= pause.until() {
            pause.backoff_ms = (2 * pause.backoff_ms).max(1000).min(max_ms);
            pause.throttled_until = now + pause.backoff_ms * 1000;
        }
        lease.progress.throttled = Some((pause.throttled_until, retry_after_ms));
    }

    /// Refunds and defers a grant that is delivered late, at most twice for each lease. A grant is
    /// late once it is older than both 250 ms and 1/20 of the window of a limit that it charged.
    pub(super) fn defer_if_late(&mut self, id: usize) {
        let (now, lease) = (self.now, &mut self.leases[id]);
        if lease.visible_stage() != LeaseStage::Held
            || lease.progress.is_delivered
            || lease.progress.recharges == 2
        {
            return;
        }
        let resource = &mut self.resources[lease.resource];
        let age_ms = (now - lease.progress.charged_at) / 1000;
        let is_late = resource.spec.limits.values().any(|limit| {
            let is_charged =
                limit.kind != Kind::Concurrency && cost(limit, &lease.acquire.load) > 0;
            is_charged && age_ms > 250 && age_ms > limit.window_ms / 20
        });
        if !is_late {
            return;
        }

        let mut refunded = BTreeMap::new();
        for (name, charge) in &mut lease.charges {
            if let Some(limit) = resource.limits.get_mut(name) {
                refunded.insert(limit.uid, limit.refund(charge, charge.units, now));
            }
            // This matches no history, so the charge cannot be refunded again.
            charge.history_id = u64::MAX;
        }
        lease.progress.deferral = Some((lease.deadline - now, refunded));
        lease.deadline = lease.deadline.max(now + resource.spec.max_wait_ms * 1000);
        let resource = lease.resource;
        self.correct_lane(id, |_| Some(Correction::Undelivered));
        self.leases[id].lane_charges.clear();
        self.events.push((resource, id, LeaseEvent::Deferred));
        self.grant_waiters(resource);
    }

    pub fn first_deferred(&self, resource: usize) -> Option<usize> {
        let deferred =
            self.leases.iter().enumerate().filter(|(_, lease)| {
                lease.resource == resource && lease.progress.deferral.is_some()
            });
        deferred.min_by_key(|(_, lease)| lease.number).map(|(id, _)| id)
    }

    /// Recharges deferred leases, oldest first; returns false if one has to wait.
    pub(super) fn recharge_deferred(&mut self, resource: usize) -> bool {
        while let Some(id) = self.first_deferred(resource) {
            let acquire = self.leases[id].acquire.clone();
            let load = acquire.load.clone();
            if self.permanent_rejection_in_lane(resource, &acquire).is_some() {
                self.abort_deferral(id);
                continue;
            }
            let ceilings = self.full_ceilings(resource, &acquire);
            let is_blocked = self.resources[resource].limits.iter().any(|(name, limit)| {
                limit.spec.kind != Kind::Concurrency
                    && (ceilings.contains(name)
                        || !self.fits_with_other_reserves(resource, name, &acquire))
            });
            if self.is_paused(resource) || is_blocked {
                return false;
            }

            self.end_deferral(id);
            let lease = &mut self.leases[id];
            lease.progress.charged_at = self.now;
            if self.level > 5 && lease.call != 0 && self.resources[resource].outlasts(lease) {
                lease.claim_until.get_or_insert(lease.deadline);
            }
            for (name, limit) in &mut self.resources[resource].limits {
                if limit.spec.kind != Kind::Concurrency {
                    // Each recharge needs an owner that differs from the lease's earlier charges.
                    let owner = id + 1_000_000 * lease.progress.recharges;
                    lease
                        .charges
                        .insert(name, limit.charge(owner, cost(&limit.spec, &load), self.now));
                }
            }
            self.recharge_parts(id, id + 1_000_000 * self.leases[id].progress.recharges);
            self.events.push((resource, id, LeaseEvent::Recharged));
        }
        true
    }

    /// Ends a lease's deferral without waiting for capacity, and debits the refunded units again.
    pub(super) fn abort_deferral(&mut self, id: usize) {
        for (uid, units) in self.end_deferral(id) {
            let limits = self.resources[self.leases[id].resource].limits.values_mut();
            limits
                .filter(|limit| limit.uid == uid)
                .for_each(|limit| _ = limit.debit(units, self.now));
            let mut limits = self.resources[self.leases[id].resource].limits.iter();
            if let Some(own) = limits.find(|(_, limit)| limit.uid == uid).map(|(name, _)| *name) {
                self.correct_lane(id, |name| (name == own).then_some(Correction::Debit(units)));
            }
        }
    }

    /// Ends a lease's deferral, if any, and resumes its TTL. Returns the refunded units by limit
    /// uid.
    fn end_deferral(&mut self, id: usize) -> BTreeMap<u64, u64> {
        let lease = &mut self.leases[id];
        let Some((ttl_left, refunded)) = lease.progress.deferral.take() else {
            return BTreeMap::new();
        };
        lease.progress.recharges += 1;
        lease.deadline = self.now + ttl_left;
        refunded
    }
}
