//! Warnings about requests that are accepted but probably mistaken.

use ratequeue_limiter::{
    Cost, Grants, LimitName, Load, Patch, Phase, Reply, ResourcePatch, ResourceSpec, ResourceView,
    Rule, TtlMs, caps,
};

/// The start of the warning of [`capped_ttl`].
pub const TTL_CAPPED: &str = "ttl_ms is capped";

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

/// Warns about a usage report in `field` that no limit counts. Its work is done, so it is accepted.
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
    Some(format!("The lease keeps at least the spend that was charged, because {why}."))
}

/// Warns about a definition that was put or patched. `without_cost` are the limits that the request
/// defined without a `cost`.
pub fn of_definition<'a>(
    spec: &ResourceSpec,
    without_cost: impl Iterator<Item = &'a String>,
) -> Vec<String> {
    let never_fast = spec.limits.keys().filter_map(|name| never_fast(spec, name)).collect();
    let mut all = [missing_cost(spec, without_cost), never_fast].concat();
    if spec.grants != spec.effective_grants() {
        all.push("No grant can be fast, because the resource has budgets or prices.".to_owned());
    }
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
