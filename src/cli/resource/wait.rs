//! The `max_wait` that `--rate` and `--load-rate` need.
//!
//! A sliding window frees its units a little later than one window after their grant. Under the
//! default of a minute, the 21st request of a burst under `20/1m` would therefore time out.

use ratequeue_api::{Queue, ResourceConfig, ResourceDetail};
use ratequeue_limiter::caps::DURATION_MS_MAX;

use crate::cli::output::warn;

/// The limits that the two flags add.
pub const LIMITS: [&str; 2] = ["rate", "load_rate"];

/// The windows of those limits, unless the definition has chosen its wait.
fn windows_ms(config: &ResourceConfig) -> impl Iterator<Item = u64> {
    let limits = LIMITS.iter().filter(|_| config.queue.max_wait_ms.is_none());
    let limits = limits.filter_map(|name| config.limits.get(*name));
    limits.filter(|limit| limit.algorithm.is_none()).filter_map(|limit| limit.window_ms)
}

fn needed_ms(window_ms: u64) -> u64 {
    window_ms.saturating_add(window_ms / 12)
}

/// Adds the few seconds that a window of a minute needs. An existing resource that lacks them stays
/// as it is.
pub fn extended(config: &ResourceConfig, current: Option<&ResourceDetail>) -> ResourceConfig {
    let (mut config, default_ms) = (config.clone(), Queue::default().max_wait_ms);
    let needed = windows_ms(&config).filter(|ms| *ms <= default_ms).map(needed_ms).max();
    let needed = needed.filter(|ms| *ms > default_ms);
    if current.is_none_or(|current| current.queue.max_wait_ms != default_ms) {
        config.queue.max_wait_ms = config.queue.max_wait_ms.or(needed);
    }
    config
}

/// Prints the wait that a longer window needs. Programs rely on the default, so it stays.
pub fn advise(name: &str, config: &ResourceConfig) {
    let longest = windows_ms(config).max().filter(|ms| *ms > Queue::default().max_wait_ms);
    if let Some(window_ms) = longest.filter(|_| config.queue.fail_fast != Some(true)) {
        let needed = needed_ms(window_ms).min(DURATION_MS_MAX).div_ceil(60_000);
        warn(&format!(
            "a request above the quota of {name} times out after a minute. To let it wait for the \
             next window, set queue.max_wait={needed}m"
        ));
    }
}

/// Prints the wait that a new window of an existing resource needs, if its own is too short.
pub fn advise_change(resource: &ResourceDetail, window_ms: u64) {
    let (needed_ms, own_ms) =
        (needed_ms(window_ms).min(DURATION_MS_MAX), resource.queue.max_wait_ms);
    if (1..needed_ms).contains(&own_ms) && !resource.fail_fast {
        warn(&format!(
            "a request above the quota of {} times out before the next window. To let it wait, set \
             queue.max_wait={}s",
            resource.name,
            needed_ms.div_ceil(1000)
        ));
    }
}
