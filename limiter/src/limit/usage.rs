//! The state of an algorithm, with the operations that all algorithms share.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::bucket::{Bucket, BucketRates};
use crate::limit::fixed::Fixed;
use crate::limit::window::{Window, WindowRates};
use crate::model::spec::Rule;
use crate::model::time::{LogTime, us};

/// The state of a limit's algorithm. Every method takes the rule that it is counted under.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Usage {
    Bucket(Bucket),
    Window(Window),
    Concurrency(HeldCost),
    Fixed(Fixed),
}

/// The total cost of the held leases, which can exceed 64 bits after a change of `cost`. Postcard
/// encodes it like the `u64` of earlier releases. Packed to keep counters small.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(Rust, packed(8))]
pub(crate) struct HeldCost(pub u128);

impl HeldCost {
    fn fits(self, cost: u128, rule: Rule) -> bool {
        self.0.saturating_add(cost) <= u128::from(rule.quota())
    }
}

/// The time at which a cost fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    /// From this time on, possibly in the past, if nothing else is charged.
    At(LogTime),
    /// Only after a release, the end of a block, or the reset of a fixed window.
    OnRelease,
}

impl Fit {
    /// A fit at any time.
    pub const ALWAYS: Self = Self::At(LogTime(0));

    pub fn time(self) -> Option<LogTime> {
        if let Self::At(at) = self { Some(at) } else { None }
    }

    pub fn is_by(self, now: LogTime) -> bool {
        self <= Self::At(now)
    }
}

pub(super) fn bucket_rates(rule: Rule) -> BucketRates {
    BucketRates {
        quota: rule.quota(),
        window_us: us(rule.window_ms().unwrap_or(1)),
        burst: rule.capacity(),
    }
}

pub(super) fn window_rates(rule: Rule) -> WindowRates {
    WindowRates { quota: rule.quota(), window_us: us(rule.window_ms().unwrap_or(1)) }
}

impl Usage {
    /// A rate limit with `used` units in use, or a concurrency limit with none.
    pub(super) fn holding(rule: Rule, used: u64, now: LogTime) -> Self {
        match rule {
            Rule::TokenBucket { .. } => {
                Self::Bucket(Bucket::holding(bucket_rates(rule), used, now))
            }
            Rule::SlidingWindow { .. } => {
                Self::Window(Window::holding(window_rates(rule), used, now))
            }
            Rule::FixedWindow { .. } => Self::Fixed(Fixed::holding(used)),
            Rule::Concurrency { .. } => Self::Concurrency(HeldCost(0)),
        }
    }

    /// Returns true if this is the state of the rule's algorithm.
    pub fn is_of(&self, rule: Rule) -> bool {
        matches!(
            (self, rule),
            (Self::Bucket(_), Rule::TokenBucket { .. })
                | (Self::Window(_), Rule::SlidingWindow { .. })
                | (Self::Fixed(_), Rule::FixedWindow { .. })
                | (Self::Concurrency(_), Rule::Concurrency { .. })
        )
    }

    /// The units in use, rounded up.
    pub(super) fn used(&self, rule: Rule, now: LogTime) -> u64 {
        match self {
            Self::Bucket(bucket) => bucket.used(bucket_rates(rule), now),
            Self::Window(window) => window.used(window_rates(rule), now),
            Self::Fixed(fixed) => fixed.used,
            Self::Concurrency(held) => u64::try_from(held.0).unwrap_or(u64::MAX),
        }
    }

    pub(super) fn fits(&self, rule: Rule, cost: u64, now: LogTime) -> bool {
        match self {
            Self::Bucket(bucket) => bucket.fits(bucket_rates(rule), cost, now),
            Self::Window(window) => window.fits(window_rates(rule), cost, now),
            Self::Fixed(fixed) => fixed.fits(rule.quota(), cost.into()),
            Self::Concurrency(held) => held.fits(cost.into(), rule),
        }
    }

    /// The time at which a cost of at most the capacity fits beside the units that blocks reserve.
    pub(super) fn fit(&self, rule: Rule, cost: u64, reserved: u64) -> Fit {
        let cost = cost.saturating_add(reserved);
        match self {
            _ if reserved > 0 && cost > rule.capacity() => Fit::OnRelease,
            Self::Bucket(bucket) => Fit::At(bucket.fits_at(bucket_rates(rule), cost)),
            Self::Window(window) => Fit::At(window.fits_at(window_rates(rule), cost)),
            Self::Concurrency(_) | Self::Fixed(_) if self.fits(rule, cost, LogTime(0)) => {
                Fit::ALWAYS
            }
            Self::Concurrency(_) | Self::Fixed(_) => Fit::OnRelease,
        }
    }

    /// Returns false if a cost cannot fit by the deadline, even after a refund of `refundable` units.
    pub(super) fn may_fit_by(
        &self,
        rule: Rule,
        cost: u64,
        refundable: u128,
        deadline: LogTime,
    ) -> bool {
        match self {
            Self::Concurrency(_) => true,
            Self::Fixed(fixed) if fixed.ends_at <= deadline.after_ms(caps::PERIOD_END_ERROR_MS) => {
                true
            }
            Self::Bucket(_) | Self::Window(_) | Self::Fixed(_) => {
                let kept = u128::from(self.used(rule, deadline)).saturating_sub(refundable);
                kept + u128::from(cost) <= rule.capacity().into()
            }
        }
    }

    /// The time, possibly past, at which a rate limit has nothing in use. For a fixed window it is
    /// an estimate.
    pub(super) fn empty_at(&self, rule: Rule) -> LogTime {
        match self {
            Self::Fixed(fixed) if fixed.used > 0 => fixed.ends_at,
            Self::Bucket(_) | Self::Window(_) | Self::Concurrency(_) | Self::Fixed(_) => {
                self.fit(rule, rule.capacity(), 0).time().unwrap_or_default()
            }
        }
    }

    /// Estimates the microseconds until `amount` has fit; `None` if that takes a release.
    pub(super) fn fits_in_us(&self, rule: Rule, amount: u128, now: LogTime) -> Option<u64> {
        match self {
            Self::Bucket(bucket) => Some(bucket.fits_in_us(bucket_rates(rule), amount, now)),
            Self::Window(window) => Some(window.fits_in_us(window_rates(rule), amount, now)),
            Self::Fixed(fixed) => {
                let WindowRates { quota, window_us } = window_rates(rule);
                Some(fixed.fits_in_us(quota, window_us, amount, now))
            }
            Self::Concurrency(held) => held.fits(amount, rule).then_some(0),
        }
    }

    /// The microseconds until the next unit is free; `None` if that takes a release, or none is in
    /// use.
    pub(super) fn next_unit_in_us(&self, rule: Rule, now: LogTime) -> Option<u64> {
        match self {
            Self::Bucket(bucket) => bucket.next_unit_in_us(bucket_rates(rule), now),
            Self::Window(window) => window.next_unit_in_us(window_rates(rule), now),
            Self::Fixed(fixed) => (fixed.used > 0).then(|| fixed.resets_in_us(now)),
            Self::Concurrency(_) => None,
        }
    }

    /// Charges `amount` and returns its mark.
    pub(super) fn charge(&mut self, rule: Rule, amount: u64, now: LogTime) -> u128 {
        match self {
            Self::Bucket(bucket) => bucket.charge(bucket_rates(rule), amount, now),
            Self::Window(window) => window.charge(window_rates(rule), amount, now),
            Self::Fixed(fixed) => fixed.charge(amount),
            Self::Concurrency(held) => {
                *held = HeldCost(held.0.saturating_add(amount.into()));
                0
            }
        }
    }

    /// Charges a rate limit even if the amount does not fit, up to the cap on debt. Returns the
    /// units charged.
    pub(super) fn debit(&mut self, rule: Rule, amount: u64, now: LogTime) -> u64 {
        match self {
            Self::Bucket(bucket) => bucket.debit(bucket_rates(rule), amount, now),
            Self::Window(window) => window.debit(window_rates(rule), amount, now),
            Self::Fixed(fixed) => fixed.debit(rule.quota(), amount),
            Self::Concurrency(_) => 0,
        }
    }

    /// Refunds up to `amount` from the backlog of a token bucket. Returns the units refunded.
    pub(super) fn refill(&mut self, rule: Rule, amount: u64, now: LogTime) -> u64 {
        match self {
            Self::Bucket(bucket) => bucket.refill(bucket_rates(rule), amount, now),
            Self::Window(_) | Self::Fixed(_) | Self::Concurrency(_) => 0,
        }
    }

    /// Debits until at most `remaining`, less `headroom`, is free. That is a debt when the headroom
    /// is the larger. Returns the units debited, and how many more could be free.
    pub(super) fn lower_to(
        &mut self,
        rule: Rule,
        remaining: u64,
        headroom: u64,
        now: LogTime,
    ) -> (u64, u64) {
        let needed = rule.capacity().saturating_add(headroom);
        let covered = remaining.saturating_add(self.used(rule, now));
        if needed > covered {
            (self.debit(rule, needed - covered, now), 0)
        } else {
            (0, covered - needed)
        }
    }

    /// Drops the usage that a token bucket could not have accumulated under `rule`.
    pub(super) fn cap_backlog(&mut self, rule: Rule) {
        if let Self::Bucket(bucket) = self {
            bucket.cap_backlog(bucket_rates(rule));
        }
    }
}
