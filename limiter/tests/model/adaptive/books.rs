//! Tracks a lower bound ([`LowerBound`]) and an upper bound ([`UpperBound`]) on the usage of each
//! rate limit of one resource, from the commands and events of each log entry.
//!
//! Where the effect of an entry is uncertain, both bounds are loosened: the lower bound *restarts*,
//! which drops earlier charges, and the upper bound assumes that the capacity is exhausted.

use std::collections::BTreeMap;
use std::sync::Arc;

use ratequeue_limiter::{
    BlockEvent, EventKind, Feedback, GrantPath, LeaseId, LeaseState, LimitName, Load, PaceCause,
    PauseCause, ResourceName, ResourceSpec, ResourceUsage, State, WorkOutcome, caps,
};

use super::cover::UpperBound;
use super::floor::LowerBound;
use super::{Lease, Limit};
use crate::run::ensure;

/// The two bounds on the usage of one rate limit.
#[derive(Debug, Default)]
struct LimitBounds {
    lower: LowerBound,
    upper: UpperBound,
    /// The calendar period, the pace and the provider's limit after the last entry.
    generation: Option<u64>,
    pace: u64,
    provider_limit: Option<u64>,
}

/// The bounds of all rate limits of one resource.
#[derive(Debug, Default)]
pub struct UsageBounds {
    /// The definition after the last entry, which is the template's if there is no instance.
    spec: Option<Arc<ResourceSpec>>,
    pub usage: Option<ResourceUsage>,
    by_limit: BTreeMap<LimitName, LimitBounds>,
    /// The latest time at which a pause caused by a `throttled` report can end.
    throttled_until: u64,
    now: u64,
    /// The cases that have occurred, for the coverage tally.
    pub covered_cases: Vec<&'static str>,
}

/// A command that succeeded in changing the resource or its template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    Definition,
    Deleted,
    Resumed,
}

impl UsageBounds {
    /// Visits each rate limit with its bounds, and adds the limit's name and usage to an error.
    fn for_each_rate_limit(
        &mut self,
        mut visit: impl FnMut(&Limit<'_>, &mut LimitBounds) -> Result<(), String>,
    ) -> Result<(), String> {
        let Some(resource) = &self.spec else { return Ok(()) };
        for (name, spec) in resource.limits.iter().filter(|(_, spec)| spec.rule.is_rate()) {
            let mut usages = self.usage.iter().flat_map(|usage| &usage.limits);
            let usage = usages.find(|usage| usage.name == *name);
            let bounds = self.by_limit.entry(name.clone()).or_default();
            visit(&Limit { name, spec, resource, usage }, bounds)
                .map_err(|error| format!("{name} with {usage:?}: {error}"))?;
        }
        Ok(())
    }

    /// Takes the definition and the paces from the state after an entry, and checks the paces.
    pub fn refresh(
        &mut self,
        state: &State,
        name: &ResourceName,
        changed: Option<Changed>,
    ) -> Result<(), String> {
        let view = state.resource(name).or_else(|| state.template_of(name));
        let old_spec = std::mem::replace(&mut self.spec, view.map(|view| view.spec));
        (self.usage, self.now) = (state.usage(name, state.now()), state.now().0);
        let limits = self.spec.as_ref().map(|spec| &spec.limits);
        self.by_limit.retain(|name, _| {
            limits.and_then(|limits| limits.get(name)).is_some_and(|limit| limit.rule.is_rate())
        });

        let (now, mut covered_cases) = (self.now, Vec::new());
        self.for_each_rate_limit(
            |limit, LimitBounds { lower, upper, generation, pace, provider_limit }| {
                lower.end_entry();
                let period =
                    limit.spec.calendar().and_then(|calendar| state.periods().get(&calendar));
                let has_returned = period.is_some_and(|it| it.counts_from() < it.generation);
                let period = period.map(|period| period.generation);
                // A new calendar period has begun.
                if std::mem::replace(generation, period) != period {
                    lower.restart(true);
                    upper.begin_period();
                }
                if has_returned {
                    upper.count_all_periods();
                }
                let reported = limit.usage.and_then(|usage| usage.provider_limit);
                let reported_before = std::mem::replace(provider_limit, reported);
                // The provider has reported a different limit than before.
                if reported_before.is_some() && reported.is_some() && reported != reported_before {
                    lower.restart_accepted();
                }
                // The pace has changed.
                if std::mem::replace(pace, limit.pace()) != limit.pace() {
                    lower.restart_pace(0);
                    upper.probed_at = now;
                    if old_spec.is_some() {
                        upper.pace_exhausted_at = upper.pace_exhausted_at.max(now);
                    }
                    covered_cases.extend(
                        limit.usage.and_then(|usage| usage.pace_cause).map(PaceCause::as_str),
                    );
                }

                let old = old_spec
                    .as_ref()
                    .and_then(|spec| Some((spec.feedback, spec.limits.get(limit.name)?)));
                match (changed, old) {
                    (Some(Changed::Resumed), _) => lower.restart_pace(0),
                    // An existing limit was redefined, by a change or by a deletion.
                    (Some(changed), Some((feedback, old))) => {
                        let is_compatible = (&old.cost, old.rule.window_ms(), feedback.adaptive)
                            == (&limit.spec.cost, limit.spec.rule.window_ms(), true);
                        lower.restart(is_compatible && changed == Changed::Definition);
                        upper.exhaust(limit.spec.rule, now);
                        (upper.probed_at, upper.pace_exhausted_at) =
                            (now, upper.pace_exhausted_at.max(now));
                    }
                    _ => {}
                }
                check_pace(limit, changed)
            },
        )?;
        self.covered_cases.append(&mut covered_cases);
        Ok(())
    }

    /// Notes a release or an extend, whether or not it took effect. `usage_by_window` returns the
    /// reported usage that applies to a limit with the given window, in milliseconds.
    pub fn report<'a>(
        &mut self,
        id: LeaseId,
        lease: &Lease,
        usage_by_window: impl Fn(Option<u64>) -> Option<&'a Load>,
        feedback: &Feedback,
    ) {
        let (now, is_rejected) = (self.now, feedback.outcome == Some(WorkOutcome::Throttled));
        if let (Some(spec), true) = (&self.spec, is_rejected) {
            let pause_ms = match self.usage.as_ref().and_then(|usage| usage.paused.as_ref()) {
                Some(pause) if pause.cause == PauseCause::Manual => spec.feedback.max_pause_ms,
                pause => pause.and_then(|pause| pause.remaining_ms).unwrap_or(0),
            };
            self.throttled_until = self.throttled_until.max(now + pause_ms * 1000);
        }
        let throttled_until = self.throttled_until;
        let _ = self.for_each_rate_limit(|limit, LimitBounds { lower, upper, .. }| {
            if let Some(used) = usage_by_window(limit.spec.rule.window_ms()) {
                lower.report_usage(limit, id, used);
                // A dimension that the report omits keeps its charge.
                let max_units =
                    used.total() + if let Load::Map(_) = used { lease.load.total() } else { 0 };
                upper.charge(Some(&lease.lane), max_units, now);
            }
            if is_rejected {
                lower.reject(id);
                upper.pace_exhausted_at = throttled_until;
            }
            if feedback.observed.contains_key(limit.name) {
                let reset_ms = feedback.quotas.get(limit.name).and_then(|quota| quota.reset_ms);
                let early_ms = limit.spec.calendar().map(|_| caps::EARLY_OBSERVATION_MS);
                lower.restart_pace(now + reset_ms.max(early_ms).unwrap_or(0) * 1000);
                upper.pace_exhausted_at = upper.pace_exhausted_at.max(now);
                if !limit.is_short_adaptive() {
                    upper.exhaust(limit.spec.rule, now);
                }
            }
            Ok(())
        });
    }

    /// Applies an event to the bounds. If it is a grant, first checks that the grant was allowed.
    pub fn apply_event(
        &mut self,
        event: &EventKind,
        leases: &BTreeMap<LeaseId, Lease>,
    ) -> Result<(), String> {
        let (now, mut covered_cases) = (self.now, Vec::new());
        self.for_each_rate_limit(|limit, LimitBounds { lower, upper, .. }| {
            let cost = |id: &LeaseId| leases[id].load.cost(&limit.spec.cost);
            match event {
                // The load of an adopted permit is not known yet, so it is not charged here.
                EventKind::Granted { path: GrantPath::Adopted, .. } => upper.probed_at = now,
                EventKind::Granted { lease: id, .. } | EventKind::Recharged { lease: id } => {
                    // Skip the check for permits, which are charged after their grant. The tests in
                    // `tests/holders/` cover them.
                    let is_fast =
                        matches!(event, EventKind::Granted { path, .. } if path.is_fast());
                    if !is_fast && lower.check(limit, &leases[id], now)? {
                        covered_cases.push("grant that fills a pace");
                    }
                    lower.charge(*id, &leases[id], cost(id), now);
                    upper.charge(Some(&leases[id].lane), cost(id), now);
                    upper.probed_at = now;
                    // A grant that had to wait may make the limiter space later grants evenly.
                    if matches!(event, EventKind::Granted { waited_us: 1.., .. }) {
                        lower.may_be_spaced = true;
                        upper.pace_exhausted_at = upper.pace_exhausted_at.max(now);
                    }
                }
                EventKind::Ended { lease, state: LeaseState::Lapsed, .. } => lower.lapse(*lease),
                EventKind::Deferred { lease, .. } => lower.defer(*lease),
                EventKind::Debited { lease, .. } => {
                    lower.confirm(*lease);
                    upper.charge(Some(&leases[lease].lane), leases[lease].max_cost, now);
                }
                EventKind::Block(BlockEvent::WrittenOff { debited, .. }) => {
                    let own = debited.iter().filter(|(name, _)| name == limit.name);
                    upper.charge(None, own.map(|(_, units)| units).sum(), now);
                    upper.probed_at = now;
                }
                EventKind::Block(BlockEvent::SettledLate { load, .. }) => {
                    upper.charge(None, load.cost(&limit.spec.cost), now);
                    upper.probed_at = now;
                }
                _ => {}
            }
            Ok(())
        })?;
        self.covered_cases.append(&mut covered_cases);
        Ok(())
    }

    /// Checks that each limit and each ceiling that blocks a request has a reason to block it.
    pub fn check_blocked(
        &mut self,
        lease: &Lease,
        violated: &[LimitName],
        ceilings: &[LimitName],
    ) -> Result<(), String> {
        let (now, mut covered_cases) = (self.now, Vec::new());
        self.for_each_rate_limit(|limit, LimitBounds { upper, .. }| {
            let is_paced = limit.pace() < limit.spec.rule.quota();
            if violated.contains(limit.name) {
                upper.check_blocked(limit, lease, now)?;
                let kind = if limit.is_short_adaptive() {
                    "held by a pace"
                } else {
                    "held by a long pace"
                };
                covered_cases.extend(is_paced.then_some(kind));

                let mut lanes = limit.resource.lanes.values();
                let has_reserves = lanes.any(|lane| lane.reserve.contains_key(limit.name));
                let remaining = limit.usage.map_or(0, |usage| usage.remaining);
                ensure(
                    has_reserves || lease.load.cost(&limit.spec.cost).max(1) > remaining,
                    || {
                        format!(
                            "{lease:?} is blocked although it fits the reported remaining units"
                        )
                    },
                )?;
            }
            if ceilings.contains(limit.name) {
                upper.check_ceiling(limit, lease, now)?;
                covered_cases.extend(is_paced.then_some("held by a ceiling under a pace"));
            }
            Ok(())
        })?;
        self.covered_cases.append(&mut covered_cases);
        Ok(())
    }
}

/// Checks the pace of a limit. It must equal the lower of the quota and the provider's limit,
/// except that the pace of an adaptive limit with a window of at most a minute may be as low as 1.
/// A pace that equals the quota must not be shown. A resume must clear all provider feedback, and
/// may leave only the pace of a slow start.
fn check_pace(limit: &Limit<'_>, changed: Option<Changed>) -> Result<(), String> {
    let Some(usage) = limit.usage else { return Ok(()) };
    let reported = usage.provider_limit.filter(|_| limit.resource.feedback.adaptive);
    let max = reported.unwrap_or(u64::MAX).min(limit.spec.rule.quota());
    let min = if limit.is_short_adaptive() { 1 } else { max };
    ensure((min..=max).contains(&limit.pace()) && usage.pace != Some(usage.quota), || {
        format!("the pace is not between {min} and {max}, or is shown although it is the quota")
    })?;

    let is_feedback_cleared = matches!(usage.pace_cause, None | Some(PaceCause::Starting))
        && (usage.provider_limit, usage.debited) == (None, 0);
    ensure(changed != Some(Changed::Resumed) || is_feedback_cleared, || {
        "a resume kept provider feedback".to_owned()
    })
}
