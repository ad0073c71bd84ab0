//! Lets the commit index ride on the next append.
//!
//! openraft sends each new commit index in an append without entries, which doubles the messages of
//! a write. Such a notice is held back briefly, and the next append replaces it. To Raft that is a
//! delayed or lost message. It goes out as soon as a client of the follower may be waiting for it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::node::NodeId;
use crate::replica::forwarders::Forwarders;

/// The held notice of one append stream.
pub(super) struct HeldNotice<T> {
    follower: NodeId,
    forwarders: Arc<Forwarders>,
    delay: Duration,
    notice: Option<T>,
    /// One timer serves all notices, because postponing it needs no system call.
    timer: Pin<Box<Sleep>>,
    /// Until the first entries, an append without any is a probe, whose response the leader needs.
    has_entries: bool,
}

impl<T> HeldNotice<T> {
    pub fn new(follower: NodeId, forwarders: Arc<Forwarders>, delay: Duration) -> Self {
        let timer = Box::pin(sleep(delay));
        Self { follower, forwarders, delay, notice: None, timer, has_entries: false }
    }

    /// Records an append with entries, which replaces the held notice.
    pub fn record_entries(&mut self) {
        (self.notice, self.has_entries) = (None, true);
    }

    /// Replaces the held notice, or returns the new one if it must be sent now.
    pub fn hold(&mut self, notice: T) -> Option<T> {
        let (earlier, now) = (self.notice.take(), Instant::now());
        if !self.has_entries || self.delay.is_zero() || self.forwarders.contains(self.follower, now)
        {
            return Some(notice);
        }
        if earlier.is_none() {
            self.timer.as_mut().reset(now + self.delay);
        }
        self.notice = Some(notice);
        None
    }

    /// Waits until a held notice must be sent. Cancel safe.
    pub async fn due(&mut self) -> Option<T> {
        if self.notice.is_none() {
            return std::future::pending().await;
        }
        tokio::select! {
            biased;
            () = self.timer.as_mut() => {}
            () = self.forwarders.wait_for(self.follower) => {}
        }
        self.notice.take()
    }

    pub fn take(&mut self) -> Option<T> {
        self.notice.take()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::timeout;

    use super::*;

    const FOLLOWER: NodeId = 2;
    const SHORT: Duration = Duration::from_millis(20);
    const LONG: Duration = Duration::from_secs(3_600);

    fn after_entries(delay: Duration) -> HeldNotice<u8> {
        let mut held = HeldNotice::new(FOLLOWER, Arc::default(), delay);
        held.record_entries();
        held
    }

    #[tokio::test]
    async fn a_probe_is_never_held_and_nor_is_a_notice_without_a_delay() {
        assert_eq!(HeldNotice::new(FOLLOWER, Arc::default(), LONG).hold(1), Some(1));
        assert_eq!(after_entries(Duration::ZERO).hold(1), Some(1));
    }

    #[tokio::test]
    async fn the_next_append_replaces_a_notice() {
        let mut held = after_entries(SHORT);
        assert_eq!(held.hold(1), None);
        held.record_entries();
        assert!(timeout(SHORT * 2, held.due()).await.is_err());
    }

    #[tokio::test]
    async fn later_notices_replace_the_held_one_and_keep_its_deadline() {
        let (mut held, since) = (after_entries(SHORT), Instant::now());
        assert_eq!(held.hold(1), None);
        let deadline = held.timer.deadline();
        assert_eq!((held.hold(2), held.timer.deadline()), (None, deadline));
        assert_eq!(held.due().await, Some(2));
        assert!(since.elapsed() >= SHORT);
    }

    #[tokio::test]
    async fn a_request_from_the_follower_releases_its_notices() {
        let mut held = after_entries(LONG);
        let forwarders = Arc::clone(&held.forwarders);
        assert_eq!(held.hold(1), None);
        {
            let mut due = std::pin::pin!(held.due());
            forwarders.record(FOLLOWER + 1, LONG);
            assert_eq!(due.as_mut().now_or_never(), None);
            forwarders.record(FOLLOWER, LONG);
            assert_eq!(due.now_or_never(), Some(Some(1)));
        }
        // A read does not shorten the time that a command has set.
        forwarders.record(FOLLOWER, Duration::ZERO);
        assert_eq!(held.hold(2), Some(2));
        assert!(!forwarders.contains(FOLLOWER, Instant::now() + LONG));
    }
}
