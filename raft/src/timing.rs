//! Heartbeat and election timing, derived from the distance between a group's nodes.

use std::time::Duration;

use ratequeue_limiter::caps::LATE_MS_MIN;

use crate::caps;

/// Heartbeat and election timing. Must be equal on all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The longest expected round-trip time between two members.
    pub round_trip: Duration,
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The lower bound of the randomized election timeout.
    pub election_min: Duration,
    /// The upper bound of the election timeout, and the length of the leader's lease.
    pub election_max: Duration,
}

impl Default for Timing {
    /// For one region: a 50 ms heartbeat and an election timeout of 150 to 300 ms.
    fn default() -> Self {
        Self {
            round_trip: Duration::ZERO,
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
        }
    }
}

impl Timing {
    /// Returns timing for this round-trip time. A heartbeat completes well before the next is due,
    /// three can be lost before an election, and candidates rarely collide.
    #[must_use]
    pub fn for_round_trip(round_trip: Duration) -> Self {
        let near = Self::default();
        let margin = round_trip * 3 / 2;
        let heartbeat = near.heartbeat + margin;
        let election_min = heartbeat * 3;
        let election_max = election_min + (near.election_max - near.election_min) + margin;
        Self { round_trip, heartbeat, election_min, election_max }
    }

    /// Returns how long a majority's acknowledgement lets the leader serve reads. That majority
    /// cannot have elected another leader, even if its nodes use the shortest timeouts.
    pub(crate) fn read_lease(&self) -> Duration {
        self.election_max.min(Self::default().election_max).mul_f32(0.9)
    }

    /// Returns the age up to which a grant is not late, if its path has this many round trips.
    pub(crate) fn late_after_ms(&self, round_trips: u32) -> u64 {
        let path_ms = u64::try_from((self.round_trip * round_trips).as_millis());
        path_ms.unwrap_or(u64::MAX).saturating_add(LATE_MS_MIN)
    }

    /// Returns how many entries may be in flight. Each takes a round trip, so distant members need
    /// more to keep commands from queueing.
    pub(crate) fn entries_in_flight(&self) -> usize {
        let more = self.round_trip.as_millis() / caps::ENTRY_INTERVAL.as_millis();
        let more = usize::try_from(more).unwrap_or(usize::MAX);
        caps::ENTRIES_IN_FLIGHT.saturating_add(more).min(caps::ENTRIES_IN_FLIGHT_MAX)
    }

    /// Returns how many appends a follower may leave unacknowledged. Each entry in flight can take
    /// two: its own, and the notice of its commit.
    pub(crate) fn appends_in_flight(&self) -> usize {
        caps::APPENDS_IN_FLIGHT_MIN.max(self.entries_in_flight() * 2)
    }

    /// Returns the timeout of a request that its receiver must sync before it responds.
    pub(crate) fn response_timeout(&self) -> Duration {
        caps::RESPONSE_TIMEOUT_MIN.max(self.election_max * caps::RESPONSE_TIMEOUT_ELECTIONS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timing_starts_at_the_default_and_grows_with_the_round_trip() {
        assert_eq!(Timing::for_round_trip(Duration::ZERO), Timing::default());
        let far = Timing::for_round_trip(Duration::from_millis(80));
        assert_eq!(far.heartbeat, Duration::from_millis(170));
        assert_eq!(
            (far.election_min, far.election_max),
            (Duration::from_millis(510), Duration::from_millis(780))
        );
    }
}
