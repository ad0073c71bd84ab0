//! Money as people write it. The API counts millionths of a currency, so `2.50` is 2500000.

const DECIMALS: usize = 6;
const MILLION: u64 = 1_000_000;
/// The largest amount in the API.
const MILLIONTHS_MAX: u64 = 1 << 53;

/// Text that is not an amount of money.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMoney {
    /// The text has another form.
    #[error(
        "expected an amount such as 100 or 2.50: up to six decimals after a dot, and no sign, currency symbol, exponent or digit grouping"
    )]
    Syntax,
    /// The amount exceeds 2^53 millionths.
    #[error("expected an amount of at most {}", show(MILLIONTHS_MAX))]
    TooLarge,
}

/// Parses an amount in whole currency, and returns its millionths.
///
/// # Errors
/// The text is not a plain decimal number, or the amount is too large.
pub fn parse(text: &str) -> Result<u64, InvalidMoney> {
    let text = text.trim();
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_digits = whole.bytes().chain(fraction.bytes()).all(|c| c.is_ascii_digit());
    if text.is_empty() || !is_digits || !(1..=DECIMALS).contains(&fraction.len()) {
        return Err(InvalidMoney::Syntax);
    }
    let millionths = format!("{whole}{fraction:0<DECIMALS$}").parse().ok();
    millionths.filter(|n| *n <= MILLIONTHS_MAX).ok_or(InvalidMoney::TooLarge)
}

/// Returns the digits of an amount such as `1.000`, whose dot may have been meant to group thousands.
#[must_use]
pub fn without_grouping(text: &str) -> Option<String> {
    let (whole, fraction) = text.trim().split_once('.')?;
    (fraction.len() == 3 && parse(text).ok()? >= MILLION).then(|| format!("{whole}{fraction}"))
}

/// Formats millionths with six decimals.
#[must_use]
pub fn show_fixed(millionths: u64) -> String {
    format!("{}.{:0DECIMALS$}", millionths / MILLION, millionths % MILLION)
}

/// Formats millionths exactly, with at least two decimals: `2.50`, `0.0075`.
#[must_use]
pub fn show(millionths: u64) -> String {
    let mut text = show_fixed(millionths);
    text.truncate(text.trim_end_matches('0').len().max(text.len() - (DECIMALS - 2)));
    text
}

/// Formats millionths with two decimals, rounded down.
#[must_use]
pub fn show_cents(millionths: u64) -> String {
    show(millionths - millionths % (MILLION / 100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_exact_in_both_directions() {
        for (text, millionths) in [
            ("0.00", 0),
            ("0.000001", 1),
            ("0.075", 75_000),
            ("2.50", 2_500_000),
            ("100.00", 100_000_000),
            ("9007199254.740992", 1 << 53),
        ] {
            assert_eq!((parse(text), show(millionths).as_str()), (Ok(millionths), text));
        }
        assert_eq!([parse(" 10 "), parse(".5")], [Ok(10_000_000), Ok(500_000)]);
    }

    #[test]
    fn rejects_every_other_notation() {
        for text in ["", ".", "1.", "-1", "+1", "$1", "1e3", "2,50", "1_000", "1k", "0.0000001"] {
            assert_eq!(parse(text), Err(InvalidMoney::Syntax), "{text}");
        }
        for text in ["9007199254.740993", "99999999999999999999"] {
            assert_eq!(parse(text), Err(InvalidMoney::TooLarge), "{text}");
        }
    }
}
