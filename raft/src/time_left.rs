//! Keeps the time left and the age of a grant accurate until its response is sent.
//!
//! The limiter describes a lease as of the log time of its entry. The leader subtracts the time
//! until the result leaves it, using its own clock, which no other node's is ahead of.
//!
//! A node that forwarded the request cannot know when the leader replied, so it subtracts its whole
//! call. The leader therefore describes the lease as of the request's arrival. For example, with a
//! commit of 100 ms and 100 ms between the nodes, the leader replies with an age of 0, and the other
//! node reports 200 ms.

use std::time::Duration;

use ratequeue_limiter::{Grant, LeaseView, LogTime, Phase, Reply};

use crate::propose::proposal::Applied;
use crate::timing::Timing;

/// Returns the grant in a command's result.
pub(crate) fn grant_of(applied: &mut Applied) -> Option<&mut Grant> {
    let Ok(Reply::Acquired(view) | Reply::Extended(view) | Reply::Attended(view)) =
        &mut applied.outcome
    else {
        return None;
    };
    grant(view)
}

/// Returns the grant of a held lease.
pub(crate) fn grant(view: &mut LeaseView) -> Option<&mut Grant> {
    match &mut view.phase {
        Phase::Held(grant) => Some(grant),
        Phase::Waiting(_) | Phase::Ended(_) => None,
    }
}

/// Ages a grant to `now`, on the leader.
pub(crate) fn show(applied: &mut Applied, now: LogTime) {
    if let Some(grant) = grant_of(applied) {
        // Computed from when the view was made, so that the age keeps growing past the deadline.
        let shown_at_us = grant.deadline.0.saturating_sub(grant.expires_in_ms.saturating_mul(1000));
        grant.age_by(now.since_us(LogTime(shown_at_us)).div_ceil(1000));
    }
}

/// Takes back the time for which the leader handled a forwarded request.
pub(crate) fn rewind(grant: &mut Grant, handled: Duration) {
    // Rounded down, so that the other node subtracts at least as much.
    let ms = u64::try_from(handled.as_millis()).unwrap_or_default();
    grant.expires_in_ms = grant.expires_in_ms.saturating_add(ms);
    grant.granted_ago_ms = grant.granted_ago_ms.saturating_sub(ms);
}

/// Ages a grant by the duration of the call that forwarded its request.
pub(crate) fn age(grant: &mut Grant, call: Duration) {
    // Rounded up, so that the time left is never overstated.
    grant.age_by(u64::try_from(call.as_micros().div_ceil(1000)).unwrap_or(u64::MAX));
}

/// Widens a grant's margin to cover `round_trips` between the group's nodes, so that only a stall
/// makes it late.
pub(crate) fn allow_for(grant: &mut Grant, timing: Timing, round_trips: u32) {
    if let Some(margin_ms) = &mut grant.late_after_ms {
        *margin_ms = timing.late_after_ms(round_trips).max(*margin_ms);
    }
}
