//! The rule of a rate limit, applied to a list of charges.

use ratequeue_limiter::{Rule, caps};

/// The time of a charge and its units.
pub type Units = (u64, u128);

/// The direction in which a capacity check may err.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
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
pub fn overdrawn(rule: Rule) -> Rule {
    let Rule::TokenBucket { quota, window_ms, .. } = rule else { return rule };
    Rule::TokenBucket { quota, window_ms, burst: Some(quota.max(rule.capacity())) }
}

/// Returns the most permissive rule for a lane ceiling. If its burst is below its quota, its bucket
/// may refill beyond the burst by an eighth of the quota while the lane waits.
pub fn banked(rule: Rule) -> Rule {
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
    charges: impl Iterator<Item = Units>,
    cost: u64,
    now: u64,
    side: Side,
) -> bool {
    let (window_us, capacity) = (window_us(rule), u128::from(rule.capacity()));
    let free = capacity.saturating_sub(cost.into());
    match rule {
        Rule::TokenBucket { quota, .. } => {
            let (quota, scale) = (u128::from(quota), u128::from(window_us));
            // Debts beyond one quota may be forgiven.
            let most = if side == Side::Lenient { (capacity + quota) * scale } else { u128::MAX };
            let (mut backlog, mut then) = (0_u128, 0);
            for (at, units) in charges.chain([(now, 0)]) {
                backlog = backlog.saturating_sub(quota * u128::from(at - then));
                (backlog, then) = ((backlog + units * scale).min(most), at);
            }
            backlog <= free * scale
        }
        Rule::SlidingWindow { .. } => {
            let late_us = window_us.div_ceil(caps::SEGMENTS_PER_WINDOW);
            let span_us = window_us + if side == Side::Strict { late_us } else { 0 };
            let counting = charges.filter(|(at, _)| at + span_us > now);
            counting.map(|(_, units)| units).sum::<u128>() <= free
        }
        _ => charges.map(|(_, units)| units).sum::<u128>() <= free,
    }
}
