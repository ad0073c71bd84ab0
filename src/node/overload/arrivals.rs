//! Numbers requests by the arrival of their first attempt.
//!
//! Each acquire that is given up comes back, as a retry or as its client's cleanup. If those counted as
//! the newest requests, they would take the turns of new calls long after a surge has ended.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use ratequeue_limiter::RequestId;

/// At least this many requests that were given up are retained, and at most twice as many.
const RETAINED: usize = 65_536;

/// One attempt of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// Rises with each first attempt.
    number: u64,
    /// A hash of the request id.
    request: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Arrivals {
    count: u64,
    hasher: RandomState,
    /// The numbers of the requests that were given up: the newer ones, and the older ones.
    given_up: [HashMap<u64, u64>; 2],
}

impl Arrivals {
    /// Returns an arrival that no other waiting request has.
    pub fn arrive(&mut self, request: Option<&RequestId>) -> Arrival {
        self.count += 1;
        let request = request.map(|request| self.hasher.hash_one(request));
        let first = self.given_up.iter_mut().find_map(|numbers| numbers.remove(&request?));
        Arrival { number: first.unwrap_or(self.count), request }
    }

    pub fn give_up(&mut self, Arrival { number, request }: Arrival) {
        let [newer, older] = &mut self.given_up;
        if newer.len() >= RETAINED {
            *older = std::mem::take(newer);
        }
        newer.extend(request.map(|request| (request, number)));
    }

    pub fn clear(&mut self) {
        self.given_up = Default::default();
    }
}
