//! This node's copy of a group's state, and the notifications for its changes.

pub mod clock;

pub(crate) mod attachments;
pub(crate) mod checkpoint_trigger;
pub(crate) mod due;
pub(crate) mod forwarders;
pub(crate) mod journal;
pub(crate) mod measures;
pub(crate) mod role;
pub(crate) mod snapshots_sent;
mod violations;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ratequeue_limiter::{LEVEL_FIRST, LeaseId, LogTime, Outcome, State};
use ratequeue_storage::LogId;

use crate::format::batch::EntryBatch;
use crate::format::types::StoredMembership;
use crate::node::NodeId;
use crate::replica::attachments::Attachments;
use crate::replica::checkpoint_trigger::CheckpointTrigger;
use crate::replica::clock::LogClock;
use crate::replica::due::Due;
use crate::replica::forwarders::Forwarders;
use crate::replica::journal::{Journal, JournalEntry};
use crate::replica::measures::Measures;
use crate::replica::role::{LeaderContact, Role, RoleWatch};
use crate::replica::snapshots_sent::SnapshotsSent;
use crate::replica::violations::ViolationLog;
use crate::sync::RwLock;

/// The state machine and its position in the log.
#[derive(Debug)]
pub(crate) struct Machine {
    pub state: State,
    /// The last entry that was applied.
    pub applied: Option<LogId>,
    /// The last membership that was applied.
    pub membership: StoredMembership,
}

impl Machine {
    /// Returns true if no command has been applied.
    fn is_new(&self) -> bool {
        self.state.feature_level() == LEVEL_FIRST && self.state.now() == LogTime::default()
    }

    /// Returns true if an entry comes after the last applied one.
    fn is_next(&self, id: LogId) -> bool {
        self.applied.is_none_or(|last| last.index < id.index && last.term <= id.term)
    }
}

impl Default for Machine {
    /// Returns the state before the first entry.
    fn default() -> Self {
        Self {
            state: State::seeded(rand::random()),
            applied: None,
            membership: StoredMembership::default(),
        }
    }
}

/// The state shared by a group's components on this node. Independent of openraft and storage.
pub(crate) struct Replica {
    pub group: String,
    pub node: NodeId,
    /// Locked for one entry, read or checkpoint step, and never across an await.
    pub machine: RwLock<Machine>,
    pub clock: Arc<LogClock>,
    pub roles: RoleWatch,
    pub leader_contact: Arc<LeaderContact>,
    pub forwarders: Arc<Forwarders>,
    pub snapshots_sent: Arc<SnapshotsSent>,
    pub due: Due,
    /// Notified when a calendar is added or reset.
    pub new_calendar: tokio::sync::Notify,
    /// Notified after every change of `machine.applied`.
    pub advanced: tokio::sync::Notify,
    /// The time of the last such change, apart from a snapshot.
    pub applied_at: parking_lot::Mutex<Option<Instant>>,
    pub attachments: Attachments,
    pub journal: Journal,
    pub checkpoints: CheckpointTrigger,
    pub measures: Arc<Measures>,
    /// The state's feature level, readable without the lock.
    level: AtomicU32,
    /// The highest feature level that this node supports.
    pub level_max: u32,
    /// True until the first command is applied.
    is_new: AtomicBool,
    /// Term of the last applied entry whose timestamp came from this node.
    stamped_term: AtomicU64,
    violations: ViolationLog,
}

impl Replica {
    /// Creates a replica. `replayed_to` is the last index in the log at startup.
    pub fn new(
        group: String,
        node: NodeId,
        machine: Machine,
        clock: Arc<LogClock>,
        checkpoints: CheckpointTrigger,
        replayed_to: u64,
        level_max: u32,
    ) -> Self {
        let due = Due::default();
        due.set(machine.state.next_tick());
        let level = AtomicU32::new(machine.state.feature_level());
        let journal = Journal::new(machine.applied.map_or(0, |id| id.index), replayed_to);

        Self {
            level,
            level_max,
            is_new: AtomicBool::new(machine.is_new()),
            stamped_term: AtomicU64::new(0),
            group,
            node,
            machine: RwLock::new(machine),
            clock,
            roles: RoleWatch::default(),
            leader_contact: Arc::default(),
            forwarders: Arc::default(),
            snapshots_sent: Arc::default(),
            due,
            new_calendar: tokio::sync::Notify::new(),
            advanced: tokio::sync::Notify::new(),
            applied_at: parking_lot::Mutex::default(),
            attachments: Attachments::default(),
            journal,
            checkpoints,
            measures: Arc::default(),
            violations: ViolationLog::default(),
        }
    }

    /// Publishes this node's role, and logs a change of leader.
    pub fn set_role(&self, role: Role) {
        let before = self.roles.set(role);
        if before.leader != role.leader {
            // The previous leader's loss of quorum does not apply to the new one.
            self.leader_contact.record_quorum(true);
            let leading = role.leading.is_some();
            tracing::info!(group = self.group, leader = role.leader, leading, "leader");
        }
    }

    /// Applies a command entry.
    pub fn apply(&self, id: LogId, batch: EntryBatch) -> Vec<Outcome> {
        let (applied, due) = {
            let mut machine = self.machine.write();
            debug_assert!(machine.is_next(id), "entry {id} is applied out of order");
            machine.applied = Some(id);
            let generation = machine.state.last_generation();
            let applied = machine.state.apply(id.index, batch.stamp, batch.commands);
            if machine.state.last_generation() != generation {
                self.new_calendar.notify_one();
            }
            self.level.store(machine.state.feature_level(), Ordering::Relaxed);
            self.is_new.store(false, Ordering::Release);
            if id.node == self.node {
                self.stamped_term.store(id.term, Ordering::Relaxed);
            }
            (applied, machine.state.next_tick())
        };

        self.violations.log(&self.group, id.index, &applied.violations);
        self.due.set(due);
        self.attachments.wake(&applied.events);
        if !applied.events.is_empty() {
            let made = self.made_at(batch.stamp);
            let what = JournalEntry::Events(applied.events);
            self.journal.record(id.index, made, Some(batch.stamp), id.node == self.node, what);
        }
        self.note_applied();

        applied.outcomes
    }

    fn note_applied(&self) {
        *self.applied_at.lock() = Some(Instant::now());
        self.advanced.notify_waiters();
    }

    /// Estimates the instant of a log timestamp.
    fn made_at(&self, stamp: LogTime) -> Instant {
        let (now, age) = (Instant::now(), self.clock.now().since_us(stamp));
        now.checked_sub(Duration::from_micros(age)).unwrap_or(now)
    }

    /// Applies a blank or membership entry. Every term starts with one.
    pub fn apply_other(&self, id: LogId, membership: Option<StoredMembership>) {
        let before = {
            let mut machine = self.machine.write();
            debug_assert!(machine.is_next(id), "entry {id} is applied out of order");
            if let Some(membership) = membership {
                machine.membership = membership;
            }
            machine.applied.replace(id)
        };

        if before.is_none_or(|before| (before.term, before.node) != (id.term, id.node)) {
            let what = JournalEntry::NewLeader { leader: id.node, term: id.term };
            self.journal.record(id.index, Instant::now(), None, id.node == self.node, what);
        }
        self.note_applied();
    }

    /// Replaces the state with a snapshot's, and returns the old state.
    pub fn replace(&self, machine: Machine) -> Machine {
        self.clock.restart(machine.state.now());
        let due = machine.state.next_tick();
        self.level.store(machine.state.feature_level(), Ordering::Relaxed);
        self.is_new.store(machine.is_new(), Ordering::Release);
        let applied = machine.applied.map_or(0, |id| id.index);
        let before = std::mem::replace(&mut *self.machine.write(), machine);
        self.journal.restart(applied);
        self.due.set(due);
        self.attachments.wake_all();
        self.advanced.notify_waiters();
        before
    }

    pub fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        read(&self.machine.read().state)
    }

    pub fn read_now<R>(&self, read: impl FnOnce(&State, LogTime) -> R) -> R {
        self.read_applied(|state, now, _| read(state, now))
    }

    pub fn read_applied<R>(&self, read: impl FnOnce(&State, LogTime, u64) -> R) -> R {
        let now = self.clock.now();
        let machine = self.machine.read();
        let index = machine.applied.map_or(0, |id| id.index);
        read(&machine.state, now.max(machine.state.now()), index)
    }

    /// Returns the feature level that this node has applied.
    pub fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    /// Returns true if the group has not applied any command on this node.
    pub fn is_new(&self) -> bool {
        self.is_new.load(Ordering::Acquire)
    }

    /// Returns true if leases are live and this leader has not committed a timestamp in its term.
    /// A successor's clock may then be ahead of this node's.
    pub fn has_unshared_clock(&self) -> bool {
        let machine = self.machine.read();
        let stamped = (self.stamped_term.load(Ordering::Relaxed), self.node);
        machine.state.leases_live() > 0
            && machine.applied.is_none_or(|id| (id.term, id.node) != stamped)
    }

    pub fn is_waiting(&self, lease: LeaseId) -> bool {
        self.read(|state| state.is_waiting(lease))
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("group", &self.group)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod races;

#[cfg(test)]
mod tests {
    use super::checkpoint_trigger::CheckpointPolicy;
    use super::clock::SystemClock;
    use super::journal::EntrySource;
    use super::role::Role;
    use super::*;
    use crate::format::types::LeaderId;

    #[test]
    fn a_new_leader_records_its_predecessors_entry_as_a_follower() {
        let (checkpoints, _requests) = CheckpointTrigger::new(CheckpointPolicy::default());
        let clock = Arc::new(LogClock::new(Arc::new(SystemClock::default()), LogTime(0)));
        let replica = Replica::new("g".to_owned(), 2, Machine::default(), clock, checkpoints, 0, 1);
        // The node already leads when it applies its predecessor's last entry.
        let leading = Some(LeaderId { term: 2, node_id: 2 });
        replica.roles.set(Role { leading, leader: Some(2) });
        replica.apply_other(LogId { term: 1, node: 1, index: 1 }, None);
        replica.apply_other(LogId { term: 2, node: 2, index: 2 }, None);

        let batches = replica.journal.after(0, 2).unwrap();
        let witnesses: Vec<_> = batches.iter().map(|batch| batch.entry_source).collect();
        assert_eq!(witnesses, [EntrySource::Follower, EntrySource::Leader]);
    }
}
