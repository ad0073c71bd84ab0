//! Integers in flags and files.

/// Text that is not an unsigned integer, or is ambiguous.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected an integer such as 90000, 90,000 or 90k")]
pub struct InvalidInteger;

/// Parses an unsigned integer. Groups of three digits may be separated by `_` or `,`, and a zero
/// fraction is allowed, except for `.000`, which is a group of digits in many locales.
///
/// # Errors
/// The text has another form, or the number exceeds 64 bits.
pub fn parse(text: &str) -> Result<u64, InvalidInteger> {
    let text = text.trim();
    let text = text.strip_suffix(".0").or_else(|| text.strip_suffix(".00")).unwrap_or(text);
    if let Some((first, rest)) = text.split_once([',', '_']) {
        let is_grouped = (1..=3).contains(&first.len())
            && first.starts_with(|c| matches!(c, '1'..='9'))
            && rest.split([',', '_']).all(|group| group.len() == 3);
        if !is_grouped {
            return Err(InvalidInteger);
        }
    }
    text.replace([',', '_'], "").parse().map_err(|_| InvalidInteger)
}

/// Parses an amount: an integer as in [`parse`], or thousands or millions, as in `90k` and `1.5M`.
/// A lowercase `m` is rejected, because it means minutes in the durations beside an amount.
///
/// # Errors
/// The text has another form, the amount is not whole, or it exceeds 64 bits.
pub fn amount(text: &str) -> Result<u64, InvalidInteger> {
    let text = text.trim();
    let (number, zeros) = match (text.strip_suffix(['k', 'K']), text.strip_suffix('M')) {
        (Some(number), _) => (number.trim_end(), 3),
        (_, Some(number)) => (number.trim_end(), 6),
        _ => return parse(text),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    // Three digits after a dot are a group in many locales.
    let is_plain = !matches!(fraction.len(), 0 | 3) && fraction.bytes().all(|c| c.is_ascii_digit());
    if !is_plain || fraction.len() > zeros {
        return Err(InvalidInteger);
    }
    format!("{}{fraction:0<zeros$}", parse(whole)?).parse().map_err(|_| InvalidInteger)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_are_accepted_only_where_they_are_unambiguous() {
        for text in ["90000", " 90000\n", "90_000", "90,000", "90000.0", "90,000.00"] {
            assert_eq!(parse(text), Ok(90_000), "{text}");
        }
        for text in ["", "1,5", "0,500", "1,", "1234,567", "90.000", "2.5", "-1", "1e3", "9k"] {
            assert_eq!(parse(text), Err(InvalidInteger), "{text}");
        }
    }

    #[test]
    fn an_amount_may_count_thousands_or_millions() {
        for text in ["1,500,000", "1500k", "1,500 K", "1.5M", "1.50M", "1.5000M"] {
            assert_eq!(amount(text), Ok(1_500_000), "{text}");
        }
        assert_eq!(amount("18446744073709551k"), Ok(18_446_744_073_709_551_000));
        for text in ["k", "2m", "1,5k", "1.500M", "1.0005k", "1.k", "1.0.0k", "-1k", "1kk"] {
            assert_eq!(amount(text), Err(InvalidInteger), "{text}");
        }
        assert_eq!(amount("18446744073709552k"), Err(InvalidInteger));
    }
}
