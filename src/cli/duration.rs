//! Parsing and formatting of durations.

use std::time::Duration;

use ratequeue_api::caps::{KEY_LIFETIME_MS_MAX, KEY_LIFETIME_MS_MIN};
use ratequeue_input::duration::parse_ms;
pub use ratequeue_input::duration::show;

/// An invalid duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    #[error(transparent)]
    Text(#[from] ratequeue_input::duration::InvalidDuration),
    #[error("must be between {0} and {1}")]
    Range(&'static str, &'static str),
}

/// Parses a duration of at most 31 days, such as `250ms`, `1.5s` or `1h30m`.
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    Ok(Duration::from_millis(parse_ms(text, ratequeue_limiter::caps::DURATION_MS_MAX)?))
}

/// Parses the lifetime of an API key, in milliseconds.
pub fn parse_lifetime(text: &str) -> Result<u64, InvalidDuration> {
    let bounds = KEY_LIFETIME_MS_MIN..=KEY_LIFETIME_MS_MAX;
    let ms = parse_ms(text, u64::MAX)?;
    if bounds.contains(&ms) { Ok(ms) } else { Err(InvalidDuration::Range("1s", "3652d")) }
}

/// Formats a Unix time in milliseconds as a UTC date: `2026-12-18`.
pub fn date(at_ms: u64) -> String {
    let seconds = i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX);
    let at = time::OffsetDateTime::from_unix_timestamp(seconds);
    at.map_or_else(|_| "after 9999".to_owned(), |at| at.date().to_string())
}

/// Formats a measured time: milliseconds below ten seconds, then whole seconds.
pub fn about(ms: u64) -> String {
    if ms < 10_000 { format!("{ms}ms") } else { format!("{}s", ms / 1_000) }
}

/// Formats a time in its two largest units: `7h05m`, `3m20s`.
pub fn rough(ms: u64) -> String {
    let (seconds, minutes, hours) = (ms / 1_000, ms / 60_000, ms / 3_600_000);
    match (hours, minutes) {
        (24.., _) => format!("{}d{:02}h", hours / 24, hours % 24),
        (1.., _) => format!("{hours}h{:02}m", minutes % 60),
        (0, 1..) => format!("{minutes}m{:02}s", seconds % 60),
        (0, 0) => format!("{seconds}s"),
    }
}

/// Converts a duration to milliseconds.
pub fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_durations_parse_back() {
        for (ms, text) in [
            (0, "0ms"),
            (999, "999ms"),
            (1_500, "1500ms"),
            (90_000, "90s"),
            (3_600_000, "1h"),
            (172_800_000, "2d"),
        ] {
            assert_eq!(show(ms), text);
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)));
        }
    }

    #[test]
    fn matches_the_shared_cases() {
        let cases = include_str!("../../sdk/conformance/settings.json");
        let cases: serde_json::Value = serde_json::from_str(cases).unwrap();
        for case in cases["durations"].as_array().unwrap() {
            let parsed = parse(case[0].as_str().unwrap()).ok().map(ms);
            assert_eq!(parsed, case[1].as_u64(), "{case}");
        }
    }

    #[test]
    fn an_approximate_duration_has_two_units() {
        let times = [999, 200_000, 25_559_000, 90_000_000].map(rough);
        assert_eq!(times, ["0s", "3m20s", "7h05m", "1d01h"]);
    }

    #[test]
    fn a_key_may_live_longer_than_a_wait() {
        assert_eq!(parse_lifetime("90d"), Ok(90 * 86_400_000));
        assert!(parse_lifetime("0").is_err() && parse_lifetime("4000d").is_err());
    }

    #[test]
    fn dates_are_in_utc() {
        assert_eq!(date(1_797_638_399_999), "2026-12-18");
        assert_eq!(date(u64::MAX), "after 9999");
    }

    #[test]
    fn a_duration_needs_a_known_unit() {
        assert_eq!(parse("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(parse("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse("31d"), Ok(Duration::from_secs(31 * 86_400)));
        assert_eq!(parse("0"), Ok(Duration::ZERO));
        for bad in ["", "5", "s", "-1s", "1,5s", "5x", "32d", "99999999999999999999s"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
