//! The quality of the link to one node, from its recent pings.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::trend::{Delay, Trend};

/// Timeout of a ping. A missed ping counts as a round trip of this length.
pub const PING_LIMIT: Duration = Duration::from_secs(1);
/// A link that has failed counts as steady again after this long.
pub const STEADY_AFTER: Duration = Duration::from_secs(60);

/// A link as one of its ends measures it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub round_trip: Delay,
    /// Pings have been failing for longer than one timeout.
    pub is_down: bool,
    /// The link went down again before it was steady, and has not been steady since.
    pub is_flapping: bool,
}

impl Link {
    pub fn is_reliable(&self) -> bool {
        !self.is_down && !self.is_flapping
    }

    /// Returns true once the link has been up for long enough to have a lasting round trip.
    pub fn is_measured(&self) -> bool {
        !self.round_trip.lasting.is_zero()
    }

    /// Returns the round trip that a request must expect.
    pub fn delay(&self) -> Delay {
        let lost = Delay { lasting: PING_LIMIT, worst: PING_LIMIT };
        if self.is_reliable() { self.round_trip } else { lost }
    }
}

/// The pings of one process of another node.
#[derive(Debug, Default)]
pub struct Pings {
    round_trips: Trend,
    /// The first miss since the last response.
    missed_at: Option<Instant>,
    is_down: bool,
    /// The end of the last outage.
    recovered_at: Option<Instant>,
    /// The last outage began before the link was steady.
    has_relapsed: bool,
}

impl Pings {
    pub fn record_response(&mut self, round_trip: Duration, now: Instant) {
        self.missed_at = None;
        if std::mem::take(&mut self.is_down) {
            // One outage says nothing about the delay after it.
            (self.round_trips, self.recovered_at) = (Trend::default(), Some(now));
        } else {
            self.round_trips.record(round_trip, now);
        }
    }

    pub fn record_miss(&mut self, now: Instant) {
        self.round_trips.record(PING_LIMIT, now);
        if !self.is_down && now - *self.missed_at.get_or_insert(now) >= PING_LIMIT {
            (self.is_down, self.has_relapsed) = (true, !self.is_steady(now));
        }
    }

    pub fn link(&self, now: Instant) -> Link {
        Link {
            round_trip: self.round_trips.delay(now),
            is_down: self.is_down,
            is_flapping: self.has_relapsed && !self.is_steady(now),
        }
    }

    fn is_steady(&self, now: Instant) -> bool {
        self.recovered_at.is_none_or(|at| now - at >= STEADY_AFTER)
    }
}
