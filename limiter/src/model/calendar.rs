//! Calendar periods. The core knows no dates: the leader numbers the periods of each calendar.

use serde::{Deserialize, Serialize};

use crate::model::name::ZoneName;

/// The period of a fixed window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CalendarPeriod {
    /// A minute.
    Minute,
    /// An hour.
    Hour,
    /// A day, from midnight.
    Day,
    /// A week, from Monday.
    Week,
    /// A month.
    Month,
}

impl CalendarPeriod {
    /// The name used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Minute => "minute",
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Week => "week",
            Self::Month => "month",
        }
    }

    /// The nominal length, without daylight saving changes and with months of 31 days.
    #[must_use]
    pub fn length_ms(self) -> u64 {
        const HOUR_MS: u64 = 3_600_000;
        match self {
            Self::Minute => 60_000,
            Self::Hour => HOUR_MS,
            Self::Day => 24 * HOUR_MS,
            Self::Week => 7 * 24 * HOUR_MS,
            Self::Month => 31 * 24 * HOUR_MS,
        }
    }
}

/// A sequence of periods. All limits of a group with the same calendar reset together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Calendar {
    /// The period.
    pub period: CalendarPeriod,
    /// The time zone in which periods begin.
    pub zone: ZoneName,
}

impl Calendar {
    /// The calendar of daily usage. The number of a period is its start in Unix seconds.
    pub const UTC_DAYS: Self = Self { period: CalendarPeriod::Day, zone: ZoneName::UTC };
}

/// Reports the current period of a calendar, by the leader's wall clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginPeriod {
    /// The calendar.
    pub calendar: Calendar,
    /// A number that is higher for every later period.
    pub number: i64,
    /// The time until the period ends. No grant depends on it.
    pub remaining_ms: u64,
}
