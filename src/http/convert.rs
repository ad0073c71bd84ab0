//! Conversions between the wire types and the limiter's commands and views.

pub mod billing;
pub mod days;
mod definition;
pub mod lanes;

use std::collections::BTreeMap;

use ratequeue_api::key::KeyAction;
use ratequeue_api::lease::{LeaseState as WireState, Load as WireLoad, Released as WireReleased};
use ratequeue_api::{Lease, ReleaseRequest};
use ratequeue_limiter::{
    Action, Blocked, Cost, Feedback, LeaseState, LeaseView, LimitName, Load, Patch, Phase,
    ProviderQuota, Released,
};
use serde::Deserialize;
use serde::de::value;

pub use definition::{
    existing_spec, merge_patch, note_copy, put, resource_view, settings, template_pattern,
};

use super::problem::Failure;
use crate::service::Updated;

/// Parses a dimension, or the name of a limit that exists already. Unlike a new limit it may be
/// called `queue`, which an earlier release allowed.
fn existing_name(name: &str) -> Result<LimitName, value::Error> {
    LimitName::deserialize(value::StrDeserializer::new(name))
}

fn saturating_u32(n: u64) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

fn patch<T, U>(field: Option<Option<T>>, map: impl FnOnce(T) -> U) -> Patch<U> {
    match field {
        None => Patch::Keep,
        Some(None) => Patch::Reset,
        Some(Some(value)) => Patch::Set(map(value)),
    }
}

/// Like [`patch`], for a value that must be validated.
fn try_patch<T, U>(
    field: &Option<Option<T>>,
    map: impl FnOnce(&T) -> Result<U, Failure>,
) -> Result<Patch<U>, Failure> {
    Ok(match field {
        None => Patch::Keep,
        Some(None) => Patch::Reset,
        Some(Some(value)) => Patch::Set(map(value)?),
    })
}

pub fn cost_name(cost: &Cost) -> &str {
    match cost {
        Cost::One => "one",
        Cost::Load => "load",
        Cost::Dimension(name) => name.as_str(),
    }
}

/// Converts the usage and feedback of a release or extend.
pub fn report(report: ReleaseRequest) -> Result<(Option<Load>, Feedback), Failure> {
    let outcome = report.outcome.map(Into::into);
    let (mut observed, mut quotas) = (BTreeMap::new(), BTreeMap::new());
    for (name, observation) in &report.observed {
        let bad = |bad| Failure::bad_request(format!("observed.{name}: {bad}."));
        let name: LimitName = existing_name(name).map_err(bad)?;
        let quota = ProviderQuota { limit: observation.limit, reset_ms: observation.reset_ms };
        quotas.extend((quota != ProviderQuota::default()).then(|| (name.clone(), quota)));
        observed.insert(name, observation.remaining);
    }
    let (retry_after_ms, overloaded) = (report.retry_after_ms, report.overloaded);
    let feedback = Feedback { outcome, retry_after_ms, observed, quotas, overloaded };
    Ok((report.used.map(load).transpose()?, feedback))
}

/// Converts a load. The wire type has already validated its dimension names.
pub fn load(load: WireLoad) -> Result<Load, Failure> {
    match load {
        WireLoad::One(n) => Ok(Load::Scalar(n)),
        WireLoad::Map(map) => {
            let named = map.into_iter().map(|(name, n)| existing_name(&name).map(|name| (name, n)));
            let map: BTreeMap<_, _> = named
                .collect::<Result<_, _>>()
                .map_err(|bad| Failure::bad_request(format!("load: {bad}")))?;
            Ok(Load::Map(map.into()))
        }
    }
}

pub fn wire_load(load: &Load) -> WireLoad {
    match load {
        Load::Scalar(n) => WireLoad::One(*n),
        Load::Map(map) => {
            WireLoad::Map(map.iter().map(|(name, n)| (name.to_string(), *n)).collect())
        }
    }
}

pub fn amounts(amounts: &[(LimitName, u64)]) -> BTreeMap<String, u64> {
    amounts.iter().map(|(name, n)| (name.to_string(), *n)).collect()
}

/// Parses the limit names of a usage that is to be set.
pub fn used_by_limit(used: &BTreeMap<String, u64>) -> Result<BTreeMap<LimitName, u64>, Failure> {
    let entry = |(name, units): (&String, &u64)| {
        let bad = |bad| Failure::bad_request(format!("used.{name}: {bad}."));
        Ok((existing_name(name).map_err(bad)?, *units))
    };
    used.iter().map(entry).collect()
}

/// Names the causes of a wait. The name of a limit has no colon, and is never `queue`.
pub fn violated(blocked: &Blocked) -> Vec<String> {
    let pause = blocked.pause.map(|cause| format!("pause:{}", cause.as_str()));
    let limits = blocked.violated.iter().flatten().map(ToString::to_string);
    let ceilings = blocked.ceilings.iter().map(lanes::ceiling);
    let mut causes: Vec<String> = pause.into_iter().chain(limits).chain(ceilings).collect();
    if causes.is_empty() {
        causes.push("queue".to_owned());
    }
    causes.extend(blocked.is_behind_deferred.then(|| "queue:deferred".to_owned()));
    causes
}

/// Like [`violated`], for a listed lease. It also names the reserves of other lanes.
pub fn blocked_by(blocked: &Blocked) -> Vec<String> {
    let mut causes = violated(blocked);
    causes.extend(blocked.is_reserved.then(|| "queue:reserved".to_owned()));
    causes
}

pub fn lease_state(state: LeaseState) -> WireState {
    match state {
        LeaseState::Waiting => WireState::Waiting,
        LeaseState::Held => WireState::Held,
        LeaseState::Released => WireState::Released,
        LeaseState::Expired => WireState::Expired,
        LeaseState::Cancelled => WireState::Cancelled,
        LeaseState::TimedOut => WireState::TimedOut,
        LeaseState::Rejected => WireState::Rejected,
        LeaseState::Lapsed => WireState::Lapsed,
    }
}

pub fn key_action(action: Action) -> KeyAction {
    match action {
        Action::Acquire => KeyAction::Acquire,
        Action::Read => KeyAction::Read,
        Action::Resources => KeyAction::Resources,
        Action::Cluster => KeyAction::Cluster,
    }
}

pub fn released(Updated { value, warnings }: Updated<Released>, group: &str) -> WireReleased {
    let id = format!("{group}.{}", value.id);
    let mut released = WireReleased::new(id, lease_state(value.state));
    (released.refunded, released.debited) = (amounts(&value.refunded), amounts(&value.debited));
    (released.spend, released.estimated_spend) = (value.spend, value.estimated_spend);
    released.warnings = warnings;
    released
}

/// Converts a lease. `in_full` adds the load, priority and metadata of its acquire.
pub fn lease(view: &LeaseView, group: &str, in_full: bool) -> Lease {
    let id = format!("{group}.{}", view.id);
    let mut lease = Lease::new(id, view.resource.to_string(), lease_state(view.state()));
    if in_full {
        lease.load = Some(wire_load(&view.load));
        lease.priority = Some(u64::from(view.priority));
        lease.metadata = Some(view.metadata.clone().into());
    }

    lease.lane = view.lane.as_ref().map(ToString::to_string);
    lease.fast = view.is_fast;
    lease.any_of = view.any_of.iter().map(ToString::to_string).collect();
    match &view.phase {
        Phase::Waiting(place) => {
            lease.position = Some(place.position);
            lease.deferred = place.deferred;
            lease.load_ahead = Some(place.load_ahead);
            lease.retry_after_ms = Some(place.retry_after_ms);
        }
        Phase::Held(grant) => {
            lease.fencing_token = Some(grant.fencing_token);
            lease.charged = Some(amounts(&grant.charged));
            lease.expires_in_ms = Some(grant.expires_in_ms);
            lease.waited_ms = Some(grant.waited_ms);
            lease.log_index = Some(grant.log_index);
            lease.granted_ago_ms = grant.has_age.then_some(grant.granted_ago_ms);
            if let Some(bill) = &grant.bill {
                billing::add_bill(&mut lease, bill);
            }
        }
        Phase::Ended(end) => {
            lease.fencing_token = end.fencing_token;
            lease.ended_index = Some(end.ended_index);
        }
    }

    lease
}
