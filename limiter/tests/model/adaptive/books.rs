//! Tracks a lower bound ([`Floor`]) and an upper bound ([`Cover`]) on the usage of each rate limit
//! of one resource, from the commands and events of each log entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use ratequeue_limiter::{
    BlockEvent, EventKind, Feedback, GrantPath, LeaseId, LeaseState, LimitName, Load, PaceCause,
    PauseCause, ResourceName, ResourceSpec, ResourceUsage, State, WorkOutcome, caps,
};

use super::cover::Cover;
use super::floor::Floor;
use super::{Lease, Limit};
use crate::run::ensure;

#[derive(Debug, Default)]
struct Account {
    floor: Floor,
    cover: Cover,
    /// The calendar period, the pace and the provider's limit after the last entry.
    generation: Option<u64>,
    pace: u64,
    provider_limit: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Books {
    /// The definition after the last entry, which is the template's if there is no instance.
    spec: Option<Arc<ResourceSpec>>,
    pub usage: Option<ResourceUsage>,
    accounts: BTreeMap<LimitName, Account>,
    /// The latest time at which a pause caused by a `throttled` report can end.
    throttled_until: u64,
    now: u64,
    /// The cases that have occurred, for the coverage tally.
    pub seen: Vec<&'static str>,
}

/// A command that succeeded in changing the resource or its template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    Definition,
    Deleted,
    Resumed,
}

impl Books {
    fn each(
        &mut self,
        mut visit: impl FnMut(&Limit<'_>, &mut Account) -> Result<(), String>,
    ) -> Result<(), String> {
        let Some(resource) = &self.spec else { return Ok(()) };
        for (name, spec) in resource.limits.iter().filter(|(_, spec)| spec.rule.is_rate()) {
            let mut usages = self.usage.iter().flat_map(|usage| &usage.limits);
            let usage = usages.find(|usage| usage.name == *name);
            let account = self.accounts.entry(name.clone()).or_default();
            visit(&Limit { name, spec, resource, usage }, account)
                .map_err(|error| format!("{name} with {usage:?}: {error}"))?;
        }
        Ok(())
    }

    /// Takes the definition and the paces from the state after an entry, and checks the paces.
    pub fn read(
        &mut self,
        state: &State,
        name: &ResourceName,
        changed: Option<Changed>,
    ) -> Result<(), String> {
        let view = state.resource(name).or_else(|| state.template_of(name));
        let before = std::mem::replace(&mut self.spec, view.map(|view| view.spec));
        (self.usage, self.now) = (state.usage(name, state.now()), state.now().0);
        let limits = self.spec.as_ref().map(|spec| &spec.limits);
        self.accounts.retain(|name, _| {
            limits.and_then(|limits| limits.get(name)).is_some_and(|limit| limit.rule.is_rate())
        });

        let (now, mut seen) = (self.now, Vec::new());
        self.each(|limit, Account { floor, cover, generation, pace, provider_limit }| {
            floor.end_entry();
            let period = limit.spec.calendar().and_then(|calendar| state.periods().get(&calendar));
            let period = period.map(|period| period.generation);
            if std::mem::replace(generation, period) != period {
                floor.restart(true);
                cover.begin_period();
            }
            let stated = limit.usage.and_then(|usage| usage.provider_limit);
            let stated_before = std::mem::replace(provider_limit, stated);
            if stated_before.is_some() && stated.is_some() && stated != stated_before {
                floor.restart_accepted();
            }
            if std::mem::replace(pace, limit.pace()) != limit.pace() {
                floor.restart_pace(0);
                cover.probed_at = now;
                if before.is_some() {
                    cover.disturbed_at = cover.disturbed_at.max(now);
                }
                seen.extend(limit.usage.and_then(|usage| usage.pace_cause).map(PaceCause::as_str));
            }

            let old = before
                .as_ref()
                .and_then(|spec| Some((spec.feedback, spec.limits.get(limit.name)?)));
            match (changed, old) {
                (Some(Changed::Resumed), _) => floor.restart_pace(0),
                (Some(changed), Some((feedback, old))) => {
                    let is_alike = (&old.cost, old.rule.window_ms(), feedback.adaptive)
                        == (&limit.spec.cost, limit.spec.rule.window_ms(), true);
                    floor.restart(is_alike && changed == Changed::Definition);
                    cover.exhaust(limit.spec.rule, now);
                    (cover.probed_at, cover.disturbed_at) = (now, cover.disturbed_at.max(now));
                }
                _ => {}
            }
            check_pace(limit, changed)
        })?;
        self.seen.append(&mut seen);
        Ok(())
    }

    /// Notes a release or an extend, whether or not it took effect.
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
        let _ = self.each(|limit, Account { floor, cover, .. }| {
            if let Some(used) = usage_by_window(limit.spec.rule.window_ms()) {
                floor.report_usage(limit, id, used);
                // A dimension that the report omits keeps its charge.
                let most =
                    used.total() + if let Load::Map(_) = used { lease.load.total() } else { 0 };
                cover.charge(Some(&lease.lane), most, now);
            }
            if is_rejected {
                floor.reject(id);
                cover.disturbed_at = throttled_until;
            }
            if feedback.observed.contains_key(limit.name) {
                let reset_ms = feedback.quotas.get(limit.name).and_then(|quota| quota.reset_ms);
                let early_ms = limit.spec.calendar().map(|_| caps::EARLY_OBSERVATION_MS);
                floor.restart_pace(now + reset_ms.max(early_ms).unwrap_or(0) * 1000);
                cover.disturbed_at = cover.disturbed_at.max(now);
                if !limit.is_metered() {
                    cover.exhaust(limit.spec.rule, now);
                }
            }
            Ok(())
        });
    }

    /// Applies an event to the bounds. If it is a grant, first checks that the grant was allowed.
    pub fn follow(
        &mut self,
        event: &EventKind,
        leases: &BTreeMap<LeaseId, Lease>,
    ) -> Result<(), String> {
        let (now, mut seen) = (self.now, Vec::new());
        self.each(|limit, Account { floor, cover, .. }| {
            let cost = |id: &LeaseId| leases[id].load.cost(&limit.spec.cost);
            match event {
                EventKind::Granted { path: GrantPath::Adopted, .. } => cover.probed_at = now,
                EventKind::Granted { lease: id, .. } | EventKind::Recharged { lease: id } => {
                    // Skip the check for permits, which are charged after their grant. The tests in
                    // `tests/holders/` cover them.
                    let is_fast =
                        matches!(event, EventKind::Granted { path, .. } if path.is_fast());
                    if !is_fast && floor.check(limit, &leases[id], now)? {
                        seen.push("grant that fills a pace");
                    }
                    floor.charge(*id, &leases[id], cost(id), now);
                    cover.charge(Some(&leases[id].lane), cost(id), now);
                    cover.probed_at = now;
                    if matches!(event, EventKind::Granted { waited_us: 1.., .. }) {
                        floor.may_be_spaced = true;
                        cover.disturbed_at = cover.disturbed_at.max(now);
                    }
                }
                EventKind::Ended { lease, state: LeaseState::Lapsed, .. } => floor.lapse(*lease),
                EventKind::Deferred { lease, .. } => floor.defer(*lease),
                EventKind::Debited { lease, .. } => {
                    floor.confirm(*lease);
                    cover.charge(Some(&leases[lease].lane), leases[lease].most, now);
                }
                EventKind::Block(BlockEvent::WrittenOff { debited, .. }) => {
                    let own = debited.iter().filter(|(name, _)| name == limit.name);
                    cover.charge(None, own.map(|(_, units)| units).sum(), now);
                    cover.probed_at = now;
                }
                EventKind::Block(BlockEvent::SettledLate { load, .. }) => {
                    cover.charge(None, load.cost(&limit.spec.cost), now);
                    cover.probed_at = now;
                }
                _ => {}
            }
            Ok(())
        })?;
        self.seen.append(&mut seen);
        Ok(())
    }

    /// Checks that each limit and each ceiling that blocks a request has a reason to block it.
    pub fn check_blocked(
        &mut self,
        lease: &Lease,
        violated: &[LimitName],
        ceilings: &[LimitName],
    ) -> Result<(), String> {
        let (now, mut seen) = (self.now, Vec::new());
        self.each(|limit, Account { cover, .. }| {
            let is_paced = limit.pace() < limit.spec.rule.quota();
            if violated.contains(limit.name) {
                cover.check_blocked(limit, lease, now)?;
                let kind =
                    if limit.is_metered() { "held by a pace" } else { "held by a long pace" };
                seen.extend(is_paced.then_some(kind));

                let mut lanes = limit.resource.lanes.values();
                let is_shared = lanes.any(|lane| lane.reserve.contains_key(limit.name));
                let remaining = limit.usage.map_or(0, |usage| usage.remaining);
                ensure(is_shared || lease.load.cost(&limit.spec.cost).max(1) > remaining, || {
                    format!("{lease:?} is blocked although it fits the reported remaining units")
                })?;
            }
            if ceilings.contains(limit.name) {
                cover.check_ceiling(limit, lease, now)?;
                seen.extend(is_paced.then_some("held by a ceiling under a pace"));
            }
            Ok(())
        })?;
        self.seen.append(&mut seen);
        Ok(())
    }
}

/// Checks the pace of a limit. It must equal the lower of the quota and the provider's limit,
/// except that a metered limit's pace may be as low as 1. A resume must clear all provider
/// feedback, and may leave only the pace of a slow start.
fn check_pace(limit: &Limit<'_>, changed: Option<Changed>) -> Result<(), String> {
    let Some(usage) = limit.usage else { return Ok(()) };
    let reported = usage.provider_limit.filter(|_| limit.resource.feedback.adaptive);
    let most = reported.unwrap_or(u64::MAX).min(limit.spec.rule.quota());
    let least = if limit.is_metered() { 1 } else { most };
    ensure((least..=most).contains(&limit.pace()) && usage.pace != Some(usage.quota), || {
        format!("the pace is not between {least} and {most}")
    })?;

    let is_new = matches!(usage.pace_cause, None | Some(PaceCause::Starting))
        && (usage.provider_limit, usage.debited) == (None, 0);
    ensure(changed != Some(Changed::Resumed) || is_new, || {
        "a resume kept provider feedback".to_owned()
    })
}
