//! A token bucket, represented by its backlog.
//!
//! The generic cell rate algorithm (ITU-T I.371, "virtual scheduling") treats a token bucket as a
//! fluid queue that drains at the refill rate. A request is admitted if the resulting backlog is at
//! most the burst. Amounts are multiplied by the window in microseconds, so the drain per
//! microsecond is the quota and nothing is rounded.
//!
//! Head and tail are positions in the fluid. A charge stores the tail it produced (its *mark*),
//! which later shows how much of it has not drained. Refunding only that part preserves the bound,
//! because it has not yet made space for any other request.

use serde::{Deserialize, Serialize};

use crate::model::time::LogTime;

/// The parameters of a token bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BucketRates {
    pub quota: u64,
    pub window_us: u64,
    pub burst: u64,
}

impl BucketRates {
    fn scaled(self, amount: u64) -> u128 {
        u128::from(amount) * u128::from(self.window_us)
    }
}

/// The state of a token bucket. Packed, because 16-byte alignment would make a counter a third
/// larger.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[repr(Rust, packed(8))]
pub(crate) struct Bucket {
    /// The drained position, scaled.
    head: u128,
    /// The charged position, scaled. Never below `head`.
    tail: u128,
    /// The time at which `head` was last updated.
    at: LogTime,
}

impl Bucket {
    fn head_at(&self, rates: BucketRates, now: LogTime) -> u128 {
        let drained = u128::from(rates.quota) * u128::from(now.since_us(self.at));
        self.head.saturating_add(drained).min(self.tail)
    }

    pub fn backlog(&self, rates: BucketRates, now: LogTime) -> u128 {
        self.tail - self.head_at(rates, now)
    }

    /// The backlog that would have drained to the present one from time 0 on.
    pub fn origin(&self, rates: BucketRates) -> u128 {
        (self.tail - self.head).saturating_add(u128::from(rates.quota) * u128::from(self.at.0))
    }

    /// Drains the bucket ahead of time, by up to `us` microseconds. Returns those that are left.
    pub fn drain_ahead(&mut self, rates: BucketRates, us: u64, now: LogTime) -> u64 {
        self.drain(rates, now);
        let needed_us = self.fits_in_us(rates, rates.burst.into(), now);
        self.head = self.head_at(rates, self.at.after_us(us));
        us.saturating_sub(needed_us)
    }

    /// Advances the bucket to `now`. Must be called before its parameters change.
    pub fn drain(&mut self, rates: BucketRates, now: LogTime) {
        self.head = self.head_at(rates, now);
        self.at = self.at.max(now);
    }

    /// The earliest time, possibly past, at which a cost of at most the burst fits.
    pub fn fits_at(&self, rates: BucketRates, cost: u64) -> LogTime {
        self.at.after_us(self.fits_in_us(rates, u128::from(cost), self.at))
    }

    /// Microseconds from `now` until `amount` has fit. It may exceed the burst.
    pub fn fits_in_us(&self, rates: BucketRates, amount: u128, now: LogTime) -> u64 {
        let needed = self
            .backlog(rates, now)
            .saturating_add(amount.saturating_mul(u128::from(rates.window_us)));
        let excess = needed.saturating_sub(rates.scaled(rates.burst));
        u64::try_from(excess.div_ceil(u128::from(rates.quota.max(1)))).unwrap_or(u64::MAX)
    }

    pub fn fits(&self, rates: BucketRates, cost: u64, now: LogTime) -> bool {
        self.backlog(rates, now) + rates.scaled(cost) <= rates.scaled(rates.burst)
    }

    /// Charges `cost` and returns its mark.
    pub fn charge(&mut self, rates: BucketRates, cost: u64, now: LogTime) -> u128 {
        self.drain(rates, now);
        self.tail = self.tail.saturating_add(rates.scaled(cost));
        self.tail
    }

    /// Refunds up to `amount` of the undrained part of a charge. Returns the units refunded.
    pub fn refund(
        &mut self,
        rates: BucketRates,
        charged: u64,
        mark: u128,
        amount: u64,
        now: LogTime,
    ) -> u64 {
        self.drain(rates, now);
        let left = mark.saturating_sub(self.head).min(rates.scaled(charged))
            / u128::from(rates.window_us.max(1));
        let amount = amount.min(u64::try_from(left).unwrap_or(u64::MAX));
        if mark == self.tail {
            // The charge is the last one, so the queue gets shorter.
            self.tail = self.tail.saturating_sub(rates.scaled(amount)).max(self.head);
        } else {
            // Later charges move up. Their marks are fixed, so the head advances instead. Earlier
            // charges may then appear more drained than they are, but none appears less drained.
            self.head = self.head.saturating_add(rates.scaled(amount)).min(self.tail);
        }
        amount
    }

    /// Refunds up to `amount` from the backlog, whichever charges it consists of. Returns the units
    /// refunded.
    pub fn refill(&mut self, rates: BucketRates, amount: u64, now: LogTime) -> u64 {
        self.drain(rates, now);
        let amount = amount.min(self.used(rates, now));
        self.head = self.head.saturating_add(rates.scaled(amount)).min(self.tail);
        amount
    }

    /// Drops the backlog beyond `burst + quota`, the most that debts can reach.
    pub fn cap_backlog(&mut self, rates: BucketRates) {
        let most = rates.scaled(rates.burst) + rates.scaled(rates.quota);
        self.head = self.tail.saturating_sub(most).max(self.head);
    }

    /// Changes the burst and keeps the free units, as far as they fit. This invalidates all marks.
    pub fn resize(&mut self, from: BucketRates, to: BucketRates) {
        let backlog = (self.tail - self.head).saturating_add(to.scaled(to.burst));
        *self =
            Self { head: 0, tail: backlog.saturating_sub(from.scaled(from.burst)), at: self.at };
    }

    /// Debits up to `amount`, keeping the backlog within `burst + quota`. Returns the units
    /// debited.
    pub fn debit(&mut self, rates: BucketRates, amount: u64, now: LogTime) -> u64 {
        let most = rates.scaled(rates.burst) + rates.scaled(rates.quota);
        let allowance =
            most.saturating_sub(self.backlog(rates, now)) / u128::from(rates.window_us.max(1));
        let amount = amount.min(u64::try_from(allowance).unwrap_or(u64::MAX));
        self.charge(rates, amount, now);
        amount
    }

    /// Units in use, rounded up.
    pub fn used(&self, rates: BucketRates, now: LogTime) -> u64 {
        let used = self.backlog(rates, now).div_ceil(u128::from(rates.window_us.max(1)));
        u64::try_from(used).unwrap_or(u64::MAX)
    }

    /// Microseconds until the next unit is free; `None` if none is in use.
    pub fn next_unit_in_us(&self, rates: BucketRates, now: LogTime) -> Option<u64> {
        let backlog = self.backlog(rates, now);
        let above = backlog.checked_sub(1)? % u128::from(rates.window_us.max(1)) + 1;
        u64::try_from(above.div_ceil(u128::from(rates.quota.max(1)))).ok()
    }

    /// Converts the backlog to another window, rounding up. This invalidates all marks.
    pub fn rescaled(&self, from_window_us: u64, to_window_us: u64, now: LogTime) -> Self {
        let (from, to) = (u128::from(from_window_us.max(1)), u128::from(to_window_us));
        let backlog = self.tail - self.head;
        let scaled = (backlog / from) * to + ((backlog % from) * to).div_ceil(from);
        Self { head: 0, tail: scaled, at: self.at.max(now) }
    }

    /// Restarts the positions at 0, which shortens the stored form. This invalidates all marks.
    pub fn rebase(&mut self) {
        *self = Self { head: 0, tail: self.tail - self.head, at: self.at };
    }

    /// A bucket in which `used` units are in use.
    pub fn holding(rates: BucketRates, used: u64, now: LogTime) -> Self {
        Self { head: 0, tail: rates.scaled(used), at: now }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATES: BucketRates = BucketRates { quota: 100, window_us: 60_000_000, burst: 100 };

    #[test]
    fn a_drained_charge_is_not_refunded() {
        let mut bucket = Bucket::default();
        let mark = bucket.charge(RATES, 100, LogTime(0));
        bucket.charge(RATES, 98, LogTime(59_000_000));
        // 98.3 units of the first charge have drained by now, so 1 whole unit is left to refund.
        assert_eq!(bucket.refund(RATES, 100, mark, 100, LogTime(59_000_000)), 1);
    }

    #[test]
    fn the_last_charge_of_a_long_backlog_is_refunded_in_full() {
        let mut bucket = Bucket::default();
        bucket.charge(RATES, 90, LogTime(0));
        let mark = bucket.charge(RATES, 10, LogTime(0));
        assert_eq!(bucket.refund(RATES, 10, mark, 7, LogTime(30_000_000)), 7);
        assert_eq!(bucket.used(RATES, LogTime(30_000_000)), 43);
    }

    #[test]
    fn two_charges_are_refunded_in_full_in_any_order() {
        for order in [[0, 1], [1, 0]] {
            let mut bucket = Bucket::default();
            let marks =
                [bucket.charge(RATES, 50, LogTime(0)), bucket.charge(RATES, 50, LogTime(0))];
            for which in order {
                assert_eq!(bucket.refund(RATES, 50, marks[which], 50, LogTime(0)), 50);
            }
            assert_eq!(bucket.used(RATES, LogTime(0)), 0);
        }
    }

    #[test]
    fn the_largest_numbers_do_not_overflow() {
        let rates = BucketRates { quota: 1 << 53, window_us: 31 * 86_400_000_000, burst: 1 << 53 };
        let mut bucket = Bucket::default();
        bucket.charge(rates, 1 << 53, LogTime(0));
        assert!(!bucket.fits(rates, 1, LogTime(0)));
        assert_eq!(bucket.debit(rates, 1 << 53, LogTime(0)), 1 << 53);
        assert_eq!(bucket.debit(rates, 1, LogTime(0)), 0);
        let slow = BucketRates { quota: 1, ..rates };
        assert!(bucket.fits_at(slow, 1 << 53).0 > 1 << 60);
        assert_eq!(
            bucket
                .rescaled(rates.window_us, 1000, LogTime(5))
                .used(BucketRates { window_us: 1000, ..rates }, LogTime(5)),
            1 << 54
        );
    }
}
