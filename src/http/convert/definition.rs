//! Converts the bodies of puts and patches into changes, and definitions into responses.

use std::collections::BTreeMap;

use ratequeue_api::config::{Limit, LimitPatch as WireLimitPatch};
use ratequeue_api::resource::LeaseTimes;
use ratequeue_api::{
    Resource, ResourcePatch as WireResourcePatch, ResourceView as WireResourceView,
};
use ratequeue_limiter::{
    Added, Budgets, Change, Cost, Definition, Entries, Export, FeedbackPatch, Fingerprint, Grants,
    InvalidResource, LeasePatch, LimitDraft, LimitName, LimitPatch, NamePattern, Omitted, Patch,
    Paths, QueueFields, QueuePatch, Refusal, ResourceName, ResourcePatch, ResourceSpec,
    ResourceView, ZoneName, caps,
};
use ratequeue_raft::calendar;

use super::{billing, existing_name, lanes, patch, saturating_u32, try_patch};
use crate::http::preset_burst;
use crate::http::problem::Failure;
use crate::service::wire_pause;

/// Maximum number of paths in `own` or `follow`.
const PATHS_MAX: usize = 2_048;

/// The hexadecimal digits of each part of a fingerprint, and more parts than any definition has.
const PART_DIGITS: usize = 12;
const PARTS_MAX: usize = 128;

type NameParser = fn(&str) -> Result<LimitName, Failure>;

fn limit_name(name: &str) -> Result<LimitName, Failure> {
    LimitName::new(name).map_err(|bad| Failure::bad_request(format!("limits.{name}: {bad}")))
}

fn invalid(error: InvalidResource) -> Failure {
    Refusal::InvalidResource(error).into()
}

fn time_zone(limit: &str, text: &str) -> Result<ZoneName, Failure> {
    calendar::zone(text).map_err(|why| {
        invalid(InvalidResource::new(
            format!("limits.{limit}.time_zone"),
            format!("is {text:?}: {why}"),
        ))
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
        // A load without that dimension would pass the limit uncounted.
        "request" | "requests" => Err(Failure::bad_request(format!(
            "limits.{limit}.cost must be one to count requests. {text} would be a dimension of the load."
        ))),
        dimension => match existing_name(dimension) {
            Ok(name) => Ok(Cost::Dimension(name)),
            Err(bad) => Err(Failure::bad_request(format!(
                "limits.{limit}.cost must be one, load or a dimension: {bad}."
            ))),
        },
    }
}

/// Converts the body of a put. With `replace`, the fields that it omits are inherited.
pub fn put(
    body: &Resource,
    pattern: Option<NamePattern>,
    replace: bool,
) -> Result<Change, Failure> {
    let plan = body.plan.as_deref().map_or(Ok(Patch::Keep), plan)?;
    let Some(own) = &body.own else {
        let omitted = if replace { Omitted::Inherited } else { Omitted::Kept };
        return Ok(Change::Put {
            pattern,
            definition: definition(body, limit_name)?,
            omitted,
            plan,
        });
    };
    let spec = existing_spec(body)?;
    let definition = Definition::with_paths(&spec, &paths("own", own)?);
    let seen = body.checksum.as_deref().and_then(fingerprint).unwrap_or_default();
    let omitted = Omitted::Read(Export { spec, seen, is_copy: false }.into());
    Ok(Change::Put { pattern, definition, omitted, plan })
}

/// Converts the body of a patch.
pub fn merge_patch(body: &WireResourcePatch) -> Result<Change, Failure> {
    let plan = match &body.plan {
        None => Patch::Keep,
        Some(name) => plan(name.as_deref().unwrap_or_default())?,
    };
    let added = Added {
        budgets: billing::entries("add_budgets", &body.add_budgets)?,
        shadow_budgets: billing::entries("add_shadow_budgets", &body.add_shadow_budgets)?,
    };
    let follow = paths("follow", &body.follow)?;
    Ok(Change::Patch { follow, patch: resource_patch(body)?, added, plan })
}

fn plan(name: &str) -> Result<Patch<ResourceName>, Failure> {
    if name.is_empty() {
        return Ok(Patch::Reset);
    }
    let name =
        ResourceName::new(name).map_err(|bad| Failure::bad_request(format!("plan: {bad}.")))?;
    Ok(Patch::Set(name.of_template()))
}

fn paths(field: &str, paths: &[String]) -> Result<Paths, Failure> {
    if paths.len() > PATHS_MAX {
        return Err(Failure::bad_request(format!(
            "{field} must have at most {PATHS_MAX} entries."
        )));
    }
    Ok(paths.iter().cloned().collect())
}

/// Writes the fingerprint of a definition, and then a checksum of its name.
fn checksum(view: &ResourceView) -> String {
    let parts = view.spec.fingerprint().into_iter().map(|part| format!("{part:0PART_DIGITS$x}"));
    parts.chain([name_checksum(&view.name)]).collect()
}

/// Reads the fingerprint in a [`checksum`].
fn fingerprint(checksum: &str) -> Option<Fingerprint> {
    let parts = checksum.as_bytes().chunks_exact(PART_DIGITS).take(PARTS_MAX);
    parts.map(|digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()).collect()
}

fn name_checksum(name: &ResourceName) -> String {
    format!("{:08x}", crc32c::crc32c(name.as_str().as_bytes()))
}

/// Marks the read of another name as a copy.
pub fn note_copy(change: &mut Change, body: &Resource, name: &ResourceName) {
    if let Change::Put { omitted: Omitted::Read(export), .. } = change {
        export.is_copy =
            !body.checksum.as_ref().is_some_and(|sum| sum.ends_with(&name_checksum(name)));
    }
}

/// The spec of a definition that inherits nothing. It accepts the names that only existing limits may
/// have.
pub fn existing_spec(resource: &Resource) -> Result<ResourceSpec, Failure> {
    let name = |name: &str| existing_name(name).or_else(|_| limit_name(name));
    definition(resource, name)?.resolve().map_err(invalid)
}

/// A field that a put may omit.
pub(super) fn given<T>(value: Option<T>) -> Patch<T> {
    value.map_or(Patch::Keep, Patch::Set)
}

fn definition(resource: &Resource, limit_name: NameParser) -> Result<Definition, Failure> {
    let Resource { queue, lease, feedback, .. } = resource;
    let limits = resource.limits.iter().map(|(name, it)| {
        let draft = limit(name, &preset_burst::resolve(it, feedback.adaptive == Some(true)))?;
        let name = limit_name(name)?;
        let limit = LimitDraft::from(&draft.finish(&name).map_err(invalid)?);
        Ok((name, limit.into()))
    });
    let limits: Vec<_> = limits.collect::<Result<_, Failure>>()?;
    // A read shows the default, which applies only to requests without a timeout.
    let is_default =
        |ms: &u64| resource.uncapped_waits == Some(true) && *ms == caps::WAIT_MS_DEFAULT;
    let budgets = |field, entries: &Option<Vec<String>>| {
        let list = |all| billing::entries(field, all).map(Budgets::complete);
        entries.as_deref().map_or(Ok(Budgets::default()), list)
    };
    let prices = resource.prices.as_ref().map(billing::prices).transpose()?;
    let lanes = resource.lanes.as_ref().map(|it| lanes::fields(it, resource.own.is_some()));
    Ok(Definition {
        limits: if limits.is_empty() { Entries::default() } else { Entries::complete(limits) },
        queue: QueueFields {
            max_waiting: given(queue.max_waiting.map(saturating_u32)),
            max_wait_ms: given(queue.max_wait_ms.filter(|ms| !is_default(ms))),
            claim_ms: given(queue.claim_ms),
            fail_fast: given(queue.fail_fast),
        },
        lease: LeasePatch {
            default_ttl_ms: given(lease.default_ttl_ms),
            max_ttl_ms: given(lease.max_ttl_ms),
        },
        feedback: FeedbackPatch {
            max_pause_ms: given(feedback.max_pause_ms),
            headroom_percent: given(feedback.headroom_percent),
            adaptive: given(feedback.adaptive),
        },
        lanes: lanes.transpose()?.unwrap_or_default(),
        grants: given(resource.grants.map(Into::into)),
        budgets: budgets("budgets", &resource.budgets)?,
        shadow_budgets: budgets("shadow_budgets", &resource.shadow_budgets)?,
        prices: prices.as_ref().map(Into::into).unwrap_or_default(),
        usage_days: given(resource.usage_days),
        regional_copies: given(resource.regional_copies),
    })
}

fn limit(name: &str, limit: &Limit) -> Result<LimitDraft, Failure> {
    Ok(LimitDraft {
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
    })
}

fn limit_patch(name: &str, change: &WireLimitPatch) -> Result<LimitPatch, Failure> {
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

fn resource_patch(change: &WireResourcePatch) -> Result<ResourcePatch, Failure> {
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
        fail_fast: patch(change.queue.flatten().and_then(|queue| queue.fail_fast), |is_on| is_on),
        regional_copies: patch(change.regional_copies, |is_on| is_on),
    })
}

/// Converts a resource.
pub fn resource_view(view: &ResourceView, placement: &str) -> WireResourceView {
    let mut resource = settings(&view.spec);
    resource.name = view.name.template_name().to_owned();
    resource.placement = placement.to_owned();
    resource.template = view.template.as_ref().map(|name| name.template_name().to_owned());
    let name = |template: &ResourceName| template.template_name().to_owned();
    resource.own = match &view.lineage {
        Some(lineage) => lineage.own.paths(),
        None if view.template.is_some() => Vec::new(),
        None => Definition::from(&*view.spec).paths(),
    };
    resource.plan = view.lineage.as_ref().and_then(|it| it.plan.as_ref()).map(name);
    resource.follows = view.lineage.as_ref().and_then(|it| it.above.as_ref()).map(name);
    resource.checksum = checksum(view);
    resource.paused = view.paused.as_ref().map(wire_pause);
    resource.version = view.version;
    resource.effective_index = view.effective_index;
    resource
}

/// Converts a definition. The name, placement and version of the result are empty.
pub fn settings(spec: &ResourceSpec) -> WireResourceView {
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
        uncapped_waits,
    } = spec;
    let mut resource = WireResourceView::default();
    resource.limits = limits.iter().map(|(name, spec)| (name.to_string(), spec.into())).collect();
    resource.queue.max_waiting = u64::from(queue.max_waiting);
    resource.queue.max_wait_ms = queue.max_wait_ms;
    resource.queue.claim_ms = queue.claim_ms;
    resource.queue.fail_fast = *fail_fast;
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
    resource.usage_days = *usage_days;
    resource.regional_copies = *regional_copies;
    resource.uncapped_waits = *uncapped_waits;
    resource
}
