//! Budgets, prices and daily usage under lanes and adaptive paces.
//!
//! The naive model cannot predict when such a resource grants a lease, so it takes the grants from
//! the core's events. It still checks that the budgets allow each grant, and keeps all bills,
//! budget counters and usage rows.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::{
    self as core, Applied, Event, EventKind, LEVEL_MAX, LeaseId, LeaseState, Outcome, Phase,
    Refusal, Reply, State,
};

use crate::billing::{check_ended, check_held, check_rates, check_released, check_usage_rows};
use crate::compare::rejection_response;
use crate::naive::{Model, Response};
use crate::run::ensure;
use crate::steps::translate::resource_name;
use crate::steps::{Acquire, Change, Command, Condition, NAMES, is_budget, is_template};

/// The cases that a long run must cover.
pub const KINDS: [&str; 16] = [
    "budget charged",
    "budget debited",
    "budget refunded",
    "budget refunded by a lapse",
    "budget waived",
    "over a shadow budget",
    "rejected by a budget on arrival",
    "rejected by a budget after waiting",
    "billed",
    "usage counted",
    "row amended",
    "row expired",
    "earmarked",
    "budget skipped as paid",
    "name escaped",
    "spend partly estimated",
];

/// The naive model of billing, which follows the grants of the core.
pub struct Tenants {
    pub model: Model,
    /// The leases that have expired and not been released.
    expired: BTreeSet<LeaseId>,
    held: BTreeSet<LeaseId>,
    /// The request that created each lease.
    requests: BTreeMap<LeaseId, Acquire>,
}

fn lease_number(lease: LeaseId) -> usize {
    usize::try_from(lease.seq).unwrap()
}

impl Tenants {
    pub fn new() -> Self {
        let (expired, held, requests) = Default::default();
        Self { model: Model::at_level(LEVEL_MAX), expired, held, requests }
    }

    /// Applies a log entry with one command to the model, and compares the model with the core's
    /// state.
    pub fn apply_entry(
        &mut self,
        state: &State,
        (step, command): (&Command, &core::Command),
        applied: &Applied,
    ) -> Result<(), String> {
        self.model.begin(state.now().0);
        let outcome = &applied.outcomes[0];
        if outcome.is_ok() {
            self.configure(step);
        }
        self.apply_report(state, (step, command), outcome)?;
        if let (Command::Acquire(acquire, _), Err(refusal)) = (step, outcome) {
            self.check_arrival(acquire, refusal, &applied.events)?;
        }
        for event in &applied.events {
            if let EventKind::Queued { lease, .. } | EventKind::Granted { lease, .. } = event.kind
                && let Command::Acquire(acquire, _) = step
            {
                self.requests.entry(lease).or_insert_with(|| acquire.clone());
            }
            self.apply_event(event)?;
        }
        self.count_dropped();
        self.model.end(usize::MAX);

        for lease in &self.held {
            if let Some(Phase::Held(grant)) = state.lease(*lease, state.now()).map(|it| it.phase) {
                check_held(&self.model, lease_number(*lease), &grant)?;
            }
        }
        for (id, resource) in self.model.resources.iter().enumerate() {
            if is_budget(resource.name) && !is_template(resource.name) && !resource.deleted {
                check_rates(&self.model, id, state)?;
            }
        }
        check_usage_rows(&self.model, state)
    }

    /// Counts the held leases of deleted resources, which end without an event.
    fn count_dropped(&mut self) {
        let Model { resources, bills, .. } = &self.model;
        let is_dropped = |it: &LeaseId| resources[bills[&lease_number(*it)].resource].deleted;
        for lease in self.held.iter().copied().filter(is_dropped).collect::<Vec<_>>() {
            self.held.retain(|held| *held != lease);
            self.model.expire_bill(lease_number(lease));
        }
    }

    /// Applies a successful configuration change to the model, without the settings that the model
    /// does not support.
    fn configure(&mut self, step: &Command) {
        let mut step = step.clone();
        match &mut step {
            Command::Put { resource, spec, condition, .. } => {
                *condition = Condition::Any;
                if !is_budget(resource) {
                    spec.lanes.clear();
                    spec.limits.values_mut().for_each(|it| (it.quota, it.burst) = (1, None));
                }
            }
            Command::Patch { change: Change::Lane(..) | Change::Feedback(..), .. } => return,
            Command::Patch { condition, .. } => *condition = Condition::Any,
            Command::Delete { .. }
            | Command::Pause { .. }
            | Command::Resume { .. }
            | Command::BeginPeriod { .. } => {}
            _ => return,
        }
        self.model.apply_command(&step);
    }

    /// Applies the usage report of an extend or a release to the bill, including a release that
    /// arrives after the lease has expired.
    fn apply_report(
        &mut self,
        state: &State,
        commands: (&Command, &core::Command),
        outcome: &Outcome,
    ) -> Result<(), String> {
        match (commands, outcome) {
            ((Command::Extend { report, .. }, _), Ok(Reply::Extended(lease))) => {
                self.model.extend_bill(lease_number(lease.id), report);
            }
            ((Command::Release { report, .. }, _), Ok(Reply::Released(released))) => {
                if released.state == LeaseState::Lapsed {
                    let is_unused = self.model.bills[&lease_number(released.id)].is_unused(report);
                    // A retried release of an unused lease finds it lapsed already.
                    let is_retry = report.is_unused && !self.held.contains(&released.id);
                    return ensure(is_unused || is_retry, || {
                        format!("{released:?} lapsed although it was used")
                    });
                }
                if self.held.remove(&released.id) {
                    self.model.release_bill(lease_number(released.id), report);
                }
                check_released(&self.model, lease_number(released.id), released)?;
            }
            (
                (Command::Release { report, .. }, core::Command::Release(release)),
                Err(Refusal::LeaseExpired),
            ) if self.expired.remove(&release.lease) => {
                let lease = lease_number(release.lease);
                let resource = &self.model.resources[self.model.bills[&lease].resource];
                if !resource.deleted && state.has_resource(&resource_name(resource.name)) {
                    self.model.release_bill_late(lease, report);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the model's index of the resource that an event belongs to.
    fn resource(&mut self, event: &Event) -> usize {
        let name = NAMES.into_iter().find(|name| *name == event.resource.as_str());
        self.model.find_or_instantiate(name.unwrap()).unwrap()
    }

    /// Returns the model's rejection of a request for a budget or a missing price, if any.
    fn expected_rejection(&mut self, event: &Event, acquire: &Acquire) -> Option<Response> {
        let id = self.resource(event);
        self.model.billing_rejection(id, acquire)
    }

    /// Checks that if a budget or a missing price rejects a new request, the model finds the same
    /// reason.
    fn check_arrival(
        &mut self,
        acquire: &Acquire,
        refusal: &Refusal,
        events: &[Event],
    ) -> Result<(), String> {
        let (Refusal::Budget(_) | Refusal::Unpriced(_)) = refusal else { return Ok(()) };
        let response = rejection_response(refusal)?;
        // A rejection by earmarks has no event that would name the member of a pool.
        let is_new = !self.requests.values().any(|known| known.request == acquire.request);
        let is_direct = is_new && acquire.alternatives.is_empty();
        let id = match events.iter().find(|event| matches!(event.kind, EventKind::Refused { .. })) {
            Some(event) => self.resource(event),
            None if is_direct => self.model.find_or_instantiate(acquire.resource).unwrap(),
            None => return Ok(()),
        };
        self.model.covered_cases.push("rejected by a budget on arrival");
        self.model.covered_cases.extend(response.is_by_earmarks().then_some("earmarked"));
        let expected = self.model.billing_rejection(id, acquire);
        ensure(expected == Some(response), || format!("{refusal:?} should be {expected:?}"))
    }

    /// Applies a lease event to the model. A lease may be queued or granted only if the model finds
    /// no reason in its budgets or prices to reject it.
    fn apply_event(&mut self, event: &Event) -> Result<(), String> {
        match &event.kind {
            &EventKind::Queued { lease, .. } | &EventKind::Granted { lease, .. } => {
                let (id, acquire) = (self.resource(event), self.requests[&lease].clone());
                let expected = self.expected_rejection(event, &acquire);
                ensure(expected.is_none(), || {
                    format!("{event:?} should be rejected: {expected:?}")
                })?;
                if matches!(event.kind, EventKind::Granted { .. }) {
                    self.model.charge_budgets(lease_number(lease), id, &acquire);
                    self.held.insert(lease);
                }
            }
            EventKind::Ended { lease, state: end, details, .. } => {
                self.apply_end(event, (*lease, *end), &details.clone().unwrap_or_default())?;
            }
            _ => {}
        }
        Ok(())
    }

    fn apply_end(
        &mut self,
        event: &Event,
        (lease, end): (LeaseId, LeaseState),
        details: &core::EndDetails,
    ) -> Result<(), String> {
        self.held.remove(&lease);
        if let Some(budget) = &details.budget {
            self.model.covered_cases.push("rejected by a budget after waiting");
            let expected = self.expected_rejection(event, &self.requests[&lease].clone());
            let is_same = matches!(&expected, Some(Response::Budget(name, _)) if name == budget);
            return ensure(is_same, || format!("{event:?} should be {expected:?}"));
        }
        if end == LeaseState::Lapsed {
            self.model.lapse_bill(lease_number(lease));
        } else if end == LeaseState::Expired {
            self.expired.insert(lease);
            self.model.expire_bill(lease_number(lease));
        }
        match end {
            LeaseState::Released | LeaseState::Expired => {
                check_ended(&self.model, lease_number(lease), details)
            }
            _ => Ok(()),
        }
    }
}
