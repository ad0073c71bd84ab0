//! Warnings about requests that are accepted but probably mistaken.

use ratequeue_limiter::{
    Cost, Grants, LaneKey, LaneSpec, LimitName, Load, Patch, Phase, Reply, ResourceName,
    ResourcePatch, ResourceSpec, ResourceView, Rule, TtlMs, caps,
};

/// The warning for a release or extend whose newer fields were dropped.
pub const FEEDBACK_IGNORED: &str = "The feedback in this request was ignored: it needs feature \
    level 4, which is enabled once every node has been upgraded.";

/// The start of the warning of [`capped_ttl`].
pub const TTL_CAPPED: &str = "ttl_ms is capped";

/// The end of the warning of [`new_instance`].
pub const NEW_INSTANCE: &str =
    "If you meant a name that is in use, check its spelling and its case.";

/// Maximum number of dropped settings that a warning names.
const DROPPED_NAMES_MAX: usize = 8;

/// Warns about a TTL above the resource's maximum. Clients report each distinct warning once, so
/// the text omits the resource, of which there may be one for each user.
pub fn capped_ttl(spec: &ResourceSpec, requested: Option<TtlMs>) -> Option<String> {
    let max_ms = spec.lease.max_ttl_ms;
    (requested?.get() > max_ms).then(|| {
        format!(
            "{TTL_CAPPED} at {max_ms}, the resource's lease.max_ttl_ms. Extend the lease in time, \
             or raise that setting."
        )
    })
}

/// Warns that a change had to create its instance, as it does for a mistyped tenant.
pub fn new_instance(name: &ResourceName, template: &ResourceName) -> String {
    let template = template.template_name();
    format!(
        "{name} had no usage, so this change created it from the template {template}. {NEW_INSTANCE}"
    )
}

/// Warns about a map in `field` that no limit counts, because one typo would disable a limit.
pub fn uncounted(view: &ResourceView, field: &str, load: &Load) -> Option<String> {
    let Load::Map(map) = load else { return None };
    let (resource, spec) = (&view.name, &view.spec);
    spec.ignores(load).then(|| {
        let given: Vec<_> = map.keys().map(|name| name.as_str()).collect();
        let known: Vec<_> = spec.dimensions().into_iter().map(|name| name.as_str()).collect();
        format!(
            "No limit of {resource} counts any dimension in {field} ({}). Its dimensions are: {}.",
            given.join(", "),
            known.join(", ")
        )
    })
}

/// Warns about a release, or an extend with `used`, whose report could not be priced.
pub fn unpriced(reply: &Reply, has_used: bool) -> Option<String> {
    let why = if let Reply::Released(released) = reply {
        released.unpriced.as_ref()?
    } else if let (Reply::Extended(view), true) = (reply, has_used)
        && let Phase::Held(grant) = &view.phase
    {
        grant.bill.as_ref()?.unpriced.as_ref()?
    } else {
        return None;
    };
    Some(format!("The lease keeps the spend that was charged, because {why}."))
}

/// Warns about a definition that was put or patched. `without_cost` are the limits that the request
/// defined without a `cost`.
pub fn of_definition<'a>(
    spec: &ResourceSpec,
    without_cost: impl Iterator<Item = &'a String>,
) -> Vec<String> {
    let never_fast = spec.limits.keys().filter_map(|name| never_fast(spec, name)).collect();
    let mut all = [missing_cost(spec, without_cost), misleading_costs(spec), never_fast].concat();
    if spec.grants != spec.effective_grants() {
        all.push("No grant can be fast, because the resource has budgets or prices.".to_owned());
    }
    all.extend(expensive_cache(spec));
    all
}

/// Warns about each rate limit whose window is within `margin_ms`, the age that the distance between
/// regions allows a grant at its delivery.
pub fn short_windows(spec: &ResourceSpec, margin_ms: Option<u64>) -> Vec<String> {
    let warnings = spec.limits.iter().filter_map(|(name, limit)| {
        let (window_ms, margin_ms) = (limit.rule.window_ms()?, margin_ms?);
        (margin_ms >= window_ms).then(|| {
            format!(
                "Limit \"{name}\" has a window of {window_ms} ms, but a grant of a global resource \
                 can reach its client up to {margin_ms} ms after it was charged. The provider may \
                 see the grants of several windows together. Leave headroom, use a longer window, \
                 or place the resource in one region."
            )
        })
    });
    warnings.collect()
}

/// Warns if cached input costs more than other input, as after a patch that lowers only the latter.
fn expensive_cache(spec: &ResourceSpec) -> Option<String> {
    let cached = spec.prices.get("cache_read")?;
    let input = spec.prices.get("input").or_else(|| spec.prices.get("input_tokens"))?;
    (cached > input).then(|| {
        format!(
            "The price of cache_read ({cached} millionths) is above that of input ({input}). A \
             change keeps the prices that it does not name, so set cache_read too."
        )
    })
}

/// Explains why a limit keeps a resource with fast grants from making any.
pub fn never_fast(spec: &ResourceSpec, name: &LimitName) -> Option<String> {
    let rule = spec.limits.get(name)?.rule;
    if spec.effective_grants() != Grants::Fast || rule.allows_blocks() {
        return None;
    }
    let reason = if !rule.is_rate() {
        format!("has fewer than {} slots", caps::BLOCK_SLOTS_MIN)
    } else if rule.capacity() < 2 {
        "has a capacity of 1, and blocks may reserve only half of it".to_owned()
    } else {
        "has a quota below 100, and refills less than one unit in 10 s".to_owned()
    };
    Some(format!("No grant can be fast, because limit \"{name}\" {reason}."))
}

/// Warns about each token bucket whose quota a patch has set without its explicit burst, which then
/// is another share of the quota. `spec` is the result of the patch.
///
/// A definition does not record its preset. The warning is limited to resources with the provider
/// settings that presets have, because any other burst was chosen by hand.
pub fn unscaled_bursts(spec: &ResourceSpec, patch: &ResourcePatch) -> Vec<String> {
    let may_be_preset = spec.feedback.adaptive
        || spec.feedback.headroom_percent > 0
        || spec.limits.values().any(|limit| limit.overdraft);
    if !may_be_preset {
        return Vec::new();
    }
    let warnings = patch.limits.iter().filter_map(|(name, change)| {
        let change = change.as_ref()?;
        let Rule::TokenBucket { quota, burst: Some(burst), .. } = spec.limits.get(name)?.rule
        else {
            return None;
        };
        let sets_only_quota = change.quota != Patch::Keep && change.burst == Patch::Keep;
        (sets_only_quota && burst != quota).then(|| {
            format!(
                "Limit \"{name}\" has a quota of {quota} and keeps its burst of {burst}. Set \
                 \"burst\" too, or use `ratequeue resource set`, which scales a preset's burst."
            )
        })
    });
    warnings.collect()
}

/// Warns about each unchanged token bucket that can admit twice its quota, because a change has
/// turned `feedback.adaptive` off.
pub fn lost_window_bounds(before: Option<&ResourceSpec>, spec: &ResourceSpec) -> Vec<String> {
    let before = before.filter(|before| before.feedback.adaptive && !spec.feedback.adaptive);
    let warnings = spec.limits.iter().filter_map(|(name, limit)| {
        let Rule::TokenBucket { quota, window_ms, .. } = limit.rule else { return None };
        let was_bounded = before?.limits.get(name)? == limit
            && window_ms <= caps::PACED_WINDOW_MS_MAX
            && quota < caps::OPEN_QUOTA;
        let burst = limit.rule.capacity();
        (was_bounded && burst >= quota).then(|| {
            format!(
                "The resource is no longer adaptive, so limit \"{name}\" can admit {} in one window: \
                 its burst on top of its quota. Set \"algorithm\": \"sliding_window\", or a smaller \
                 \"burst\".",
                burst.saturating_add(quota)
            )
        })
    });
    warnings.collect()
}

/// Warns about each limit whose `cost` reads like a unit, but is only the name of a dimension.
fn misleading_costs(spec: &ResourceSpec) -> Vec<String> {
    let warnings = spec.limits.iter().filter_map(|(name, limit)| {
        let Cost::Dimension(dimension) = &limit.cost else { return None };
        let advice = match dimension.as_str() {
            "request" | "requests" | "req" | "reqs" | "call" | "calls" | "count" | "acquires" => {
                "To count requests, set \"cost\": \"one\"."
            }
            "token" | "tokens" | "total" | "total_tokens" => {
                "To count the whole load, set \"cost\": \"load\"."
            }
            _ => return None,
        };
        Some(format!(
            "Limit \"{name}\" counts only loads that have a dimension named \"{dimension}\". {advice}"
        ))
    });
    warnings.collect()
}

/// Warns about each lane or prefix that a change has given settings of its own, if it thereby loses
/// some of those that applied to it `before`.
pub fn lost_lane_settings(before: Option<&ResourceSpec>, spec: &ResourceSpec) -> Vec<String> {
    let Some(before) = before else { return Vec::new() };
    let added = spec.lanes.iter().filter(|(key, _)| !before.lanes.contains_key(*key));
    let warnings = added.filter_map(|(key, own)| {
        let covers =
            |outer: &&LaneKey| outer.prefix().is_some_and(|it| key.as_str().starts_with(it));
        let outer = before.lanes.keys().filter(covers).max_by_key(|outer| outer.as_str().len())?;
        let lost = missing_from(own, spec.lanes.get(outer)?);
        (!lost.is_empty()).then(|| {
            format!(
                "Lane \"{key}\" now has its own settings, so it loses these of \"{outer}\": {}. To \
                 keep them, set them for the lane too. A max that was dropped counts from 0 again: \
                 `resource set-usage` corrects it.",
                lost.join(", ")
            )
        })
    });
    warnings.collect()
}

/// Warns about the prices and lane settings that applied to a name `before` a put, and that the put
/// left out. A program that puts its definition at every start erases an operator's changes this way.
pub fn dropped_settings(before: Option<&ResourceSpec>, after: &ResourceView) -> Option<String> {
    let (before, spec) = (before?, &after.spec);
    let prices = before.prices.keys().filter(|key| !spec.prices.contains_key(*key));
    let unconfigured = LaneSpec::default();
    let lanes = before.lanes.iter().flat_map(|(key, earlier)| {
        let lost = missing_from(spec.lanes.get(key).unwrap_or(&unconfigured), earlier);
        lost.into_iter().map(move |setting| format!("lanes.{key}.{setting}"))
    });
    let mut dropped = prices.map(|key| format!("prices.{key}")).chain(lanes);
    let named: Vec<_> = dropped.by_ref().take(DROPPED_NAMES_MAX).collect();
    let others = match dropped.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!named.is_empty()).then(|| {
        format!(
            "{} no longer has {}{others}, because a put replaces the whole definition. To change \
             single settings, use a patch, `resource set` or `template set`.",
            after.name.template_name(),
            named.join(", ")
        )
    })
}

/// Lists the settings of `outer` that `own` leaves at their defaults.
fn missing_from(own: &LaneSpec, outer: &LaneSpec) -> Vec<String> {
    let default = LaneSpec::default().weight;
    let weight = (own.weight == default && outer.weight != default).then_some(outer.weight);
    let ceilings = outer.max.iter().filter(|(limit, _)| !own.max.contains_key(*limit));
    let reserves = outer.reserve.iter().filter(|(limit, _)| !own.reserve.contains_key(*limit));
    let max_waiting = outer.max_waiting.filter(|_| own.max_waiting.is_none());
    (weight.map(|weight| format!("weight={weight}")).into_iter())
        .chain(ceilings.map(|(limit, units)| format!("max.{limit}={units}")))
        .chain(reserves.map(|(limit, units)| format!("reserve.{limit}={units}")))
        .chain(max_waiting.map(|max| format!("max_waiting={max}")))
        .collect()
}

/// Warns about each of these limits, which were defined without a `cost`, if it is charged the load
/// although its name suggests that it should count requests.
fn missing_cost<'a>(spec: &ResourceSpec, limits: impl Iterator<Item = &'a String>) -> Vec<String> {
    let means_requests = |word| {
        matches!(word, "rps" | "rpm" | "rph" | "rpd" | "qps" | "qpm" | "req" | "reqs" | "requests")
    };
    let counts_load = |name: &str| {
        spec.limits.iter().any(|(known, limit)| known.as_str() == name && limit.cost == Cost::Load)
    };
    let suspect = limits.filter(|name| name.split('_').any(means_requests) && counts_load(name));
    let warning = |name| {
        format!(
            "Limit \"{name}\" has no cost, so each acquire is charged its load, not 1. Set \
             \"cost\": \"one\" to count requests, or \"cost\": \"load\" to silence this warning."
        )
    };
    suspect.map(warning).collect()
}
