//! Changes to the resource. A change must be in force from the time of its response, so the leader
//! holds that response back until no holder can grant under the old settings.

use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use ratequeue_limiter::{
    Command, DeleteResource, Grants, NamePattern, Pause, PutResource, Reply, ResourceName, Resume,
};

use super::setup::{MS, SECOND, pick};
use super::world::{Action, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Creates the resource or changes its quotas.
    Put,
    /// Turns fast grants off until the next put.
    DisableFastGrants,
    Pause,
    Resume,
    Delete,
}

impl Change {
    pub fn random(rng: &mut StdRng) -> Self {
        pick(
            rng,
            &[Self::Put, Self::Put, Self::Put, Self::DisableFastGrants, Self::Pause, Self::Delete],
        )
    }
}

/// One version of the resource.
#[derive(Debug, Clone, Copy)]
pub struct Version {
    /// The index of the log entry that created it.
    index: u64,
    /// The true time of its commit.
    pub at: u64,
    /// The scale of its quotas, in percent. It is 0 after a delete.
    pub percent: u64,
    /// The number of deletes up to this version. A delete resets the usage.
    pub deletes: usize,
}

/// The response to a change, which the leader is holding back.
#[derive(Debug)]
struct HeldResponse {
    name: ResourceName,
    index: u64,
    /// The newest version after the entry `index`.
    version: usize,
    is_pause: bool,
}

#[derive(Debug, Default)]
pub struct Changes {
    pub versions: Vec<Version>,
    held: Vec<HeldResponse>,
    /// The newest version that a response has confirmed.
    confirmed: usize,
    /// True from the response to a pause until the resume.
    pub is_paused: bool,
}

impl Changes {
    /// The versions that may be in effect: from the last confirmed one to the newest.
    pub fn in_effect(&self) -> RangeInclusive<usize> {
        self.confirmed..=self.versions.len() - 1
    }

    /// The version that applied to a grant or a block in the log entry `index`.
    pub fn version_at(&self, index: u64) -> usize {
        self.versions.iter().rposition(|version| version.index < index).unwrap()
    }

    pub fn is_deleted_since(&self, version: usize) -> bool {
        self.versions[version].deletes < self.versions.last().unwrap().deletes
    }
}

impl World {
    /// Commits `commands` and then a change, in one entry.
    pub fn change(&mut self, change: Change, mut commands: Vec<Command>) {
        let (request, Version { percent: old_percent, mut deletes, .. }) =
            (self.next_request_id(), self.newest());
        let is_pausing = matches!(change, Change::Pause | Change::Resume);
        let resource =
            if is_pausing { &self.setup.resource } else { &self.setup.change_target }.clone();
        let name = resource.clone();
        let mut percent = pick(&mut self.rng, &[50, 50, 100, 100, 150]);
        commands.push(match change {
            Change::Put | Change::DisableFastGrants => {
                let grants = if change == Change::Put { Grants::Fast } else { Grants::Committed };
                let pattern = resource.is_template().then(|| NamePattern::new("a*").unwrap());
                let spec = self.setup.spec(percent, grants);
                Command::PutResource(PutResource {
                    pattern,
                    ..PutResource::new(request, resource, spec)
                })
            }
            Change::Pause => Command::Pause(Pause::new(request, resource)),
            Change::Resume => Command::Resume(Resume { request, resource }),
            Change::Delete => {
                (percent, deletes) = (0, deletes + 1);
                Command::DeleteResource(DeleteResource {
                    force: true,
                    ..DeleteResource::new(request, resource)
                })
            }
        });
        if matches!(change, Change::Resume | Change::Delete) {
            self.changes.is_paused = false;
            self.changes.held.retain(|held| !held.is_pause);
        }

        let (index, grants_before) = (self.log.len() as u64 + 1, self.grants.len());
        // Only a delete, or a put that alters the definition, creates a version. A change may
        // be rejected only while the resource does not exist.
        let is_new = match self.commit(commands).pop().unwrap() {
            Ok(Reply::Put { resource, .. }) => resource.effective_index == index,
            Ok(reply) => reply == Reply::Deleted,
            Err(rejection) => return assert_eq!(old_percent, 0, "{rejection:?}"),
        };
        if is_new {
            self.changes.versions.push(Version { index, at: self.now, percent, deletes });
        }
        // Waiters that this entry granted may have been granted before or after the change.
        let version = self.changes.versions.len() - 1;
        for grant in &mut self.grants[grants_before..] {
            grant.versions = *grant.versions.start()..=version;
        }
        if self.leader.awaits_holders(&name, index, self.log_time()) {
            self.count_situation("held response");
        }
        self.changes.held.push(HeldResponse {
            name,
            index,
            version,
            is_pause: change == Change::Pause,
        });
        self.undo_later(change);
    }

    /// The latest version, or a placeholder with a `percent` of 0 before the first put.
    fn newest(&self) -> Version {
        let none = Version { index: 0, at: 0, percent: 0, deletes: 0 };
        self.changes.versions.last().copied().unwrap_or(none)
    }

    /// Schedules the change that makes the resource usable again. A put needs no undoing, but may
    /// have created a calendar limit, so the current period is announced again.
    fn undo_later(&mut self, change: Change) {
        let later = self.now + pick(&mut self.rng, &[100 * MS, 2_500 * MS, 3 * SECOND]);
        match change {
            Change::Put => self.begin_period(),
            Change::Resume => {}
            Change::Pause => self.schedule_at(later, Action::Change(Change::Resume)),
            Change::DisableFastGrants => self.schedule_at(later, Action::Change(Change::Put)),
            Change::Delete => {
                self.count_situation("delete");
                self.schedule_at(later, Action::Change(Change::Put));
            }
        }
    }

    /// Sends the responses that no longer have to wait for a holder.
    pub fn send_ready_responses(&mut self) {
        let (now, Changes { held, confirmed, is_paused, .. }) =
            (self.log_time(), &mut self.changes);
        held.retain(|held| {
            let is_held = self.leader.awaits_holders(&held.name, held.index, now);
            if !is_held {
                (*confirmed, *is_paused) =
                    (held.version.max(*confirmed), *is_paused || held.is_pause);
            }
            is_held
        });
    }
}
