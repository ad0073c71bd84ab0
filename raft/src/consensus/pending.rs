//! Keeps a late acknowledgement from extending the leader's read lease.
//!
//! openraft dates an acknowledgement by the newest request with the same last log id. That can be a
//! later commit notice, which the follower may never receive. Such an acknowledgement is skipped
//! unless the error is small. The response to the notice, or to its replacement, covers it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::format::types::RaftLogId;

/// The requests of one append stream that have no response yet, oldest first.
pub(super) struct PendingAppends {
    requests: VecDeque<Pending>,
    error_max: Duration,
}

struct Pending {
    last: Option<RaftLogId>,
    sent: Instant,
    /// The time that openraft will credit to its acknowledgement.
    credited: Instant,
}

impl PendingAppends {
    pub fn new(error_max: Duration) -> Self {
        Self { requests: VecDeque::new(), error_max }
    }

    /// Records a request that openraft has created, whether or not it will be sent.
    pub fn record_created(&mut self, last: Option<RaftLogId>, now: Instant) {
        let same = self.requests.iter_mut().rev().take_while(|request| request.last == last);
        same.for_each(|request| request.credited = now);
    }

    /// Records a request just before it is sent.
    pub fn record_sent(&mut self, last: Option<RaftLogId>, now: Instant) {
        self.requests.push_back(Pending { last, sent: now, credited: now });
    }

    /// Removes the oldest request. Returns true if its acknowledgement must be skipped.
    pub fn pop_is_misdated(&mut self) -> bool {
        self.requests.pop_front().is_some_and(|first| first.credited > first.sent + self.error_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::LeaderId;

    #[test]
    fn skips_only_an_acknowledgement_with_a_much_later_notice() {
        let (start, error_max) = (Instant::now(), Duration::from_millis(15));
        let mut pending = PendingAppends::new(error_max);
        for (index, ms) in [(1, 0), (1, 15), (2, 100), (2, 116), (3, 200)] {
            let last = Some(RaftLogId::new(LeaderId { term: 1, node_id: 1 }, index));
            pending.record_created(last, start + Duration::from_millis(ms));
            pending.record_sent(last, start + Duration::from_millis(ms));
        }
        let skipped = [(); 5].map(|()| pending.pop_is_misdated());
        assert_eq!(skipped, [false, false, true, false, false]);
    }
}
