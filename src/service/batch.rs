//! Acquires, or releases, that come in one call. Those that a group of this node decides go to it
//! together, which costs little more than one.
//!
//! What one of them has come to may be `None`: nothing that counts, and it has to be made by itself.

use std::time::Instant;

use ratequeue_limiter::{Acquire, Action, Command, Refusal, Release, Released, Reply};
use ratequeue_raft::{Applied, Group, SubmitError};

use super::acquire::{Acquired, PendingResponse, may_be_over, unless_ended};
use super::disconnect::DisconnectGuard;
use super::error::ServiceError;
use super::leases::check_known;
use super::router::{Attempt, here};
use super::{Incoming, Service};

impl Service {
    /// Acquires that are not held open, each with its call: as [`Service::acquire`], in fewer steps.
    pub async fn acquire_together(
        &self,
        calls: &[(Acquire, Incoming)],
    ) -> Vec<Option<Attempt<PendingResponse>>> {
        let mut answers: Vec<_> = calls.iter().map(|_| None).collect();
        let Ok(member) = self.node.joined_member() else { return answers };
        if self.node.is_stopping() {
            return answers;
        }

        let homes = calls.iter().map(|(acquire, _)| member.locate(&acquire.resource));
        let homes: Vec<_> = homes.map(|home| home.map(|home| home.placement)).collect();
        for group in member.groups() {
            let places = places_in(group, homes.iter().map(Option::as_deref));
            if places.is_empty() {
                continue;
            }
            let acquires = places.iter().filter_map(|place| {
                let (acquire, call) = calls.get(*place)?;
                Some((DisconnectGuard::new(group, call.can_return), acquire.clone()))
            });

            let decided = DisconnectGuard::acquire_all(group, acquires).await;
            for (place, (unanswered, decision)) in places.into_iter().zip(decided) {
                if let (Some(answer), Some(call)) = (answers.get_mut(place), calls.get(place)) {
                    *answer = self.acquired(group, call, unanswered, decision);
                }
            }
        }
        answers
    }

    fn acquired(
        &self,
        group: &Group,
        (acquire, call): &(Acquire, Incoming),
        unanswered: DisconnectGuard,
        decision: Result<Applied, SubmitError>,
    ) -> Option<Attempt<PendingResponse>> {
        let (reply, index) = match reply(decision)? {
            Ok(decided) => decided,
            Err(error) => return Some(here(group, Err(error.about(&acquire.resource)))),
        };
        let Reply::Acquired(view) = reply else {
            return Some(Err(ServiceError::contradiction()));
        };
        if may_be_over(&view, index) {
            unanswered.answered();
            return None;
        }

        let at = Instant::now();
        let acquired = unless_ended(view, index)
            .map(|(lease, index)| (Acquired { lease, at, limits: None }, index));
        Some(here(group, self.untold(unanswered, acquired, call)))
    }

    /// Releases of leases, each of a group that its id names, with its call: as
    /// [`Service::release`], in fewer steps.
    pub async fn release_together(
        &self,
        calls: &[(String, Release, Incoming)],
    ) -> Vec<Option<Attempt<Released>>> {
        let mut answers: Vec<_> = calls.iter().map(|_| None).collect();
        let Ok(member) = self.node.joined_member() else { return answers };

        for group in member.groups() {
            let may = |release: &Release, call: &Incoming| {
                let known = check_known(group, release.lease, &call.caller, Action::Resources);
                known.is_some_and(|known| known.is_ok())
            };
            let homes = calls.iter().map(|(home, release, call)| {
                (home == group.name() && may(release, call)).then_some(home.as_str())
            });
            let places = places_in(group, homes);
            let releases = places.iter().filter_map(|place| {
                let (_, release, _) = calls.get(*place)?;
                Some(Command::Release(release.clone()))
            });

            let decided = group.submit_all(releases.collect()).await;
            for (place, decision) in places.into_iter().zip(decided) {
                if let Some(answer) = answers.get_mut(place) {
                    *answer = released(group, decision);
                }
            }
        }
        answers
    }
}

/// Which of these homes are this group.
fn places_in<'a>(group: &Group, homes: impl Iterator<Item = Option<&'a str>>) -> Vec<usize> {
    let places = homes.enumerate().filter(|(_, home)| *home == Some(group.name()));
    places.map(|(place, _)| place).collect()
}

fn released(group: &Group, decision: Result<Applied, SubmitError>) -> Option<Attempt<Released>> {
    let handled = reply(decision)?.and_then(|(reply, index)| {
        let Reply::Released(released) = reply else { return Err(ServiceError::contradiction()) };
        Ok((released, Some(index)))
    });
    Some(here(group, handled))
}

/// The reply to a command, and the log entry that decided it; `None` when the one who knows more
/// has to be asked.
fn reply(decision: Result<Applied, SubmitError>) -> Option<Result<(Reply, u64), ServiceError>> {
    match decision {
        // It is elsewhere by now, or a restore is the reason; or the leader has not applied yet
        // what raises the level.
        Ok(Applied {
            outcome: Err(Refusal::ResourceNotFound | Refusal::LeaseNotFound), ..
        })
        | Err(SubmitError::FeatureNotEnabled { .. }) => None,
        Ok(Applied { outcome: Ok(reply), index }) => Some(Ok((reply, index))),
        Ok(Applied { outcome: Err(refusal), index }) => {
            Some(Err(ServiceError::from(refusal).at(index)))
        }
        Err(error) => Some(Err(error.into())),
    }
}
