//! Parsers of the delays and points in time that providers send. All results are milliseconds.

use std::time::{SystemTime, UNIX_EPOCH};

use super::json::is_digits;

pub const SECOND_MS: u64 = 1_000;
pub const MINUTE_MS: u64 = 60_000;
pub const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 86_400_000;
/// `ms` comes before `m`, which is its prefix.
const UNITS: [(&str, u64); 4] = [("ms", 1), ("s", SECOND_MS), ("m", MINUTE_MS), ("h", HOUR_MS)];

/// Parses a number of some unit.
pub fn number(text: &str, unit_ms: u64) -> Option<u64> {
    Some(rounded(decimal(text)? * unit_ms as f64))
}

/// Parses seconds, or a duration such as `1m30.5s`.
pub fn duration(text: &str) -> Option<u64> {
    number(text, SECOND_MS).or_else(|| {
        let (mut rest, mut ms) = (text, 0.0);
        loop {
            let (amount, unit) = rest.split_at(rest.find(char::is_alphabetic)?);
            let (name, unit_ms) = UNITS.iter().find(|(name, _)| unit.starts_with(name))?;
            ms += decimal(amount)? * *unit_ms as f64;
            rest = unit.strip_prefix(name)?;
            if rest.is_empty() {
                return Some(rounded(ms));
            }
        }
    })
}

pub fn http_date(text: &str) -> Option<u64> {
    httpdate::parse_http_date(text).ok().map(unix_ms)
}

pub fn rfc_3339(text: &str) -> Option<u64> {
    let micros = text.parse::<jiff::Timestamp>().ok()?.as_microsecond();
    Some((u64::try_from(micros).unwrap_or(0) + 500) / 1_000)
}

pub fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Parses digits with an optional fraction.
fn decimal(text: &str) -> Option<f64> {
    text.splitn(2, '.').all(is_digits).then(|| text.parse().ok())?
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn rounded(ms: f64) -> u64 {
    ms.round() as u64
}
