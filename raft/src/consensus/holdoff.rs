//! Keeps a restarted voter out of elections for one election timeout.
//!
//! A leader serves lease reads while a majority has acknowledged it within an election timeout,
//! because those voters elect no other leader in that time. A restarted process has forgotten its
//! acknowledgement, so it neither grants nor requests votes until the timeout has passed (Raft
//! dissertation, sections 4.2.3 and 6.4.1). Leadership transfers are exempt.

use std::time::{Duration, Instant};

/// The time until which this node stays out of elections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VoteHoldoff {
    until: Option<Instant>,
}

impl VoteHoldoff {
    /// For a node that may have acknowledged a leader before it restarted.
    pub fn for_a_voter(election_max: Duration) -> Self {
        Self { until: Some(Instant::now() + election_max) }
    }

    /// For a node that has never voted.
    pub fn none() -> Self {
        Self { until: None }
    }

    /// Returns the remaining time, or `None` once it has passed.
    pub fn left(&self) -> Option<Duration> {
        let left = self.until?.saturating_duration_since(Instant::now());
        (!left.is_zero()).then_some(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_holdoff_expires() {
        assert_eq!(VoteHoldoff::none().left(), None);
        let holdoff = VoteHoldoff::for_a_voter(Duration::from_millis(5));
        assert!(holdoff.left().is_some_and(|left| left <= Duration::from_millis(5)));
        std::thread::sleep(Duration::from_millis(6));
        assert_eq!(holdoff.left(), None);
    }
}
