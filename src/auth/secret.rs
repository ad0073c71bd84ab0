//! The text form of an API key, `rq_<id>_<secret>`: generation, parsing and redaction.

use std::borrow::Cow;

use ratequeue_api::Secret;
use ratequeue_limiter::{KeyId, SecretDigest};
use ring::digest;

/// A fixed prefix lets secret scanners recognize keys.
pub const PREFIX: &str = "rq_";
/// Hex digits in an id.
const ID_LEN: usize = 16;
/// Hex digits in a secret: 256 bits.
const SECRET_LEN: usize = 64;

/// Generates a key with a random secret, and returns it with the digest to store.
pub fn generate(id: KeyId) -> (Secret, SecretDigest) {
    let secret = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
    (Secret::new(format!("{PREFIX}{id}_{secret}")), SecretDigest(sha256(&secret)))
}

/// Returns the id of a key and the digest of its secret, or `None` if the key is malformed.
pub fn parse(text: &str) -> Option<(KeyId, SecretDigest)> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    let is_secret = secret.len() == SECRET_LEN && hex_len(secret) == SECRET_LEN;
    is_secret.then_some((id.parse().ok()?, SecretDigest(sha256(secret))))
}

/// Replaces the secret of every key in `text`, even a truncated one. The id is kept.
pub fn redact(text: &str) -> Cow<'_, str> {
    if !text.contains(PREFIX) {
        return Cow::Borrowed(text);
    }
    let mut parts = text.split(PREFIX);
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        redacted += PREFIX;
        match part.split_once('_') {
            Some((id, rest)) if id.len() == ID_LEN && hex_len(id) == ID_LEN => {
                redacted.extend([id, "_[redacted]", &rest[hex_len(rest)..]]);
            }
            Some(_) | None => redacted += part,
        }
    }
    Cow::Owned(redacted)
}

/// Returns the number of hex digits at the start of `text`.
fn hex_len(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_hexdigit).count()
}

pub(super) fn sha256(text: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_well_formed_keys() {
        let (key, digest) = generate(KeyId(1));
        assert!(!format!("{key:?}").contains(PREFIX));
        let key = key.expose();
        assert_eq!(parse(key), Some((KeyId(1), digest)));
        for bad in ["", "rq_", "rq_1_2", &key[1..], &key[..83], &format!("{}z", &key[..83])] {
            assert!(parse(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn redacts_whole_and_truncated_secrets() {
        let (key, _) = generate(KeyId(1));
        let (key, hidden) = (key.expose(), "rq_0000000000000001_[redacted]");
        let text = format!("/{key}/rotate é {}", &key[..50]);
        assert_eq!(redact(&text), format!("/{hidden}/rotate é {hidden}"));
        assert_eq!(redact("rq_jobs_abc rq_"), "rq_jobs_abc rq_");
    }
}
