//! The `max_wait` that a slow `--rate` or `--load-rate` needs.
//!
//! Unless someone has set `max_wait`, a request without a timeout waits ten minutes. Under `5/1h`, the
//! sixth request would therefore never be served. Such a definition gets the largest `max_wait`, which
//! shortens no caller's own timeout.

use ratequeue_api::{Resource, ResourcePatch, ResourceView};
use ratequeue_limiter::caps::{DURATION_MS_MAX, WAIT_MS_DEFAULT};

use crate::cli::output::warn;

/// The limits that the two flags add.
const LIMITS: [&str; 2] = ["rate", "load_rate"];

/// The time until a full limit frees a unit. A sliding window takes a little longer than its window.
fn needed_ms(window_ms: u64, quota: u64, is_bucket: bool) -> u64 {
    if is_bucket { window_ms / quota.max(1) } else { window_ms.saturating_add(window_ms / 12) }
}

/// Adds the wait to a definition with a slow rate, unless it sets one or `inherits_wait`.
pub fn extended(config: &Resource, inherits_wait: impl FnOnce() -> bool) -> Resource {
    let mut limits = LIMITS.iter().filter_map(|name| config.limits.get(*name));
    let is_slow = limits.any(|it| {
        it.window_ms.is_some_and(|ms| needed_ms(ms, it.quota, it.burst.is_some()) > WAIT_MS_DEFAULT)
    });
    let mut config = config.clone();
    if is_slow && config.queue.fail_fast != Some(true) && !inherits_wait() {
        config.queue.max_wait_ms.get_or_insert(DURATION_MS_MAX);
    }
    config
}

/// Like [`extended`], for a patch that changes a window. A wait that someone has set stays, with a
/// warning if it is too short.
pub fn extend_patch(update: &mut ResourcePatch, resource: &ResourceView) {
    let needed = LIMITS.into_iter().filter_map(|name| {
        let (old, change) = (resource.limits.get(name), update.limits.get(name)?.as_ref()?);
        let window_ms =
            change.window_ms?.filter(|ms| old.and_then(|it| it.window_ms) != Some(*ms))?;
        let is_bucket = old.is_some_and(|it| it.burst.is_some()) || change.burst.is_some();
        let quota = change.quota.flatten().or(old.map(|it| it.quota))?;
        Some(needed_ms(window_ms, quota, is_bucket).min(DURATION_MS_MAX))
    });
    let needed_ms = needed.max().unwrap_or_default();
    let is_short = (1..needed_ms).contains(&resource.queue.max_wait_ms);
    if !is_short || resource.queue.fail_fast || update.queue.is_some() {
        return;
    }
    if resource.uncapped_waits {
        let queue = update.queue.insert(None).insert(Default::default());
        queue.max_wait_ms = Some(Some(DURATION_MS_MAX));
        return;
    }
    warn(&format!(
        "a request above the quota of {} times out before the next window. To let it wait, set \
         queue.max_wait={}s",
        resource.name,
        needed_ms.div_ceil(1000)
    ));
}
