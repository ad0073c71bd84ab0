//! Compares the core's outcomes and events with the model's.

use ratequeue_limiter::{
    Applied, Blocked, EventKind, LeaseId, LeaseState, Outcome, Refusal, Reply,
};

use crate::billing::check_released;
use crate::naive::{Answer, Happens, LeaseStage};
use crate::run::{Run, ensure};
use crate::steps::ALL_NAMES;
use crate::steps::translate::permit_id;

impl Run {
    /// Checks that a lease of the model and an id of the core correspond. Records the id of a new
    /// lease.
    fn same_lease(&mut self, lease: usize, id: LeaseId) -> Result<(), String> {
        if lease == self.ids.len() {
            ensure(!self.ids.contains(&id), || format!("{id} was issued twice"))?;
            self.ids.push(id);
        }
        let is_numbered = self.model.leases[lease].number == id.seq;
        ensure(self.ids.get(lease) == Some(&id) && is_numbered, || {
            format!("lease {lease} is {:?}, not {id}", self.ids.get(lease))
        })
    }

    pub fn compare(&mut self, answer: &Answer, outcome: &Outcome) -> Result<(), String> {
        let fits = match (answer, outcome) {
            (Answer::Waiting(lease), Ok(Reply::Acquired(view))) => {
                self.same_lease(*lease, view.id)?;
                view.state() == LeaseState::Waiting
            }
            (Answer::Held(lease), Ok(Reply::Acquired(view))) => {
                self.same_lease(*lease, view.id)?;
                view.state() == LeaseState::Held
            }
            (Answer::Attended(lease, is), Ok(Reply::Attended(view))) => {
                self.same_lease(*lease, view.id)?;
                life(view.state()) == *is
            }
            (Answer::Extended(lease), Ok(Reply::Extended(view))) => {
                self.same_lease(*lease, view.id)?;
                view.state() == LeaseState::Held
            }
            (Answer::Released { life: end, refunded, debited }, Ok(Reply::Released(released))) => {
                let lease = self.ids.iter().position(|id| *id == released.id).unwrap();
                check_released(&self.model, lease, released)?;
                let named =
                    |amounts: &[(ratequeue_limiter::LimitName, u64)]| -> Vec<(String, u64)> {
                        amounts.iter().map(|(name, n)| (name.to_string(), *n)).collect()
                    };
                life(released.state) == *end
                    && named(&released.refunded) == *refunded
                    && named(&released.debited) == *debited
            }
            (Answer::Put { created, version }, Ok(Reply::Put { created: c, resource })) => {
                (created, *version) == (c, resource.version)
            }
            (Answer::Patched { version }, Ok(Reply::Patched(resource))) => {
                *version == resource.version
            }
            (Answer::Deleted, Ok(Reply::Deleted)) | (Answer::Noted, Ok(Reply::Noted)) => true,
            (Answer::Permits(leases), Ok(Reply::Noted)) => {
                for lease in leases {
                    let permit = &self.model.leases[*lease];
                    self.same_lease(*lease, permit_id(permit.salt, permit.number))?;
                }
                true
            }
            (Answer::OneOf(answers), Err(refusal)) => answers.contains(&refused(refusal)?),
            (answer, Err(refusal)) => *answer == refused(refusal)?,
            _ => false,
        };

        ensure(fits, || format!("expected {answer:?}, got {outcome:?}"))
    }

    /// Compares the lease events of each resource, in order.
    pub fn compare_events(&self, applied: &Applied) -> Result<(), String> {
        for name in ALL_NAMES {
            let mine = self
                .model
                .events
                .iter()
                .filter(|(id, _, _)| self.model.resources[*id].name == name);
            let mine: Vec<_> = mine.map(|(_, lease, what)| (self.ids[*lease], *what)).collect();
            let events = applied.events.iter().filter(|event| event.resource.as_str() == name);
            let theirs: Vec<_> = events
                .filter_map(|event| match event.kind {
                    EventKind::Queued { lease, .. } => Some((lease, Happens::Queued)),
                    EventKind::Granted { lease, .. } => Some((lease, Happens::Granted)),
                    EventKind::Ended { lease, state, .. } => {
                        Some((lease, Happens::Ends(life(state))))
                    }
                    EventKind::Deferred { lease, .. } => Some((lease, Happens::Deferred)),
                    EventKind::Recharged { lease } => Some((lease, Happens::Recharged)),
                    EventKind::Withdrawn { lease } => Some((lease, Happens::Withdrawn)),
                    _ => None,
                })
                .collect();
            ensure(mine == theirs, || {
                format!("events of {name}: expected {mine:?}, got {theirs:?}")
            })?;
        }

        Ok(())
    }
}

pub fn life(state: LeaseState) -> LeaseStage {
    match state {
        LeaseState::Waiting => LeaseStage::Waiting,
        LeaseState::Held => LeaseStage::Held,
        LeaseState::Released => LeaseStage::Released,
        LeaseState::Expired => LeaseStage::Expired,
        LeaseState::Cancelled => LeaseStage::Cancelled,
        LeaseState::TimedOut => LeaseStage::TimedOut,
        LeaseState::Rejected => LeaseStage::Rejected,
        LeaseState::Lapsed => LeaseStage::Lapsed,
    }
}

fn violated(blocked: &Blocked) -> Result<Vec<String>, String> {
    ensure(blocked.retry_after_ms >= 1, || "retry_after_ms must be at least 1".to_owned())?;
    Ok(blocked
        .violated
        .iter()
        .map(|name| name.as_ref().map_or("queue".to_owned(), ToString::to_string))
        .chain(blocked.ceilings.iter().map(|name| format!("lane:{name}")))
        .collect())
}

pub fn refused(refusal: &Refusal) -> Result<Answer, String> {
    Ok(match refusal {
        Refusal::LimitExceeded(blocked) => Answer::LimitExceeded(violated(blocked)?),
        Refusal::QueueFull(blocked) => Answer::QueueFull(violated(blocked)?),
        Refusal::WaitTimeout(blocked) => violated(blocked).map(|_| Answer::WaitTimeout)?,
        Refusal::LoadExceedsCapacity { limit, .. } => Answer::LoadExceeds(limit.to_string()),
        Refusal::DimensionNeeded { limit, .. } => Answer::DimensionNeeded(limit.to_string()),
        Refusal::IdempotencyConflict => Answer::Conflict,
        Refusal::ResourceNotFound => Answer::NoResource,
        Refusal::LeaseNotFound => Answer::NoLease,
        Refusal::LeaseExpired => Answer::Expired,
        Refusal::LeaseNotHeld(state) => Answer::NotHeld(life(*state)),
        Refusal::LeaseEnded(state) => Answer::Ended(life(*state)),
        Refusal::ResourceDeleted => Answer::ResourceDeleted,
        Refusal::VersionConflict { version } => Answer::WrongVersion(*version),
        Refusal::InvalidResource(_) => Answer::Invalid,
        Refusal::Paused { .. } => Answer::Paused,
        Refusal::Malformed(_) => Answer::Malformed,
        Refusal::LaneQueueFull { blocked, .. } => Answer::LaneFull(violated(blocked)?),
        Refusal::IsInstance { .. } => Answer::IsInstance,
        Refusal::TemplateInUse => Answer::TemplateInUse,
        Refusal::MemberNotFound(name) => Answer::NoMember(name.to_string()),
        Refusal::Budget(refusal) => {
            Answer::Budget(refusal.budget.clone(), Box::new(refused(&refusal.fault.refusal())?))
        }
        Refusal::Unpriced(_) => Answer::Unpriced,
        // The model has no name claims. `catalog.rs` tests them.
        Refusal::TooManyResources
        | Refusal::TooManyLeases
        | Refusal::KeyNotFound
        | Refusal::KeysExist
        | Refusal::TooManyKeys
        | Refusal::TooManySecrets
        | Refusal::LastAdministrator
        | Refusal::Internal(_)
        | Refusal::ResourceExists
        | Refusal::ClaimOutdated { .. }
        | Refusal::TooManyLanes
        | Refusal::NoLaneSpace { .. }
        | Refusal::ClaimConflict(_)
        | Refusal::TemplateConflict(_)
        | Refusal::TooManyTemplates
        | Refusal::TooManyInstances
        | Refusal::TemplatesBusy
        | Refusal::BudgetForbidden(_)
        | Refusal::NamePast(_) => {
            return Err(format!("unexpected: {refusal}"));
        }
    })
}
