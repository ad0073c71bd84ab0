//! True-up: corrects the rate charges of a lease to the usage that its holder reports.

use smallvec::SmallVec;

use crate::caps;
use crate::lease::access::Legacy;
use crate::lease::billing::UsageReport;
use crate::lease::lanes::accounts::Correction;
use crate::model::event::{Corrections, EventKind, UsageChange};
use crate::model::ids::LeaseSeq;
use crate::model::lease_id::LeaseId;
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::LimitName;
use crate::model::outcome::Refusal;
use crate::model::spec::{Cost, ResourceSpec, TrueUp};
use crate::state::lease::{LeaseRecord, LeaseStage, ReportedUsage};
use crate::state::store::records::EditLease;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The kind of a usage report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportKind {
    /// Usage so far, or that of an expired lease under its own limits. It is only ever debited.
    Running,
    /// The usage at a release, which also refunds what was not used.
    Final,
}

/// The corrections of one report, by the id of their limit's counter.
type LaneCorrections = SmallVec<[(u32, Correction); 4]>;

impl State {
    /// Refuses a running total that would make the lease's record grow without bound.
    pub(crate) fn check_running_total(&self, seq: LeaseSeq, used: &Load) -> Result<(), Refusal> {
        let max = caps::DIMENSIONS_PER_LOAD_MAX;
        if self.read(seq, used)?.usage.dimensions.len() > max {
            return Err(Refusal::Malformed(format!(
                "used: a lease can report at most {max} dimensions"
            )));
        }
        Ok(())
    }

    /// Debits the usage of a held or expired lease beyond what it has been charged. Returns its
    /// usage.
    pub(crate) fn debit_usage(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        report: UsageReport<'_>,
    ) -> Result<Option<Load>, InvariantViolation> {
        let (Corrections { debited, .. }, usage) =
            self.true_up(entry, lease.number(), report, ReportKind::Running)?;
        if !debited.is_empty() {
            let resource = self.records.lease_mut(lease.number())?.resource;
            entry.emit(resource, EventKind::Debited { lease, debited });
        }
        Ok(usage)
    }

    /// Spends the surplus of a release on the waiters that it lets through, and drops the rest.
    ///
    /// The small burst of a paced bucket has usually refilled by the time a lease is released.
    /// Without this, most of its refund would be lost while the queue waits.
    pub(crate) fn spend_surplus(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
    ) -> Result<(), Refusal> {
        let mut surplus = std::mem::take(&mut entry.surplus);
        // Each round needs a new grant, so the work allowance bounds the loop.
        while !surplus.is_empty() {
            let id = self.records.lease(lease.number())?.resource;
            self.with_resource(entry, id, Legacy::Advances, |state, entry| {
                let mut refunded = Vec::new();
                for mut limit in state.records.edit_resource(id)?.limits_mut() {
                    if let Some(left) = surplus.get_mut(&limit.counter.id) {
                        let units = limit.refill(*left, entry.now);
                        *left -= units;
                        limit.list(units, &mut refunded);
                    }
                }
                if refunded.is_empty() {
                    surplus.clear();
                } else {
                    entry
                        .emit(state.records.resource(id)?, EventKind::Refunded { lease, refunded });
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The usage of a lease according to a report, which is not applied; `None` if that is empty.
    pub(crate) fn complete_usage(
        &self,
        seq: LeaseSeq,
        used: &Load,
    ) -> Result<Option<Load>, InvariantViolation> {
        Ok(self.read(seq, used)?.complete(&self.records.lease(seq)?.load))
    }

    fn read(&self, seq: LeaseSeq, used: &Load) -> Result<Reading, InvariantViolation> {
        let lease = self.records.lease(seq)?;
        Ok(Reading::new(used, lease, &self.records.resource(lease.resource)?.spec, self.level()))
    }

    /// Applies a report's `counted`, or else its `used`. Returns the corrections, and the lease's
    /// usage according to that report unless it is empty.
    ///
    /// With `counted` 4,096, `used` 50 and a `counted_window_ms` of a minute, a limit per minute is
    /// corrected to 4,096 and a limit per day to 50.
    pub(crate) fn true_up(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        report: UsageReport<'_>,
        kind: ReportKind,
    ) -> Result<(Corrections, Option<Load>), InvariantViolation> {
        let level = self.level();
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let read = |units| Reading::new(units, lease, &resource.spec, level);
        let Some(mut main) = report.counted.or(report.used).map(read) else {
            return Ok((Corrections::default(), None));
        };
        let of_long_windows = report.counted_window_ms.and(report.used).map(read);
        if level.counts_all_usage() && resource.spec.ignores(&main.units) {
            entry.emit(resource, EventKind::UsageWarning);
        }
        let before = usage_of(lease);
        let complete = main.complete(&lease.load);

        let (mut corrections, mut of_lane) = (Corrections::default(), LaneCorrections::new());
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        for mut limit in record.limits_mut().filter(|limit| limit.spec.rule.is_rate()) {
            let window_ms = limit.spec.rule.window_ms();
            let is_long = report.counted_window_ms.is_some_and(|ms| window_ms > Some(ms));
            let reading = if is_long { of_long_windows.as_ref() } else { Some(&main) };
            let actual = reading.and_then(|reading| reading.actual(&limit.spec.cost, level));
            let Some(actual) = actual else { continue };
            let charge = match &lease.stage {
                LeaseStage::Held(holding) => match limit.charge_in(&holding.charges) {
                    None => continue,
                    charge => charge,
                },
                LeaseStage::Waiting { .. } | LeaseStage::Ended(_) => None,
            };
            // An expired lease no longer has its charges, which were the cost of its load.
            let charged = charge.map_or_else(|| limit.cost(&lease.load), |charge| charge.amount);
            let counted = main.usage.counted.get(&limit.counter.id).copied().unwrap_or(charged);

            if actual > counted && limit.spec.true_up != TrueUp::None {
                let debited = limit.debit(actual - counted, entry.now, level);
                limit.list(debited, &mut corrections.debited);
                if debited > 0 {
                    entry.buckets.extend(limit.bucket_change(UsageChange::Charged(debited)));
                }
                of_lane.push((limit.counter.id, Correction::Debit(debited)));
                if kind == ReportKind::Running {
                    main.usage.counted.insert(limit.counter.id, actual);
                }
            } else if let (ReportKind::Final, Some(charge), true) = (kind, charge, actual < charged)
            {
                let (refunded, surplus) =
                    limit.refund_unused(charge, charged - actual, lease.origin(), entry.now);
                entry.surplus.extend((surplus > 0).then_some((charge.id, surplus)));
                limit.list(refunded, &mut corrections.refunded);
                if limit.spec.true_up == TrueUp::Both {
                    let age_us = entry.now.since_us(lease.origin().at);
                    entry.buckets.extend(limit.bucket_refund(charge, charged - actual, age_us));
                }
                of_lane.push((charge.id, Correction::Unused(charged - actual)));
            }
        }

        if kind == ReportKind::Running {
            changes.edit(seq.key(), lease).progress.get_or_insert_default().usage =
                main.usage.clone();
        }
        self.true_up_lane(entry, seq, kind, &before, &main.usage, &of_lane)?;
        Ok((corrections, complete))
    }

    /// Applies a report to the lane of its lease, given the usage before and after it.
    fn true_up_lane(
        &mut self,
        entry: &Entry,
        seq: LeaseSeq,
        kind: ReportKind,
        before: &ReportedUsage,
        after: &ReportedUsage,
        corrections: &LaneCorrections,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let (id, load) = (lease.resource, lease.load.total());
        if lease.is_ended() {
            // The lane of an expired lease may have been evicted. Without space for it, only the
            // resource is debited.
            let name = lease.lane().clone();
            let _ = self.open_lane(entry.now, id, &name);
        }
        let of = |limit| corrections.iter().find(|(id, _)| *id == limit).map(|(_, made)| *made);
        self.correct_lane(entry.now, id, seq, of);
        let Some(total) = after.total else { return Ok(()) };
        if self.level().isolates_lanes() {
            self.correct_turn(id, seq, before, after, kind == ReportKind::Final);
        } else {
            let total = if kind == ReportKind::Final { total } else { total.max(load) };
            self.correct_virtual_time(id, seq, before.total.unwrap_or(0).max(load), total);
        }
        Ok(())
    }
}

/// A report in its normal form: spelled like its lease, and combined with the earlier running totals.
struct Reading {
    units: Load,
    usage: ReportedUsage,
    /// The usage under the cost `load`; `None` if the report is empty.
    total: Option<u64>,
}

impl Reading {
    fn new(units: &Load, lease: &LeaseRecord, spec: &ResourceSpec, level: Level) -> Self {
        let units = aliased(units, lease, spec, level);
        let mut usage = usage_of(lease);
        usage.record(&units);
        let total = if level.counts_all_usage() {
            usage.sum(&lease.load, &units)
        } else {
            Some(units.cost(&Cost::Load))
        };
        usage.total = total.or(usage.total);
        Self { units, usage, total }
    }

    /// The usage of a lease with this load; `None` if the report is empty.
    fn complete(&self, load: &Load) -> Option<Load> {
        self.total.map(|total| self.usage.complete(load, &self.units, total))
    }

    /// The usage under a cost; `None` if the report does not cover that cost.
    fn actual(&self, cost: &Cost, level: Level) -> Option<u64> {
        match (cost, &self.units) {
            (Cost::One, _) | (Cost::Dimension(_), Load::Scalar(_)) => None,
            (Cost::Load, _) => self.total,
            _ if !level.counts_all_usage() => Some(self.units.cost(cost)),
            (Cost::Dimension(name), Load::Map(map)) => {
                map.get(name).map(|_| self.usage.highest(name))
            }
        }
    }
}

fn usage_of(lease: &LeaseRecord) -> ReportedUsage {
    lease.progress.as_ref().map(|progress| progress.usage.clone()).unwrap_or_default()
}

/// Spells the dimensions of `used` like those of the lease's load or, failing that, of the limits.
fn aliased(used: &Load, lease: &LeaseRecord, spec: &ResourceSpec, level: Level) -> Load {
    if !level.aliases_dimensions() {
        return used.clone();
    }
    let in_load = |name: &str| lease.load.dimensions().any(|(key, _)| key.as_str() == name);
    let is_known = |name: &str| in_load(name) || spec.counts(name);
    let used = used.aliased(is_known);
    // A report of `input_tokens` would otherwise count on top of an estimate of `input`.
    let has_long_name = || used.dimensions().any(|(name, _)| name.as_str().ends_with("_tokens"));
    if (level.shortens_reports() || spec.keeps_accounts()) && has_long_name() {
        used.shortened(is_known)
    } else {
        used
    }
}

impl LeaseRecord {
    /// The usage according to the running totals; `None` without any.
    pub(crate) fn reported(&self) -> Option<Load> {
        let usage = &self.progress.as_ref()?.usage;
        let total = usage.total?;
        if usage.dimensions.is_empty() {
            return Some(Load::Scalar(total));
        }
        Some(usage.complete(&self.load, &Load::Map(usage.dimensions.clone().into()), total))
    }
}

impl ReportedUsage {
    /// Completes a recorded report to its [`ReportedUsage::sum`]. The result is a map if the
    /// dimensions account for all of that.
    fn complete(&self, load: &Load, used: &Load, total: u64) -> Load {
        if used.total() == total {
            return used.clone();
        }
        let mut all = self.dimensions.clone();
        if let Load::Map(map) = used {
            let omitted = load.dimensions().filter(|(name, _)| !map.contains_key(*name));
            all.extend(omitted.map(|(name, units)| (name.clone(), self.highest(name).max(units))));
        }
        Some(Load::Map(all.into()))
            .filter(|all| all.total() == total)
            .unwrap_or(Load::Scalar(total))
    }

    /// Raises the running totals to a report.
    fn record(&mut self, used: &Load) {
        if let Load::Scalar(units) = used {
            self.scalar = self.scalar.max(*units);
        }
        for (name, units) in used.dimensions() {
            self.dimensions.insert(name.clone(), self.highest(name).max(units));
        }
    }

    fn highest(&self, dimension: &LimitName) -> u64 {
        self.dimensions.get(dimension).copied().unwrap_or(0)
    }

    /// The scalar usage after recording `used`. A dimension of the load that a map omits keeps its
    /// charge, and an empty map reports nothing.
    fn sum(&self, load: &Load, used: &Load) -> Option<u64> {
        let mut sum = self.dimensions.values().copied().fold(0, u64::saturating_add);
        if let Load::Map(map) = used {
            if map.is_empty() {
                return None;
            }
            for (name, charged) in load.dimensions().filter(|(name, _)| !map.contains_key(*name)) {
                sum = sum.saturating_add(charged.saturating_sub(self.highest(name)));
            }
        }
        Some(sum.max(self.scalar))
    }
}
