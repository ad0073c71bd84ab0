//! Bounded numbers, which their constructors validate once.
//!
//! Old logs may contain values that are out of bounds, because early releases checked them only
//! when applying a command. [`Deserialize`] therefore accepts any value, and
//! [`crate::Command::validate`] refuses the command as those releases did. The stored form is the
//! bare number.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::caps;

/// Milliseconds of a day.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// An inclusive range of valid values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    min: u64,
    max: u64,
}

impl Bounds {
    /// Bounds of quotas and bursts.
    pub const QUOTA: Self = Self { min: 1, max: caps::LOAD_MAX };
    /// Bounds of loads.
    pub const LOAD: Self = Self { min: 0, max: caps::LOAD_MAX };
    /// Bounds of positive durations: windows, TTLs and pauses.
    pub const DURATION_MS: Self = Self { min: 1, max: caps::DURATION_MS_MAX };
    /// Bounds of durations that may be zero.
    pub const WAIT_MS: Self = Self { min: 0, max: caps::DURATION_MS_MAX };
    /// Bounds of `queue.claim_ms`.
    pub const CLAIM_MS: Self = Self { min: 0, max: caps::CLAIM_MS_MAX };
    /// Bounds of `queue.max_waiting`.
    pub const MAX_WAITING: Self = Self { min: 0, max: caps::MAX_WAITING_MAX as u64 };
    /// Bounds of priorities.
    pub const PRIORITY: Self = Self { min: 0, max: caps::PRIORITY_MAX as u64 };
    /// Bounds of the number of limits of a resource.
    pub const LIMITS: Self = Self { min: 1, max: caps::LIMITS_PER_RESOURCE_MAX as u64 };
    /// Bounds of `feedback.headroom_percent`.
    pub const HEADROOM_PERCENT: Self = Self { min: 0, max: 50 };
    /// Bounds of the weight of a lane.
    pub const WEIGHT: Self = Self { min: 1, max: caps::LANE_WEIGHT_MAX };
    /// Bounds of the number of resources in a pool.
    pub const POOL: Self = Self { min: 2, max: caps::POOL_RESOURCES_MAX as u64 };
    /// Bounds of `usage_days`.
    pub const USAGE_DAYS: Self = Self { min: 0, max: caps::USAGE_DAYS_MAX };

    /// Checks the value of a field.
    pub(crate) fn check(self, field: impl fmt::Display, number: u64) -> Result<(), OutOfBounds> {
        if self.contains(number) {
            Ok(())
        } else {
            Err(OutOfBounds(format!("{field} must be {self}")))
        }
    }

    /// Returns true if the number is within the bounds.
    #[must_use]
    pub fn contains(self, number: u64) -> bool {
        (self.min..=self.max).contains(&number)
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)?;
        if self.max.is_multiple_of(DAY_MS) {
            write!(f, " ({} days)", self.max / DAY_MS)
        } else {
            Ok(())
        }
    }
}

/// A value that is out of bounds. The message states what is allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OutOfBounds(pub String);

macro_rules! number {
    ($(#[$doc:meta])* $type:ident($inner:ty), $name:literal, $bounds:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $type($inner);

        impl $type {
            /// Validates a number.
            ///
            /// # Errors
            /// [`OutOfBounds`] states what is allowed.
            pub fn new(number: u64) -> Result<Self, OutOfBounds> {
                let inner = <$inner>::try_from(number).ok().filter(|_| $bounds.contains(number));
                inner.map(Self).ok_or_else(|| OutOfBounds(format!("{} must be {}", $name, $bounds)))
            }

            /// The number.
            #[must_use]
            pub fn get(self) -> $inner {
                self.0
            }

            /// Validates a deserialized value.
            pub(crate) fn check(self) -> Result<(), OutOfBounds> {
                Self::new(self.0.into()).map(|_| ())
            }
        }
    };
}

number! {
    /// The priority of an acquire: 0 (first) to 9 (last).
    Priority(u8), "priority", Bounds::PRIORITY
}
number! {
    /// The longest wait in the queue: 0 ms to 31 days.
    WaitMs(u64), "wait_ms", Bounds::WAIT_MS
}
number! {
    /// Time to live of a held lease: 1 ms to 31 days.
    TtlMs(u64), "ttl_ms", Bounds::DURATION_MS
}

impl Priority {
    /// The default priority.
    pub const DEFAULT: Self = Self(caps::PRIORITY_DEFAULT);
}

impl WaitMs {
    /// No wait.
    pub const NONE: Self = Self(0);
}

/// Client strings that are returned with a lease: at most 16 pairs and 1 KiB. Usually empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metadata(Option<Arc<BTreeMap<String, String>>>);

static NO_PAIRS: BTreeMap<String, String> = BTreeMap::new();

impl Metadata {
    /// Validates metadata.
    ///
    /// # Errors
    /// [`OutOfBounds`] states what is allowed.
    pub fn new(pairs: BTreeMap<String, String>) -> Result<Self, OutOfBounds> {
        let metadata = Self::of(pairs);
        metadata.check().map(|()| metadata)
    }

    fn of(pairs: BTreeMap<String, String>) -> Self {
        Self((!pairs.is_empty()).then(|| Arc::new(pairs)))
    }

    /// Checks the bounds.
    pub(crate) fn check(&self) -> Result<(), OutOfBounds> {
        let (pairs_max, bytes_max) = (caps::METADATA_PAIRS_MAX, caps::METADATA_BYTES_MAX);
        if self.len() <= pairs_max && self.bytes() <= bytes_max {
            return Ok(());
        }
        Err(OutOfBounds(format!(
            "metadata must be at most {pairs_max} pairs and {bytes_max} bytes"
        )))
    }

    /// Bytes of all keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.iter().map(|(key, value)| key.len() + value.len()).sum()
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }
}

impl Deref for Metadata {
    type Target = BTreeMap<String, String>;
    fn deref(&self) -> &Self::Target {
        self.0.as_deref().unwrap_or(&NO_PAIRS)
    }
}

impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::of)
    }
}

impl From<Metadata> for BTreeMap<String, String> {
    fn from(metadata: Metadata) -> Self {
        metadata.0.map(Arc::unwrap_or_clone).unwrap_or_default()
    }
}

/// `amount * numerator / denominator`, rounded down.
pub(crate) fn scale(amount: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(amount) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_number_outside_its_bounds() {
        assert_eq!(Priority::new(9).unwrap().get(), 9);
        for number in [10, 256, u64::MAX] {
            assert_eq!(Priority::new(number).unwrap_err().to_string(), "priority must be 0 to 9");
        }

        assert_eq!(WaitMs::new(0).unwrap(), WaitMs::NONE);
        let month_ms = 2_678_400_000;
        assert_eq!(TtlMs::new(month_ms).unwrap().get(), month_ms);

        for number in [0, month_ms + 1] {
            assert_eq!(
                TtlMs::new(number).unwrap_err().to_string(),
                "ttl_ms must be 1 to 2678400000 (31 days)"
            );
        }

        assert_eq!(
            WaitMs::new(month_ms + 1).unwrap_err().to_string(),
            "wait_ms must be 0 to 2678400000 (31 days)"
        );
    }

    /// An old log may contain a number that is out of bounds. It must still decode, and encode to
    /// the same bytes.
    #[test]
    fn reads_a_number_from_an_old_log_unchecked() {
        let stored = postcard::to_stdvec(&(200_u8, 0_u64, u64::MAX)).unwrap();
        let (priority, ttl, wait): (Priority, TtlMs, WaitMs) =
            postcard::from_bytes(&stored).unwrap();
        assert_eq!((priority.get(), ttl.get(), wait.get()), (200, 0, u64::MAX));
        assert!(priority.check().is_err() && ttl.check().is_err() && wait.check().is_err());
        assert_eq!(postcard::to_stdvec(&(priority, ttl, wait)).unwrap(), stored);
    }

    #[test]
    fn metadata_is_bounded_in_pairs_and_bytes() {
        let pairs = |count: usize, bytes: usize| {
            (0..count).map(|n| (format!("{n:02}"), "x".repeat(bytes))).collect()
        };
        let says = "metadata must be at most 16 pairs and 1024 bytes";
        assert_eq!(Metadata::new(pairs(16, 62)).unwrap().bytes(), 1024);
        assert_eq!(Metadata::new(pairs(16, 63)).unwrap_err().to_string(), says);
        assert_eq!(Metadata::new(pairs(17, 0)).unwrap_err().to_string(), says);
    }
}
