//! Keeps the time left and the age of a grant accurate until its response is sent.
//!
//! The limiter describes a lease as of the log time of its entry. The leader subtracts the time
//! until the result leaves it, using its own clock, which no other node's is ahead of. A node that
//! forwarded the command subtracts the round trip.

use std::time::Duration;

use ratequeue_limiter::{Grant, LeaseView, LogTime, Outcome, Phase, Reply};

fn grant_of(outcome: &mut Outcome) -> Option<&mut Grant> {
    let Ok(Reply::Acquired(view) | Reply::Extended(view) | Reply::Attended(view)) = outcome else {
        return None;
    };
    grant(view)
}

fn grant(view: &mut LeaseView) -> Option<&mut Grant> {
    match &mut view.phase {
        Phase::Held(grant) => Some(grant),
        Phase::Waiting(_) | Phase::Ended(_) => None,
    }
}

/// Ages a grant to `now`, on the leader.
pub(crate) fn show(outcome: &mut Outcome, now: LogTime) {
    if let Some(grant) = grant_of(outcome) {
        // Computed from when the view was made, so that the age keeps growing past the deadline.
        let shown_at_us = grant.deadline.0.saturating_sub(grant.expires_in_ms.saturating_mul(1000));
        grant.age_by(now.since_us(LogTime(shown_at_us)).div_ceil(1000));
    }
}

/// Ages a grant by the time that its result may have been in transit.
pub(crate) fn take_off(outcome: &mut Outcome, transit: Duration) {
    if let Some(grant) = grant_of(outcome) {
        age(grant, transit);
    }
}

/// As [`take_off`], for a lease that was read from the leader.
pub(crate) fn take_off_view(view: &mut LeaseView, transit: Duration) {
    if let Some(grant) = grant(view) {
        age(grant, transit);
    }
}

fn age(grant: &mut Grant, delay: Duration) {
    // Rounded up, so that the time left is never overstated.
    grant.age_by(u64::try_from(delay.as_micros().div_ceil(1000)).unwrap_or(u64::MAX));
}
