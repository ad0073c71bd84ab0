//! Keeps the limits of a preset within their quotas on a resource that is not adaptive.
//!
//! A preset's limit is a token bucket whose burst is its quota. An adaptive resource also bounds
//! each window, but a plain bucket of 60 a minute admits 119 in its first minute. The limit
//! therefore carries `preset_burst`, and without `feedback.adaptive` it is stored as a sliding
//! window, which admits 60 at once and 60 in any minute. The field itself is never stored.

use ratequeue_api::config::{Algorithm, LimitPatch};
use ratequeue_api::{Limit, Resource, ResourcePatch};
use ratequeue_limiter::{Cost, LimitSpec, ResourceSpec, Rule};

/// The names and the window of the limits to which presets give a `preset_burst`.
const NAMES: [&str; 4] = ["rpm", "tpm", "itpm", "otpm"];
const WINDOW_MS: u64 = 60_000;

/// Returns the limit to store, which has no `preset_burst`.
#[must_use]
pub fn resolve(limit: &Limit, is_adaptive: bool) -> Limit {
    let mut limit = limit.clone();
    let is_presets = is_presets(limit.burst, limit.preset_burst.take(), Some(limit.quota));
    if is_presets && !is_adaptive && limit.algorithm == Some(Algorithm::TokenBucket) {
        limit.algorithm = Some(Algorithm::SlidingWindow);
        (limit.burst, limit.overdraft) = (None, None);
    }
    limit
}

/// Warns about the limits of a put that are stored as sliding windows.
pub(super) fn warnings(config: &Resource) -> Option<String> {
    let is_adaptive = config.feedback.adaptive == Some(true);
    let limits = config.limits.iter();
    let windows = limits.filter(|(_, it)| resolve(it, is_adaptive).algorithm != it.algorithm);
    stored_as_windows(&windows.map(|(name, _)| name.as_str()).collect::<Vec<_>>())
}

fn stored_as_windows(names: &[&str]) -> Option<String> {
    (!names.is_empty()).then(|| {
        format!(
            "Without feedback.adaptive, a preset's limit ({}) is a sliding window: once its quota is \
             used, nothing is granted for up to a minute, at any priority. Keep feedback.adaptive, \
             or set a small burst.",
            names.join(", ")
        )
    })
}

/// Returns true if a burst is still the preset's, or has only followed a new quota.
fn is_presets(burst: Option<u64>, preset_burst: Option<u64>, quota: Option<u64>) -> bool {
    burst.is_some() && preset_burst.is_some() && (burst == preset_burst || burst == quota)
}

/// Returns true if [`resolve_patch`] may change this patch.
pub(super) fn affects(update: &ResourcePatch) -> bool {
    update
        .limits
        .values()
        .flatten()
        .any(|change| change.burst.flatten().is_some() || change.overdraft.is_some())
}

/// Like [`resolve`], for a patch of `current`. Returns warnings.
///
/// The result is the same once the patch has been applied, so a retry matches its idempotency key.
pub(super) fn resolve_patch(update: &mut ResourcePatch, current: &ResourceSpec) -> Vec<String> {
    let set = update.feedback.and_then(|patch| patch.map_or(Some(None), |patch| patch.adaptive));
    let is_adaptive = set.map_or(current.feedback.adaptive, Option::unwrap_or_default);

    let (mut warnings, mut windows) = (Vec::new(), Vec::new());
    for (name, change) in &mut update.limits {
        let Some(change) = change else { continue };
        let is_presets = is_presets(
            change.burst.flatten(),
            change.preset_burst.flatten(),
            change.quota.flatten(),
        );
        let is_bucket = change.algorithm.flatten() == Some(Algorithm::TokenBucket);
        if is_presets && !is_adaptive && is_bucket {
            change.algorithm = Some(Some(Algorithm::SlidingWindow));
            (change.burst, change.overdraft) = (None, None);
            windows.push(name.as_str());
        } else if let Some((_, limit)) = current.limits.iter().find(|(it, _)| it.as_str() == name) {
            warnings.extend(accept_burst(name, change, limit));
        }
    }
    warnings.extend(stored_as_windows(&windows));
    warnings
}

/// Lets a patch set the burst or the overdraft of a window that may have been put as a preset's bucket.
/// Returns a warning if that makes it a bucket again, or has no effect.
fn accept_burst(name: &str, change: &mut LimitPatch, limit: &LimitSpec) -> Option<String> {
    let keeps_shape = change.algorithm.is_none() && change.window_ms.is_none();
    if !(keeps_shape && NAMES.contains(&name) && limit.rule.window_ms() == Some(WINDOW_MS)) {
        return None;
    }
    let is_window = matches!(limit.rule, Rule::SlidingWindow { .. });
    let Some(burst) = change.burst.flatten() else {
        let is_ignored = change.overdraft.take_if(|_| is_window) == Some(Some(true));
        return is_ignored.then(|| {
            format!("Limit \"{name}\" is a sliding window, so overdraft needs a burst too.")
        });
    };
    if is_window && burst == change.quota.flatten().unwrap_or(limit.rule.quota()) {
        (change.burst, change.overdraft) = (None, None);
        return None;
    }
    // A bucket gets the same fields, with the values that it has, because it may be the result.
    if is_window || matches!(limit.rule, Rule::TokenBucket { .. }) {
        change.algorithm = Some(Some(Algorithm::TokenBucket));
        if limit.overdraft || (is_window && limit.cost != Cost::One) {
            change.overdraft.get_or_insert(Some(true));
        }
    }
    is_window.then(|| {
        format!(
            "Limit \"{name}\" was a sliding window, and is now a token bucket with a burst of {burst}."
        )
    })
}
