//! Verifies that a rejection by a budget or by `fail_fast` had a reason.

use std::collections::{HashMap, VecDeque};

use ratequeue_limiter::{
    Acquire, BudgetFault, Call, Command, EventKind, LaneName, LeaseId, LimitSpec, Load, LogTime,
    Outcome, Refusal, Rejection, ResourceName, ResourceSpec, SPEND, State, caps,
};
use ratequeue_raft::Replayed;

use super::balance::Balances;
use super::entry::Entry;
use super::request::{Request, counts, units};
use crate::verify_log::limit::Held;

/// Returns true for the rejection of an arrival by a budget, a limit or a pause.
pub fn is_judged(kind: &EventKind) -> bool {
    matches!(
        kind,
        EventKind::Refused { budget: Some(_), .. }
            | EventKind::Refused { rejection: Rejection::LimitExceeded | Rejection::Paused, .. }
    )
}

/// The acquires of those rejections, in order; none if retries make that ambiguous.
pub fn acquires(replayed: &Replayed, state: &State) -> VecDeque<Acquire> {
    let mut acquires = VecDeque::new();
    for (command, outcome) in replayed.commands.iter().zip(&replayed.applied.outcomes) {
        if let Command::Acquire(acquire) | Command::Call(Call { acquire, .. }) = command
            && let Err(Refusal::Budget(_) | Refusal::LimitExceeded(_) | Refusal::Paused { .. }) =
                outcome
            && !is_earmarked(outcome)
            && !state.has_lease_for(&acquire.request)
        {
            acquires.push_back(acquire.clone());
        }
    }
    let events = replayed.applied.events.iter().filter(|event| is_judged(&event.kind));
    if events.count() == acquires.len() { acquires } else { VecDeque::new() }
}

/// Returns true for a rejection by earmarks, which has no event.
fn is_earmarked(outcome: &Outcome) -> bool {
    matches!(outcome, Err(Refusal::Budget(it)) if matches!(it.fault, BudgetFault::Earmarked(_)))
}

/// Checks the rejection of a request by a budget.
pub fn by_budget(
    entry: Entry<'_>,
    balances: &mut Balances,
    request: Request<'_>,
    (budget, reason): (&str, Rejection),
) -> Option<String> {
    let entries = &request.spec.budgets;
    let is_unnamed = |entry| request.budget(entry).is_none();
    let is_justified = (reason == Rejection::BadRequest && entries.iter().any(is_unnamed))
        || ResourceName::new(budget).is_ok_and(|name| {
            request.names(entries, &name)
                && reasons(entry, balances, request, &name).is_none_or(|all| all.contains(&reason))
        });
    let load = request.load.total();
    (!is_justified).then(|| format!("the budget {budget} rejected a load of {load} without cause"))
}

/// The reasons for which a budget may reject a request now; `None` if they are unknown.
pub fn reasons(
    entry: Entry<'_>,
    balances: &mut Balances,
    request: Request<'_>,
    name: &ResourceName,
) -> Option<Vec<Rejection>> {
    let Some(budget) = entry.spec(name) else {
        return entry.is_stable(name).then(|| vec![Rejection::BudgetNotFound]);
    };
    let (balance, now) = (balances.get(entry, name)?, entry.state.now());
    let is_exhausted = balance.limits.values_mut().any(|limit| {
        let used = limit.count.used_at(now);
        request.cost(&limit.spec).is_some_and(|cost| !limit.fits(cost, used))
    });
    let is_too_large = |limit: &LimitSpec| request.cost(limit) > Some(limit.max_cost());
    let needs_map = |limit: &LimitSpec| {
        matches!(request.load, Load::Scalar(_))
            && units(&limit.cost, Some(request.load), Some(0)).is_none()
    };
    let reasons = [
        (Rejection::LimitExceeded, is_exhausted || balance.may_have_waiters),
        (Rejection::Paused, now < balance.paused_until),
        (Rejection::LoadExceedsCapacity, budget.limits.values().any(is_too_large)),
        (Rejection::DimensionNeeded, budget.limits.values().any(needs_map)),
        (Rejection::InvalidBudget, !request.is_eligible(name, &budget)),
        (Rejection::BadRequest, request.lacks_price() && counts(&budget, SPEND)),
        // There was no space for the instance.
        (Rejection::QueueFull, !entry.exists(name)),
    ];
    Some(reasons.into_iter().filter_map(|(reason, applies)| applies.then_some(reason)).collect())
}

/// The wait that a resource allows. Unless someone has set its maximum, that applies only to the
/// largest wait, which stands for no timeout.
fn longest_wait_ms(acquire: &Acquire, spec: &ResourceSpec) -> u64 {
    match acquire.wait_ms.get() {
        wait_ms @ ..caps::DURATION_MS_MAX if spec.uncapped_waits => wait_ms,
        wait_ms => wait_ms.min(spec.queue.max_wait_ms),
    }
}

/// Checks that an acquire that was rejected instead of queued could not have been granted in time,
/// even after a full refund of the `held` leases.
pub fn early(
    entry: Entry<'_>,
    balances: &mut Balances,
    (Request { resource, spec, load, lane, .. }, acquire): (Request<'_>, &Acquire),
    held: &HashMap<LeaseId, Held>,
) -> Option<String> {
    let mut wait_ms = longest_wait_ms(acquire, spec);
    if wait_ms == 0 {
        return None;
    }
    if !spec.fail_fast {
        return Some(format!("a wait of {wait_ms} ms was rejected without fail_fast"));
    }
    let members = acquire.alternatives.iter().chain([&acquire.resource]);
    for member in members.filter_map(|name| entry.spec(name)) {
        wait_ms = wait_ms.max(longest_wait_ms(acquire, &member));
    }

    let (balance, deadline) = (balances.get(entry, resource)?, entry.state.now().after_ms(wait_ms));
    if deadline < balance.paused_until && balance.paused_until != LogTime(u64::MAX) {
        return None;
    }
    let ceilings = &spec.lane(&lane.cloned().unwrap_or(LaneName::DEFAULT)).max;
    let could_fit = balance.limits.iter().all(|(name, limit)| {
        let cost = &limit.spec.cost;
        let Some(units) = units(cost, Some(load), Some(load.cost(cost))) else { return true };
        let reset = entry.period(&limit.spec).map(|period| period.ends_at);
        let refunds = held.values().map(|held| held.load.cost(cost)).fold(0, u64::saturating_add);
        let kept = limit.count.used_by(deadline).saturating_sub(refunds);
        // The log gives no upper bound on the usage of a ceiling.
        reset.is_some_and(|reset| reset <= deadline.after_ms(caps::PERIOD_END_ERROR_MS))
            || (limit.fits(units, kept) && !ceilings.contains_key(name))
    });
    could_fit.then(|| {
        format!("a load of {} was rejected early, but could fit in {wait_ms} ms", load.total())
    })
}
