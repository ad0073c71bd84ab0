//! This node's view of the leader.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::format::types::LeaderId;
use crate::node::NodeId;

/// This node's role and the known leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Role {
    /// This node's leader id while it leads.
    pub leading: Option<LeaderId>,
    /// The leader, this node or another.
    pub leader: Option<NodeId>,
}

/// Broadcasts changes of this node's role.
#[derive(Debug)]
pub(crate) struct RoleWatch {
    role: watch::Sender<Role>,
    set_at: Mutex<Instant>,
}

impl Default for RoleWatch {
    fn default() -> Self {
        Self { role: watch::Sender::new(Role::default()), set_at: Mutex::new(Instant::now()) }
    }
}

impl RoleWatch {
    pub fn get(&self) -> Role {
        *self.role.borrow()
    }

    pub fn leading(&self) -> bool {
        self.role.borrow().leading.is_some()
    }

    pub fn subscribe(&self) -> watch::Receiver<Role> {
        self.role.subscribe()
    }

    /// Returns the time since the role was set, which follows every election and membership change.
    pub fn age(&self) -> Duration {
        self.set_at.lock().elapsed()
    }

    /// Sets the role and returns the previous one.
    pub fn set(&self, role: Role) -> Role {
        // This comes first, so that no reader sees the new role with the previous role's age.
        *self.set_at.lock() = Instant::now();
        let mut before = role;
        self.role.send_if_modified(|current| {
            before = std::mem::replace(current, role);
            before != role
        });
        before
    }
}

/// Tracks contact with a remote leader. openraft keeps reporting an unreachable leader until
/// another is elected.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    since: Instant,
    /// The last contact in microseconds after `since`, or 0 before the first.
    at_us: AtomicU64,
    /// When a leader first reported a lost quorum, or 0 if the last response showed a quorum.
    lost_us: AtomicU64,
}

impl Default for LeaderContact {
    fn default() -> Self {
        Self { since: Instant::now(), at_us: AtomicU64::new(0), lost_us: AtomicU64::new(0) }
    }
}

impl LeaderContact {
    /// Records contact with the leader.
    pub fn record_contact(&self) {
        self.at_us.store(self.now_us(), Ordering::Relaxed);
    }

    /// Records whether a leader's response showed that it has a quorum.
    pub fn record_quorum(&self, has_one: bool) {
        let (old, new) =
            if has_one { (self.lost_us.load(Ordering::Relaxed), 0) } else { (0, self.now_us()) };
        // A failure means that another thread has just recorded a response.
        let _ = self.lost_us.compare_exchange(old, new, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX).max(1)
    }

    /// Returns true if the last contact was within `age`.
    pub fn within(&self, age: Duration) -> bool {
        self.at_us.load(Ordering::Relaxed) > 0 && self.silence() <= age
    }

    /// Returns the time since the last contact, or since startup if there was none.
    pub fn silence(&self) -> Duration {
        self.ago(self.at_us.load(Ordering::Relaxed))
    }

    /// Returns how long leaders have been reporting a lost quorum.
    pub fn without_quorum(&self) -> Duration {
        let lost_us = self.lost_us.load(Ordering::Relaxed);
        if lost_us == 0 { Duration::ZERO } else { self.ago(lost_us) }
    }

    fn ago(&self, us: u64) -> Duration {
        self.since.elapsed().saturating_sub(Duration::from_micros(us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_the_last_leader_contact_and_the_time_without_a_quorum() {
        let contact = LeaderContact::default();
        assert!(!contact.within(Duration::MAX));
        contact.record_contact();
        assert!(contact.within(Duration::from_secs(60)));
        std::thread::sleep(Duration::from_millis(2));
        assert!(!contact.within(Duration::from_millis(1)));

        assert_eq!(contact.without_quorum(), Duration::ZERO);
        contact.record_quorum(false);
        std::thread::sleep(Duration::from_millis(2));
        contact.record_quorum(false);
        assert!(contact.without_quorum() >= Duration::from_millis(2), "since it was first said");
        contact.record_quorum(true);
        assert_eq!(contact.without_quorum(), Duration::ZERO);
    }
}
