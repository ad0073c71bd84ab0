//! The remaining quota that accompanies a grant or a rejection.

use std::collections::BTreeMap;
use std::time::Duration;

/// The remainder of one limit at the time of a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LimitStatus {
    /// The free units. Spend is in millionths.
    pub remaining: u64,
    /// The time until the next unit is free, or until a calendar window resets, in whole seconds.
    /// `None` for a concurrency limit, and for an unused limit.
    pub reset_after: Option<Duration>,
}

/// Parses a node's `RateLimit` header, and skips malformed items. No name contains a separator.
pub(crate) fn parse(header: Option<&str>) -> BTreeMap<String, LimitStatus> {
    let items = header.unwrap_or_default().split(',').filter_map(|item| {
        let mut parts = item.split(';').map(str::trim);
        let name = parts.next()?.strip_prefix('"')?.strip_suffix('"')?;
        let number = |key| parts.clone().find_map(|part| part.strip_prefix(key)?.parse().ok());
        let (remaining, reset_after) = (number("r=")?, number("t=").map(Duration::from_secs));
        Some((name.to_owned(), LimitStatus { remaining, reset_after }))
    });
    items.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_parameters_and_malformed_items_are_skipped() {
        let header = r#""a";x=1;t=7;r=2, b;r=1, "c";r=-1, "d";t=1,, "budget:r=1:e";r=0;t=soon"#;
        let status = |remaining, reset_after| LimitStatus { remaining, reset_after };
        let expected = [
            ("a".to_owned(), status(2, Some(Duration::from_secs(7)))),
            ("budget:r=1:e".to_owned(), status(0, None)),
        ];
        assert_eq!(parse(Some(header)), expected.into());
        assert!(parse(None).is_empty());
    }
}
