//! Durations such as `250ms`, `1.5s`, `1h30m` and `2 min 5 s`.

use jiff::{Span, SpanRelativeTo};

const DAY_MS: u64 = 86_400_000;

/// An invalid duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    /// A number or a unit is missing or unknown.
    #[error("expected a number and a unit, such as 250ms, 1.5s, 2m, 1h30m or 1d")]
    Syntax,
    /// The unit is a year, or may be a month.
    #[error("a month or a year has no fixed length: write days as 30d, or minutes as 1m")]
    Month,
    /// The duration has a fraction of a millisecond.
    #[error("must be a whole number of milliseconds")]
    Fraction,
    /// The duration exceeds this number of milliseconds.
    #[error("must be at most {}", show(*.0))]
    TooLong(u64),
}

/// Parses a duration of at most `max_ms`, and returns its milliseconds. Units may be in any case
/// and must descend. Only `0` needs no unit.
///
/// # Errors
/// The text is malformed or ambiguous, or the duration is too long.
pub fn parse_ms(text: &str, max_ms: u64) -> Result<u64, InvalidDuration> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if text == "0" {
        return Ok(0);
    }
    // `M` means minutes only after a larger unit, as in `1H30M`.
    if text.matches(char::is_alphabetic).eq(["M"]) {
        return Err(InvalidDuration::Month);
    }
    // A comma would be read as a decimal point, also in `1,000s`.
    let span = text.to_lowercase().parse::<Span>().ok();
    let span = span.filter(|span| !span.is_negative() && !text.contains(','));
    let length =
        span.ok_or(InvalidDuration::Syntax)?.to_duration(SpanRelativeTo::days_are_24_hours());
    let length = length.map_err(|_| InvalidDuration::Month)?;
    if length.subsec_nanos() % 1_000_000 != 0 {
        return Err(InvalidDuration::Fraction);
    }
    let ms = u64::try_from(length.as_millis()).ok();
    ms.filter(|ms| *ms <= max_ms).ok_or(InvalidDuration::TooLong(max_ms))
}

/// Formats milliseconds in the largest exact unit up to days, in a form that [`parse_ms`] accepts.
#[must_use]
pub fn show(ms: u64) -> String {
    const SHOWN: [(u64, &str); 4] = [(DAY_MS, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let unit = SHOWN.into_iter().find(|(unit, _)| ms > 0 && ms.is_multiple_of(*unit));
    unit.map_or_else(|| format!("{ms}ms"), |(unit, name)| format!("{}{name}", ms / unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: u64 = 31 * DAY_MS;

    #[test]
    fn common_notations_are_accepted() {
        for (text, ms) in [
            ("0", 0),
            ("250ms", 250),
            ("1h30m", 5_400_000),
            ("1H30M", 5_400_000),
            ("60 s", 60_000),
            ("1.5s", 1_500),
            ("0.25 Seconds", 250),
            ("2min", 120_000),
            ("1H", 3_600_000),
            ("2 min 5\u{a0}s\n", 125_000),
            ("1w", 7 * DAY_MS),
            ("31d", MAX),
        ] {
            assert_eq!(parse_ms(text, MAX), Ok(ms), "{text}");
        }
    }

    #[test]
    fn each_rejection_names_its_cause() {
        use InvalidDuration::{Fraction, Month, Syntax, TooLong};

        for text in
            ["", "5", "s", ".s", "-1s", "1s ago", "1,000s", "1.2.3s", "5x", "1h30", "1m1m", "1s1h"]
        {
            assert_eq!(parse_ms(text, MAX), Err(Syntax), "{text}");
        }
        for (text, error) in
            [("1M", Month), ("1y", Month), ("2 months", Month), ("0.5ms", Fraction)]
        {
            assert_eq!(parse_ms(text, MAX), Err(error), "{text}");
        }
        for text in ["365d", "31d1ms", "99999999999s"] {
            assert_eq!(parse_ms(text, MAX), Err(TooLong(MAX)), "{text}");
        }
        assert_eq!(TooLong(MAX).to_string(), "must be at most 31d");
    }
}
