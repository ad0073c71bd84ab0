//! Lets the commit index ride on the next append.
//!
//! openraft sends each new commit index in an append without entries, which doubles the messages of
//! a write. Under steady writes such a notice is held back briefly, and the next append replaces
//! it. To Raft that is a delayed or lost message. Notices go out at once after isolated writes, and
//! to a follower whose own clients may be waiting for it to apply the entry.

use tokio::time::Instant;

use crate::caps;

/// The held notice of one append stream.
pub(super) struct HeldNotice<T> {
    notice: Option<T>,
    /// Later notices keep this deadline until it has passed, so that a busy stream rarely sets a
    /// timer.
    deadline: Instant,
    last_entries: Instant,
    /// Consecutive appends with entries that came within [`caps::COMMIT_NOTICE_DELAY`].
    streak: u32,
}

impl<T> HeldNotice<T> {
    pub fn new(now: Instant) -> Self {
        Self { notice: None, deadline: now, last_entries: now, streak: 0 }
    }

    /// Records an append with entries, which replaces the held notice.
    pub fn record_entries(&mut self, now: Instant) {
        let is_close = now <= self.last_entries + caps::COMMIT_NOTICE_DELAY;
        self.streak = if is_close { self.streak.saturating_add(1) } else { 0 };
        (self.notice, self.last_entries) = (None, now);
    }

    /// Replaces the held notice, or returns the new one if it must be sent now.
    pub fn hold(&mut self, notice: T, is_awaited: bool, now: Instant) -> Option<T> {
        let is_overdue = self.notice.take().is_some() && self.deadline <= now;
        if is_awaited || is_overdue || self.streak < caps::STEADY_APPENDS {
            return Some(notice);
        }
        if self.deadline <= now {
            self.deadline = now + caps::COMMIT_NOTICE_DELAY;
        }
        self.notice = Some(notice);
        None
    }

    /// Returns when the held notice must be sent, if there is one.
    pub fn deadline(&self) -> Option<Instant> {
        self.notice.as_ref().map(|_| self.deadline)
    }

    pub fn take(&mut self) -> Option<T> {
        self.notice.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caps::COMMIT_NOTICE_DELAY as DELAY;
    use crate::replica::forwarders::Forwarders;

    fn steady(now: Instant) -> HeldNotice<u8> {
        let mut held = HeldNotice::new(now);
        (0..caps::STEADY_APPENDS).for_each(|_| held.record_entries(now));
        held
    }

    #[test]
    fn sends_probes_and_notices_of_isolated_writes_at_once() {
        let now = Instant::now();
        assert_eq!(HeldNotice::new(now).hold(1, false, now), Some(1));

        let (mut held, later) = (steady(now), now + DELAY * 2);
        held.record_entries(later);
        assert_eq!(held.hold(1, false, later), Some(1));
    }

    #[test]
    fn the_next_append_replaces_a_notice() {
        let now = Instant::now();
        let mut held = steady(now);
        assert_eq!(held.hold(1, false, now), None);
        held.record_entries(now);
        assert_eq!((held.deadline(), held.take()), (None, None));
    }

    #[test]
    fn later_notices_do_not_postpone_the_deadline() {
        let now = Instant::now();
        let mut held = steady(now);
        assert_eq!(held.hold(1, false, now), None);
        assert_eq!(held.hold(2, false, now + DELAY / 2), None);
        assert_eq!(held.deadline(), Some(now + DELAY));
        assert_eq!(held.hold(3, false, now + DELAY), Some(3));
        assert_eq!(held.take(), None, "an older notice must not follow");
    }

    #[test]
    fn a_follower_with_clients_is_notified_at_once() {
        let (now, forwarders) = (Instant::now(), Forwarders::default());
        forwarders.record(2, now);
        assert!(forwarders.contains(2, now + caps::KEEPALIVE_INTERVAL));
        assert!(!forwarders.contains(2, now + caps::FORWARDER_TIME));
        assert!(!forwarders.contains(3, now));
        assert_eq!(steady(now).hold(1, true, now), Some(1));
    }
}
