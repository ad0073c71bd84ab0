//! Detects leaked API keys. Only the response that creates a key may contain it.

const PREFIX: &str = "rq_";
/// The length of a key's id (16 hex digits) and the `_` after it.
const ID_LEN: usize = 17;
const SECRET_LEN: usize = 64;

/// The API key in a text, if there is one.
pub fn key_in(text: &str) -> Option<&str> {
    text.match_indices(PREFIX).find_map(|(at, _)| {
        let key = text.get(at..at + PREFIX.len() + ID_LEN + SECRET_LEN)?;
        let secret = key.get(PREFIX.len() + ID_LEN..)?;
        secret.bytes().all(|c| c.is_ascii_hexdigit()).then_some(key)
    })
}

/// Checks that a text has no API key in it.
#[track_caller]
pub fn assert_no_api_key(what: &str, text: &str) {
    assert_eq!(key_in(text), None, "an API key in {what}");
}
