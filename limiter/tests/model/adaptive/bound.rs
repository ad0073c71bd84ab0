//! A reference model of a rate limit. It checks whether a cost fits, given the earlier charges.

use ratequeue_limiter::{Rule, caps};

/// A charge, as (time in microseconds, units).
pub type TimedCharge = (u64, u128);

/// The direction in which a capacity check may err.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bias {
    /// Errs toward fitting, so a cost that still does not fit must not be granted.
    Lenient,
    /// Errs toward not fitting, so a cost that still fits must be granted.
    Strict,
}

pub fn window_us(rule: Rule) -> u64 {
    rule.window_ms().unwrap() * 1000
}

/// A sliding window with the length of a rule's window.
pub fn sliding(rule: Rule, quota: u64) -> Rule {
    Rule::SlidingWindow { quota, window_ms: rule.window_ms().unwrap() }
}

/// Returns the rule with a lower quota, and with its burst scaled in proportion.
pub fn scaled(rule: Rule, quota: u64) -> Rule {
    let quota = quota.min(rule.quota());
    let burst = u128::from(rule.capacity()) * u128::from(quota) / u128::from(rule.quota());
    match rule {
        Rule::TokenBucket { window_ms, .. } => {
            let burst = Some(u64::try_from(burst).unwrap().max(1));
            Rule::TokenBucket { quota, window_ms, burst }
        }
        Rule::FixedWindow { period, .. } => Rule::FixedWindow { quota, period },
        _ => sliding(rule, quota),
    }
}

/// The rule of a bucket that may run into debt until a whole quota is in use.
pub fn with_overdraft_burst(rule: Rule) -> Rule {
    let Rule::TokenBucket { quota, window_ms, .. } = rule else { return rule };
    Rule::TokenBucket { quota, window_ms, burst: Some(quota.max(rule.capacity())) }
}

/// Returns the most permissive rule for a lane ceiling. If its burst is below its quota, its bucket
/// may refill beyond the burst by an eighth of the quota while the lane waits.
pub fn with_ceiling_slack(rule: Rule) -> Rule {
    match rule {
        Rule::TokenBucket { quota, window_ms, burst: Some(burst) } if burst < quota => {
            Rule::TokenBucket { quota, window_ms, burst: Some(burst + quota.div_ceil(8)) }
        }
        _ => rule,
    }
}

/// Returns true if a cost fits on top of the charges. A cost above the capacity fits only if
/// nothing is in use. For a fixed window, pass only the charges of the current period.
pub fn fits(
    rule: Rule,
    charges: impl Iterator<Item = TimedCharge>,
    cost: u64,
    now: u64,
    bias: Bias,
) -> bool {
    let (window_us, capacity) = (window_us(rule), u128::from(rule.capacity()));
    let free = capacity.saturating_sub(cost.into());
    match rule {
        Rule::TokenBucket { quota, .. } => {
            // The backlog is the units in use times the window in microseconds. At that scale,
            // exactly `quota` drains in each microsecond.
            let (quota, scale) = (u128::from(quota), u128::from(window_us));
            // Debts beyond one quota may be forgiven.
            let max_backlog =
                if bias == Bias::Lenient { (capacity + quota) * scale } else { u128::MAX };
            let (mut backlog, mut previous_at) = (0_u128, 0);
            for (at, units) in charges.chain([(now, 0)]) {
                backlog = backlog.saturating_sub(quota * u128::from(at - previous_at));
                (backlog, previous_at) = ((backlog + units * scale).min(max_backlog), at);
            }
            backlog <= free * scale
        }
        Rule::SlidingWindow { .. } => {
            // The core expires charges segment by segment, so one may count for an extra segment.
            let segment_us = window_us.div_ceil(caps::SEGMENTS_PER_WINDOW);
            let span_us = window_us + if bias == Bias::Strict { segment_us } else { 0 };
            let in_window = charges.filter(|(at, _)| at + span_us > now);
            in_window.map(|(_, units)| units).sum::<u128>() <= free
        }
        _ => charges.map(|(_, units)| units).sum::<u128>() <= free,
    }
}
