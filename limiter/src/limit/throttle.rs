//! A standalone token bucket for limiting requests within one process.

use crate::limit::bucket::{Bucket, BucketRates};
use crate::model::time::LogTime;

const SECOND_US: u64 = 1_000_000;

/// A token bucket whose burst is one second of its rate.
#[derive(Debug, Clone)]
pub struct Throttle {
    rates: BucketRates,
    bucket: Bucket,
}

impl Throttle {
    /// Creates a full bucket. `per_s` must be at least 1.
    #[must_use]
    pub fn new(per_s: u64) -> Self {
        let rates = BucketRates { quota: per_s, window_us: SECOND_US, burst: per_s };
        Self { rates, bucket: Bucket::default() }
    }

    /// Admits one request. `now` can come from any monotonic clock.
    ///
    /// # Errors
    /// The microseconds until a request fits.
    pub fn admit(&mut self, now: LogTime) -> Result<(), u64> {
        match self.bucket.fits_in_us(self.rates, 1, now) {
            0 => {
                self.bucket.charge(self.rates, 1, now);
                Ok(())
            }
            wait_us => Err(wait_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_its_rate_with_a_burst_of_one_second() {
        let mut throttle = Throttle::new(4);
        let mut admitted = |at_us| throttle.admit(LogTime(at_us));
        assert_eq!([(); 5].map(|()| admitted(0)), [Ok(()), Ok(()), Ok(()), Ok(()), Err(250_000)]);
        assert_eq!([admitted(250_000), admitted(250_000)], [Ok(()), Err(250_000)]);
        assert_eq!([(); 5].map(|()| admitted(9_000_000).is_ok()), [true, true, true, true, false]);
    }
}
