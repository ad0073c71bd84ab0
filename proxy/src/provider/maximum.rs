//! Reserves a request's `max_tokens` against a small cap that the user has set for an hour or a
//! day.
//!
//! Sixty concurrent requests fit a cap of 20,000 tokens at an estimate of 200 each, and may then
//! generate 2,000 each. No provider enforces such a cap, so only a reservation can keep it.

use super::caps::Caps;
use super::limits::Definition;
use super::request::{Endpoint, Request, Tokens};

/// One request reserves at most the quota divided by this, so that it does not block the others.
const QUOTA_PARTS: u64 = 10;
/// A cap that holds this many maxima needs no reservation: a request in flight can exceed it by
/// only 0.2 %.
const MAXIMA_MAX: u64 = 500;

/// Returns the most output that a request can generate, or 0 if it states no maximum.
pub fn of(request: &Request) -> u64 {
    let prompt = request.prompt.filter(|_| request.endpoint == Endpoint::Generate);
    prompt.and_then(|prompt| prompt.maximum).unwrap_or(0)
}

/// Returns the long quota, if concurrent requests with this maximum could exceed it noticeably.
pub(super) fn small_cap(resource: &Definition, maximum: u64) -> Option<u64> {
    resource.long_token_quota().filter(|quota| *quota < maximum.saturating_mul(MAXIMA_MAX))
}

/// Raises the output of an estimate towards `maximum`, if the resource has such a cap.
pub fn reserve(estimate: Tokens, maximum: u64, resource: &Definition) -> Tokens {
    let quota = small_cap(resource, maximum).filter(|_| !resource.feedback.adaptive).unwrap_or(0);
    // The other limits must not be blocked either, or keep what is not used.
    let counting = resource.limits.values().filter(|limit| limit.counts_output());
    let quota = counting.fold(quota, |quota, limit| {
        let keeps_unused = limit.is_rate() && matches!(&*limit.true_up, "debit_only" | "none");
        if keeps_unused { 0 } else { quota.min(limit.quota) }
    });
    let wanted = Tokens { output: maximum.min(quota / QUOTA_PARTS), ..estimate };
    let output = Caps::default().with_limits(&resource.limits).apply(wanted).output;
    Tokens { output: output.max(estimate.output), ..estimate }
}
