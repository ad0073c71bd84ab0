//! Conversions between the wire types and the limiter's commands and views.

mod billing;
pub mod days;
pub mod lanes;

use std::collections::BTreeMap;

use ratequeue_api::config::LimitUpdate;
use ratequeue_api::key::KeyAction;
use ratequeue_api::lease::{LeaseState as WireState, Load as WireLoad, Released as WireReleased};
use ratequeue_api::resource::LeaseTimes;
use ratequeue_api::{
    ErrorCode, Lease, LeaseDetail, Queue, ReleaseOptions, ReleasedDetail, ResourceConfig,
    ResourceDetail, ResourceUpdate,
};
use ratequeue_limiter::{
    Action, Blocked, Cost, Feedback, FeedbackPatch, FeedbackSpec, Grants, InvalidResource,
    LeasePatch, LeaseSpec, LeaseState, LeaseView, LimitDraft, LimitName, LimitPatch, Load,
    NamePattern, Patch, Phase, ProviderQuota, QueuePatch, QueueSpec, Released, ResourcePatch,
    ResourceSpec, ResourceView, ZoneName,
};
use ratequeue_raft::calendar;
use serde::Deserialize;
use serde::de::value;

use super::preset_burst;
use super::problem::Failure;
use crate::service::{Updated, wire_pause};

fn limit_name(name: &str) -> Result<LimitName, Failure> {
    LimitName::new(name).map_err(|bad| Failure::bad_request(format!("limits.{name}: {bad}")))
}

/// Parses a dimension, or the name of a limit that exists already. Unlike a new limit it may be
/// called `queue`, which an earlier release allowed.
fn existing_name(name: &str) -> Result<LimitName, value::Error> {
    LimitName::deserialize(value::StrDeserializer::new(name))
}

fn invalid(error: InvalidResource) -> Failure {
    Failure::new(ErrorCode::InvalidResource, format!("{error}."))
}

fn time_zone(limit: &str, text: &str) -> Result<ZoneName, Failure> {
    calendar::zone(text).map_err(|why| {
        Failure::new(
            ErrorCode::InvalidResource,
            format!("limits.{limit}.time_zone is {text:?}: {why}."),
        )
    })
}

/// Validates the `match` of a template.
pub fn template_pattern(text: &str) -> Result<NamePattern, Failure> {
    NamePattern::of_template(text).map_err(invalid)
}

fn cost(limit: &str, text: &str) -> Result<Cost, Failure> {
    match text {
        "one" => Ok(Cost::One),
        "load" => Ok(Cost::Load),
        dimension => match existing_name(dimension) {
            Ok(name) => Ok(Cost::Dimension(name)),
            Err(bad) => Err(Failure::bad_request(format!(
                "limits.{limit}.cost must be one, load or a dimension: {bad}."
            ))),
        },
    }
}

pub fn resource_spec(resource: &ResourceConfig) -> Result<ResourceSpec, Failure> {
    spec_with(resource, limit_name)
}

/// Like [`resource_spec`], and accepts the names that only existing limits may have.
pub fn existing_spec(resource: &ResourceConfig) -> Result<ResourceSpec, Failure> {
    spec_with(resource, |name| existing_name(name).or_else(|_| limit_name(name)))
}

fn spec_with(
    resource: &ResourceConfig,
    limit_name: fn(&str) -> Result<LimitName, Failure>,
) -> Result<ResourceSpec, Failure> {
    let mut limits = BTreeMap::new();
    for (name, limit) in &resource.limits {
        let limit = preset_burst::resolve(limit, resource.feedback.adaptive == Some(true));
        let draft = LimitDraft {
            kind: Some(limit.kind.into()),
            algorithm: limit.algorithm.map(Into::into),
            quota: Some(limit.quota),
            window_ms: limit.window_ms,
            burst: limit.burst,
            cost: limit.cost.as_deref().map(|text| cost(name, text)).transpose()?,
            true_up: limit.true_up.map(Into::into),
            overdraft: limit.overdraft,
            period: limit.period.map(Into::into),
            time_zone: limit.time_zone.as_deref().map(|text| time_zone(name, text)).transpose()?,
        };
        limits.insert(limit_name(name)?, draft);
    }

    let (given, default) = (resource.queue, QueueSpec::default());
    let queue = QueueSpec {
        max_waiting: given.max_waiting.map_or(default.max_waiting, saturating_u32),
        max_wait_ms: given.max_wait_ms.unwrap_or(default.max_wait_ms),
        claim_ms: given.claim_ms.unwrap_or(default.claim_ms),
    };
    let (given, default) = (resource.lease, LeaseSpec::default());
    let lease = LeaseSpec {
        default_ttl_ms: given.default_ttl_ms.unwrap_or(default.default_ttl_ms),
        max_ttl_ms: given.max_ttl_ms.unwrap_or(default.max_ttl_ms),
    };
    let (given, default) = (resource.feedback, FeedbackSpec::default());
    let feedback = FeedbackSpec {
        max_pause_ms: given.max_pause_ms.unwrap_or(default.max_pause_ms),
        headroom_percent: given.headroom_percent.unwrap_or(default.headroom_percent),
        adaptive: given.adaptive.unwrap_or(default.adaptive),
    };

    let lanes = lanes::specs(&resource.lanes)?;
    let grants = resource.grants.map(Into::into).unwrap_or_default();
    let spec = ResourceSpec {
        budgets: billing::entries("budgets", &resource.budgets)?,
        shadow_budgets: billing::entries("shadow_budgets", &resource.shadow_budgets)?,
        prices: billing::prices(&resource.prices)?.into(),
        usage_days: resource.usage_days.unwrap_or_default(),
        fail_fast: resource.queue.fail_fast.unwrap_or_default(),
        regional_copies: resource.regional_copies.unwrap_or_default(),
        ..ResourceSpec::new(limits, queue, lease)
            .and_then(|spec| spec.with_feedback(feedback)?.with_lanes(lanes)?.with_grants(grants))
            .map_err(invalid)?
    };
    spec.validate().map_err(invalid)?;
    Ok(spec)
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

fn limit_patch(name: &str, change: &LimitUpdate) -> Result<LimitPatch, Failure> {
    Ok(LimitPatch {
        kind: patch(change.kind, Into::into),
        algorithm: patch(change.algorithm, Into::into),
        quota: patch(change.quota, |n| n),
        window_ms: patch(change.window_ms, |n| n),
        burst: patch(change.burst, |n| n),
        cost: try_patch(&change.cost, |text| cost(name, text))?,
        true_up: patch(change.true_up, Into::into),
        overdraft: patch(change.overdraft, |on| on),
        period: patch(change.period, Into::into),
        time_zone: try_patch(&change.time_zone, |text| time_zone(name, text))?,
    })
}

pub fn resource_patch(change: &ResourceUpdate) -> Result<ResourcePatch, Failure> {
    let mut limits = BTreeMap::new();
    for (name, change) in &change.limits {
        let patch = change.as_ref().map(|change| limit_patch(name, change)).transpose()?;
        // A patch without a kind cannot create a limit.
        let may_create = change.as_ref().is_some_and(|change| change.kind.is_some());
        let existing = existing_name(name).ok().filter(|_| !may_create);
        limits.insert(existing.map_or_else(|| limit_name(name), Ok)?, patch);
    }

    let queue = patch(change.queue, |queue| QueuePatch {
        max_waiting: patch(queue.max_waiting, saturating_u32),
        max_wait_ms: patch(queue.max_wait_ms, |n| n),
        claim_ms: patch(queue.claim_ms, |n| n),
    });

    let lease = patch(change.lease, |lease| LeasePatch {
        default_ttl_ms: patch(lease.default_ttl_ms, |n| n),
        max_ttl_ms: patch(lease.max_ttl_ms, |n| n),
    });
    let feedback = patch(change.feedback, |feedback| FeedbackPatch {
        max_pause_ms: patch(feedback.max_pause_ms, |n| n),
        headroom_percent: patch(feedback.headroom_percent, |n| n),
        adaptive: patch(feedback.adaptive, |is_on| is_on),
    });
    let lanes = try_patch(&change.lanes, lanes::patches)?;
    Ok(ResourcePatch {
        limits,
        queue,
        lease,
        feedback,
        lanes,
        grants: patch(change.grants, Into::into),
        budgets: try_patch(&change.budgets, |all| billing::entries("budgets", all))?,
        shadow_budgets: try_patch(&change.shadow_budgets, |all| {
            billing::entries("shadow_budgets", all)
        })?,
        prices: try_patch(&change.prices, billing::prices)?,
        usage_days: patch(change.usage_days, |days| days),
        fail_fast: patch(change.fail_fast, |is_on| is_on),
        regional_copies: patch(change.regional_copies, |is_on| is_on),
    })
}

pub fn cost_name(cost: &Cost) -> &str {
    match cost {
        Cost::One => "one",
        Cost::Load => "load",
        Cost::Dimension(name) => name.as_str(),
    }
}

pub fn resource_view(view: &ResourceView, placement: &str) -> ResourceDetail {
    let mut resource = settings(&view.spec);
    resource.name = view.name.template_name().to_owned();
    resource.placement = placement.to_owned();
    resource.template = view.template.as_ref().map(|name| name.template_name().to_owned());
    resource.paused = view.paused.as_ref().map(wire_pause);
    resource.version = view.version;
    resource.effective_index = view.effective_index;
    resource
}

/// Converts a definition. The name, placement and version of the result are empty.
pub fn settings(spec: &ResourceSpec) -> ResourceDetail {
    let ResourceSpec {
        limits,
        queue,
        lease,
        feedback,
        lanes,
        grants,
        budgets,
        shadow_budgets,
        prices,
        usage_days,
        fail_fast,
        regional_copies,
    } = spec;
    let mut resource = ResourceDetail::default();
    resource.limits = limits.iter().map(|(name, spec)| (name.to_string(), spec.into())).collect();
    resource.queue = Queue {
        max_waiting: u64::from(queue.max_waiting),
        max_wait_ms: queue.max_wait_ms,
        claim_ms: queue.claim_ms,
    };
    resource.lease =
        LeaseTimes { default_ttl_ms: lease.default_ttl_ms, max_ttl_ms: lease.max_ttl_ms };
    resource.feedback = Some(feedback.into());
    resource.lanes = lanes::details(lanes);
    let grants = match grants {
        Grants::Committed => "committed",
        Grants::Fast => "fast",
    };
    resource.grants = Some(grants.to_owned());
    resource.budgets = budgets.iter().map(ToString::to_string).collect();
    resource.shadow_budgets = shadow_budgets.iter().map(ToString::to_string).collect();
    resource.prices = prices.iter().map(|(key, price)| (key.to_string(), *price)).collect();
    (resource.usage_days, resource.fail_fast) = (*usage_days, *fail_fast);
    resource.regional_copies = *regional_copies;
    resource
}

/// Converts the usage and feedback of a release or extend.
pub fn report(report: ReleaseOptions) -> Result<(Option<Load>, Feedback), Failure> {
    let outcome = report.outcome.map(Into::into);
    let (mut observed, mut quotas) = (BTreeMap::new(), BTreeMap::new());
    for (name, observation) in &report.observed {
        let bad = |bad| Failure::bad_request(format!("observed.{name}: {bad}."));
        let name: LimitName = existing_name(name).map_err(bad)?;
        let quota = ProviderQuota { limit: observation.limit, reset_ms: observation.reset_ms };
        quotas.extend((quota != ProviderQuota::default()).then(|| (name.clone(), quota)));
        observed.insert(name, observation.remaining);
    }
    let feedback = Feedback { outcome, retry_after_ms: report.retry_after_ms, observed, quotas };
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

pub fn released(Updated { value, warnings }: Updated<Released>, group: &str) -> ReleasedDetail {
    let mut released = ReleasedDetail::from(WireReleased {
        id: format!("{group}.{}", value.id),
        state: lease_state(value.state),
        refunded: amounts(&value.refunded),
        debited: amounts(&value.debited),
    });
    (released.spend, released.warnings) = (value.spend, warnings);
    released
}

/// Converts a lease. `in_full` adds the load, priority and metadata of its acquire.
pub fn lease(view: &LeaseView, group: &str, in_full: bool) -> LeaseDetail {
    let mut lease = LeaseDetail::from(Lease {
        id: format!("{group}.{}", view.id),
        resource: view.resource.to_string(),
        state: lease_state(view.state()),
        fencing_token: None,
        charged: None,
        expires_in_ms: None,
        waited_ms: None,
        held_ms: None,
        log_index: None,
        position: None,
        load_ahead: None,
        retry_after_ms: None,
        ended_index: None,
        load: in_full.then(|| wire_load(&view.load)),
        priority: in_full.then(|| u64::from(view.priority)),
        metadata: in_full.then(|| view.metadata.clone().into()),
    });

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
