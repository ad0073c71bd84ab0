//! Compares the core's outcomes and events with the model's.

use std::collections::BTreeSet;

use ratequeue_limiter::{
    Applied, Blocked, BudgetFault, EventKind, LeaseId, LeaseState, Outcome, Refusal, Reply,
};

use crate::billing::check_released;
use crate::naive::{LeaseEvent, LeaseStage, Response};
use crate::run::{Run, ensure};
use crate::steps::translate::permit_id;

impl Run {
    /// Checks that a lease of the model and an id of the core correspond. Records the id of a new
    /// lease.
    fn check_same_lease(&mut self, lease: usize, id: LeaseId) -> Result<(), String> {
        if lease == self.ids.len() {
            ensure(!self.ids.contains(&id), || format!("{id} was issued twice"))?;
            self.ids.push(id);
        }
        let is_same_number = self.model.leases[lease].number == id.seq;
        ensure(self.ids.get(lease) == Some(&id) && is_same_number, || {
            format!("lease {lease} is {:?}, not {id}", self.ids.get(lease))
        })
    }

    /// Checks that the core's outcome of a command matches the model's response.
    pub fn compare(&mut self, response: &Response, outcome: &Outcome) -> Result<(), String> {
        let is_match = match (response, outcome) {
            (Response::Waiting(lease), Ok(Reply::Acquired(view))) => {
                self.check_same_lease(*lease, view.id)?;
                view.state() == LeaseState::Waiting
            }
            (Response::Held(lease), Ok(Reply::Acquired(view))) => {
                self.check_same_lease(*lease, view.id)?;
                view.state() == LeaseState::Held
            }
            (Response::Attended(lease, expected_stage), Ok(Reply::Attended(view))) => {
                self.check_same_lease(*lease, view.id)?;
                to_stage(view.state()) == *expected_stage
            }
            (Response::Extended(lease), Ok(Reply::Extended(view))) => {
                self.check_same_lease(*lease, view.id)?;
                view.state() == LeaseState::Held
            }
            (
                Response::Released { stage: end, refunded, debited },
                Ok(Reply::Released(released)),
            ) => {
                let lease = self.ids.iter().position(|id| *id == released.id).unwrap();
                check_released(&self.model, lease, released)?;
                let named =
                    |amounts: &[(ratequeue_limiter::LimitName, u64)]| -> Vec<(String, u64)> {
                        amounts.iter().map(|(name, n)| (name.to_string(), *n)).collect()
                    };
                to_stage(released.state) == *end
                    && named(&released.refunded) == *refunded
                    && named(&released.debited) == *debited
            }
            (
                Response::Put { created, version },
                Ok(Reply::Put { created: actual_created, resource }),
            ) => (created, *version) == (actual_created, resource.version),
            (Response::Patched { version }, Ok(Reply::Patched(resource))) => {
                *version == resource.version
            }
            (Response::Deleted, Ok(Reply::Deleted)) | (Response::Noted, Ok(Reply::Noted)) => true,
            (Response::Permits(leases), Ok(Reply::Noted)) => {
                for lease in leases {
                    let permit = &self.model.leases[*lease];
                    self.check_same_lease(*lease, permit_id(permit.salt, permit.number))?;
                }
                true
            }
            (Response::OneOf(responses), Err(refusal)) => {
                responses.contains(&rejection_response(refusal)?)
            }
            (response, Err(refusal)) => *response == rejection_response(refusal)?,
            _ => false,
        };

        ensure(is_match, || format!("expected {response:?}, got {outcome:?}"))
    }

    /// Compares the lease events of each resource, in order.
    pub fn compare_events(&self, applied: &Applied) -> Result<(), String> {
        let actual_names = applied.events.iter().map(|event| event.resource.as_str());
        for name in actual_names.chain(self.model.names()).collect::<BTreeSet<_>>() {
            let expected = self
                .model
                .events
                .iter()
                .filter(|(id, _, _)| self.model.resources[*id].name == name);
            let expected: Vec<_> =
                expected.map(|(_, lease, lease_event)| (self.ids[*lease], *lease_event)).collect();
            let events = applied.events.iter().filter(|event| event.resource.as_str() == name);
            let actual: Vec<_> = events
                .filter_map(|event| match event.kind {
                    EventKind::Queued { lease, .. } => Some((lease, LeaseEvent::Queued)),
                    EventKind::Granted { lease, .. } => Some((lease, LeaseEvent::Granted)),
                    EventKind::Ended { lease, state, .. } => {
                        Some((lease, LeaseEvent::Ended(to_stage(state))))
                    }
                    EventKind::Deferred { lease, .. } => Some((lease, LeaseEvent::Deferred)),
                    EventKind::Recharged { lease } => Some((lease, LeaseEvent::Recharged)),
                    EventKind::Withdrawn { lease } => Some((lease, LeaseEvent::Withdrawn)),
                    _ => None,
                })
                .collect();
            ensure(expected == actual, || {
                format!("events of {name}: expected {expected:?}, got {actual:?}")
            })?;
        }

        Ok(())
    }
}

pub fn to_stage(state: LeaseState) -> LeaseStage {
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

/// Lists the causes of a rejection in the model's notation: the name of each exhausted limit, or
/// `queue` if only the queue or a pause blocks, followed by `lane:<limit>` for each ceiling.
fn violated(blocked: &Blocked) -> Result<Vec<String>, String> {
    ensure(blocked.retry_after_ms >= 1, || "retry_after_ms must be at least 1".to_owned())?;
    Ok(blocked
        .violated
        .iter()
        .map(|name| name.as_ref().map_or("queue".to_owned(), ToString::to_string))
        .chain(blocked.ceilings.iter().map(|name| format!("lane:{name}")))
        .collect())
}

fn fault_response(fault: &BudgetFault) -> Result<Response, String> {
    Ok(match fault {
        BudgetFault::Missing { field } => Response::Missing(field.clone()),
        BudgetFault::NoPrice(price) => {
            Response::NeedsPrice(price.as_ref().map(ToString::to_string))
        }
        BudgetFault::Earmarked(limits) => {
            Response::LimitExceeded(limits.iter().map(|name| format!("earmark:{name}")).collect())
        }
        _ => rejection_response(&fault.refusal())?,
    })
}

/// Converts the core's rejection to the model's response. Fails if the model has no equivalent.
pub fn rejection_response(refusal: &Refusal) -> Result<Response, String> {
    Ok(match refusal {
        Refusal::LimitExceeded(blocked) => Response::LimitExceeded(violated(blocked)?),
        Refusal::QueueFull(blocked) => Response::QueueFull(violated(blocked)?),
        Refusal::WaitTimeout(blocked) => violated(blocked).map(|_| Response::WaitTimeout)?,
        Refusal::LoadExceedsCapacity { limit, .. } => Response::LoadExceeds(limit.to_string()),
        Refusal::DimensionNeeded { limit, .. } => Response::DimensionNeeded(limit.to_string()),
        Refusal::IdempotencyConflict => Response::Conflict,
        Refusal::ResourceNotFound => Response::NoResource,
        Refusal::LeaseNotFound => Response::NoLease,
        Refusal::LeaseExpired => Response::Expired,
        Refusal::LeaseNotHeld(state) => Response::NotHeld(to_stage(*state)),
        Refusal::LeaseEnded(state) => Response::Ended(to_stage(*state)),
        Refusal::ResourceDeleted => Response::ResourceDeleted,
        Refusal::VersionConflict { version } => Response::WrongVersion(*version),
        Refusal::InvalidResource(_) => Response::Invalid,
        Refusal::Paused { .. } => Response::Paused,
        Refusal::Malformed(_) => Response::Malformed,
        Refusal::LaneQueueFull { blocked, .. } => Response::LaneFull(violated(blocked)?),
        Refusal::IsInstance { .. } => Response::IsInstance,
        Refusal::TemplateInUse => Response::TemplateInUse,
        Refusal::MemberNotFound(name) => Response::NoMember(name.to_string()),
        Refusal::Budget(refusal) => {
            Response::Budget(refusal.budget.clone(), Box::new(fault_response(&refusal.fault)?))
        }
        Refusal::Unpriced(_) => Response::Unpriced,
        Refusal::Uncounted(_) => Response::Uncounted,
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
        | Refusal::FollowerConflict { .. }
        | Refusal::TooManyTemplates
        | Refusal::TooManyInstances
        | Refusal::TemplatesBusy
        | Refusal::BudgetForbidden(_)
        | Refusal::UsageLoss(_)
        | Refusal::Unreviewed
        | Refusal::LeaseNotWaiting(_)
        | Refusal::PauseConflict
        | Refusal::NamePast(_) => {
            return Err(format!("unexpected: {refusal}"));
        }
    })
}
