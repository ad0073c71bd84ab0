//! Integers in flags.

/// Text that is not an unsigned integer, or is ambiguous.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected an integer such as 90000, 90_000 or 90,000")]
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
}
