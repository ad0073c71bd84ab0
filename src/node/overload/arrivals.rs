//! Numbers requests by the arrival of their first attempt.
//!
//! Each acquire that is given up comes back, as a retry or as its client's cleanup. If those counted as
//! the newest requests, they would take the turns of new calls long after a surge has ended.

use ratequeue_limiter::RequestId;

use super::recent::{Key, Recent};

/// One attempt of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// Rises with each first attempt.
    number: u64,
    request: Option<Key>,
}

#[derive(Debug, Default)]
pub struct Arrivals {
    count: u64,
    /// The numbers of the requests that were given up.
    given_up: Recent<u64>,
}

impl Arrivals {
    /// Returns an arrival that no other waiting request has.
    pub fn arrive(&mut self, request: Option<&RequestId>) -> Arrival {
        self.count += 1;
        let request = request.map(|request| self.given_up.key(request));
        let first = request.and_then(|key| self.given_up.remove(key));
        Arrival { number: first.unwrap_or(self.count), request }
    }

    pub fn give_up(&mut self, Arrival { number, request }: Arrival) {
        if let Some(key) = request {
            self.given_up.insert(key, number);
        }
    }

    pub fn clear(&mut self) {
        self.given_up.clear();
    }
}
