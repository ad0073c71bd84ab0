//! Durations such as `250ms`, `1.5s`, `1h30m` and `2 min 5 s`.

const DAY_MS: u64 = 86_400_000;
const UNITS: [(u64, &[&str]); 7] = [
    (1, &["ms", "msec", "msecs", "millis", "millisecond", "milliseconds"]),
    (1_000, &["s", "sec", "secs", "second", "seconds"]),
    (60_000, &["m", "min", "mins", "minute", "minutes"]),
    (3_600_000, &["h", "hr", "hrs", "hour", "hours"]),
    (DAY_MS, &["d", "day", "days"]),
    (7 * DAY_MS, &["w", "week", "weeks"]),
    (365 * DAY_MS, &["y", "year", "years"]),
];

/// An invalid duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    /// A number or a unit is missing or unknown.
    #[error("expected a number and a unit, such as 250ms, 1.5s, 2m, 1h30m or 1d")]
    Syntax,
    /// The unit is, or may be, a month.
    #[error("a month has no fixed length: write days as 30d, or minutes as 1m")]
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
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(0);
    }

    let (mut total, mut previous) = (0_u128, None);
    loop {
        let (number, after) = split_while(rest, |c| c.is_ascii_digit() || c == '.');
        let (unit, after) = split_while(after, |c| c.is_ascii_alphabetic());
        let name = unit.to_ascii_lowercase();
        // `M` means minutes only after a larger unit, as in `1H30M`.
        if (unit == "M" && previous.is_none()) || matches!(&*name, "mo" | "month" | "months") {
            return Err(InvalidDuration::Month);
        }
        let unit_ms = UNITS.iter().find(|(_, names)| names.contains(&&*name)).map(|unit| unit.0);
        let unit_ms = unit_ms.filter(|ms| previous.is_none_or(|previous| *ms < previous));
        total = total.saturating_add(scale(number, unit_ms.ok_or(InvalidDuration::Syntax)?)?);
        (rest, previous) = (after, unit_ms);
        if rest.is_empty() {
            break;
        }
    }
    u64::try_from(total).ok().filter(|ms| *ms <= max_ms).ok_or(InvalidDuration::TooLong(max_ms))
}

/// Splits off the leading characters that match, and skips the whitespace after them.
fn split_while(text: &str, matches: fn(char) -> bool) -> (&str, &str) {
    let (head, rest) = text.split_at(text.find(|c| !matches(c)).unwrap_or(text.len()));
    (head, rest.trim_start())
}

/// Multiplies a decimal number by a unit exactly. The result saturates.
fn scale(number: &str, unit_ms: u64) -> Result<u128, InvalidDuration> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return Err(InvalidDuration::Syntax);
    }
    let times_unit = |digits: &str| {
        let digits = digits.bytes().map(|digit| u128::from(digit - b'0'));
        let n = digits.fold(0_u128, |n, digit| n.saturating_mul(10).saturating_add(digit));
        n.saturating_mul(u128::from(unit_ms))
    };
    let fraction = fraction.trim_end_matches('0');
    let divisor = u32::try_from(fraction.len()).ok().and_then(|len| 10_u64.checked_pow(len));
    match divisor.map(u128::from) {
        Some(divisor) if times_unit(fraction).is_multiple_of(divisor) => {
            Ok(times_unit(whole).saturating_add(times_unit(fraction) / divisor))
        }
        Some(_) | None => Err(InvalidDuration::Fraction),
    }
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
            (".25 Seconds", 250),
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

        for text in ["", "5", "s", ".s", "-1s", "1,5s", "1.2.3s", "5x", "1h30", "1m1m", "1s1h"] {
            assert_eq!(parse_ms(text, MAX), Err(Syntax), "{text}");
        }
        for (text, error) in [("1M", Month), ("2 months", Month), ("0.5ms", Fraction)] {
            assert_eq!(parse_ms(text, MAX), Err(error), "{text}");
        }
        for text in ["1y", "31d1ms", &format!("{}s", "9".repeat(60))] {
            assert_eq!(parse_ms(text, MAX), Err(TooLong(MAX)), "{text}");
        }
        assert_eq!(TooLong(MAX).to_string(), "must be at most 31d");
    }
}
