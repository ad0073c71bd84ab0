//! Percent-encoding of names in paths and queries.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Every character that RFC 3986 does not list as unreserved.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes a name as a path segment or query value: `azure/gpt-4.1` becomes `azure%2Fgpt-4.1`.
#[must_use]
pub fn segment(name: &str) -> String {
    utf8_percent_encode(name, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encodes_reserved_characters() {
        assert_eq!(segment("openai-eu_1.2~x"), "openai-eu_1.2~x");
        assert_eq!(segment("azure/gpt-4.1"), "azure%2Fgpt-4.1");
        assert_eq!(segment("a+b=c~[1]:@?#&%"), "a%2Bb%3Dc~%5B1%5D%3A%40%3F%23%26%25");
    }
}
