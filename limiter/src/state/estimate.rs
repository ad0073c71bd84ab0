//! Wait estimates, and the margin for late delivery.

use crate::caps;
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::outcome::Blocked;
use crate::model::spec::Cost;
use crate::model::time::LogTime;
use crate::state::lease::LeaseRecord;
use crate::state::resource::Resource;

/// The limits that block a new request, or the waiter `seq`.
pub(crate) fn blocked(
    resource: &Resource,
    load: &Load,
    priority: u8,
    seq: Option<u64>,
    now: LogTime,
    level: Level,
) -> Blocked {
    let limits = resource.limits().filter(|limit| !limit.fits(limit.needed(load, level), now));
    let mut violated: Vec<_> = limits.map(|limit| Some(limit.name.clone())).collect();
    if violated.is_empty() {
        violated.push(None);
    }
    Blocked { violated, retry_after_ms: estimate_ms(resource, load, priority, seq, now, level) }
}

/// Estimates the time until the load and everything ahead of it have fit. At least 1 ms.
pub(crate) fn estimate_ms(
    resource: &Resource,
    load: &Load,
    priority: u8,
    seq: Option<u64>,
    now: LogTime,
    level: Level,
) -> u64 {
    let (queue, seq) = (&resource.live.queue, seq.unwrap_or(u64::MAX));
    let ahead = queue.ahead(priority, seq);
    let mut estimate_ms = resource.paused(now).map_or(1, |pause| pause.retry_after_ms());
    for limit in resource.limits() {
        let cost_ahead = match &limit.spec.cost {
            Cost::One => u128::from(ahead.count),
            // Level 1 stores its estimates, so it must go on summing all dimensions.
            Cost::Dimension(name) if level.keeps_no_estimates() => {
                queue.dimensions.get(name).map_or(0, |queue| queue.ahead(priority, seq).load)
            }
            Cost::Load | Cost::Dimension(_) => ahead.load,
        };
        let needed = cost_ahead.saturating_add(u128::from(limit.needed(load, level)));
        let fits_ms = limit
            .fits_in_us(needed, now)
            .map_or(caps::RETRY_AFTER_CONCURRENCY_MS, |us| us.div_ceil(1000));
        estimate_ms = estimate_ms.max(fits_ms);
    }

    estimate_ms.min(caps::DURATION_MS_MAX)
}

/// The age beyond which a held lease must be recharged before it is delivered; `None` if never.
pub(crate) fn late_after_ms(resource: &Resource, lease: &LeaseRecord, level: Level) -> Option<u64> {
    if !level.recharges_late_grants() || lease.recharges() >= caps::RECHARGES_MAX {
        return None;
    }
    let charged = resource.limits().filter(|limit| limit.cost(&lease.load) > 0);
    let window_ms = charged.filter_map(|limit| limit.spec.rule.window_ms()).min()?;
    Some((window_ms / caps::LATE_WINDOW_DIVISOR).max(caps::LATE_MS_MIN))
}
