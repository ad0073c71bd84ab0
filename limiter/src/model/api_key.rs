//! API keys and their scopes. The core replicates them, and the server enforces them.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::name::{KeyName, NamePattern, ResourceName};

/// The public id of an API key: a random number, written as 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId(pub u64);

/// The text is not 16 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an API key id is 16 characters of 0-9 and a-f")]
pub struct BadKeyId;

/// Digits of an id.
const ID_LEN: usize = 16;

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for KeyId {
    type Err = BadKeyId;

    fn from_str(text: &str) -> Result<Self, BadKeyId> {
        let is_digit = |c: u8| c.is_ascii_digit() || (b'a'..=b'f').contains(&c);
        if text.len() != ID_LEN || !text.bytes().all(is_digit) {
            return Err(BadKeyId);
        }
        u64::from_str_radix(text, 16).map(Self).map_err(|_| BadKeyId)
    }
}

/// An operation that a scope allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Action {
    /// Acquire, and release or extend the key's own leases.
    Acquire,
    /// Read resources, leases and events.
    Read,
    /// Create, change and delete resources, and end any lease.
    Resources,
    /// Change the cluster and its API keys.
    Cluster,
}

/// An action, and the resources on which it is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// The allowed action.
    pub action: Action,
    /// Patterns for the names of the resources.
    pub resources: Vec<NamePattern>,
}

/// The SHA-256 digest of a secret. The secret itself is never stored.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretDigest(pub [u8; 32]);

impl fmt::Debug for SecretDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretDigest(..)")
    }
}

/// An API key. Times are in Unix milliseconds, and the core never compares them with log time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The id.
    pub id: KeyId,
    /// The display name.
    pub name: KeyName,
    /// The permissions.
    pub scopes: Arc<[Scope]>,
    /// The request rate that each node allows the key; unlimited if absent.
    pub requests_per_s: Option<u32>,
    /// The digest of the current secret.
    pub secret: SecretDigest,
    /// The digests of previous secrets with their expiry times, oldest first.
    pub previous: Vec<(SecretDigest, u64)>,
    /// The creation time.
    pub created_at_ms: u64,
    /// The expiry time, if any.
    pub expires_at_ms: Option<u64>,
}

impl ApiKey {
    /// Returns true if the key allows an action on a resource.
    #[must_use]
    pub fn allows(&self, action: Action, resource: &ResourceName) -> bool {
        self.patterns(action).any(|pattern| pattern.covers(resource.as_str()))
    }

    /// Returns true if the key allows an action on every possible resource.
    #[must_use]
    pub fn allows_on_all(&self, action: Action) -> bool {
        self.patterns(action).any(NamePattern::covers_all)
    }

    /// Returns true if the key allows an action on at least one name.
    #[must_use]
    pub fn allows_on_some(&self, action: Action) -> bool {
        self.patterns(action).next().is_some()
    }

    /// Returns true if the key has expired at this Unix time.
    #[must_use]
    pub fn has_ended(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Returns true if a new key may take its place. An expired administrator key stays, because it
    /// prevents the unauthenticated creation of a first key.
    pub(crate) fn is_evictable(&self, now_ms: u64) -> bool {
        self.has_ended(now_ms) && !self.allows_on_some(Action::Cluster)
    }

    /// Returns true for the tombstone of a revoked key, which has expired and allows nothing.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.expires_at_ms == Some(0) && self.scopes.is_empty()
    }

    fn patterns(&self, action: Action) -> impl Iterator<Item = &NamePattern> {
        let scopes = self.scopes.iter().filter(move |scope| scope.action == action);
        scopes.flat_map(|scope| &scope.resources)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_ids_round_trip_and_other_text_is_rejected() {
        for id in [KeyId(0), KeyId(0xab), KeyId(u64::MAX)] {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        for bad in ["", "0", "00000000000000AB", "+0000000000000ab", "00000000000000abc"] {
            assert_eq!(bad.parse::<KeyId>(), Err(BadKeyId), "{bad}");
        }
    }

    #[test]
    fn a_scope_allows_its_action_on_what_its_patterns_cover() {
        let scope = |action, patterns: &[&str]| Scope {
            action,
            resources: patterns.iter().map(|text| NamePattern::new(text).unwrap()).collect(),
        };
        let key = ApiKey {
            id: KeyId(1),
            name: KeyName::new("workers of eu").unwrap(),
            scopes: [scope(Action::Acquire, &["openai-*", "azure"]), scope(Action::Read, &["*"])]
                .into(),
            requests_per_s: None,
            secret: SecretDigest([0; 32]),
            previous: Vec::new(),
            created_at_ms: 0,
            expires_at_ms: None,
        };
        let may = |action, name: &str| key.allows(action, &ResourceName::new(name).unwrap());

        assert!(may(Action::Acquire, "openai-eu") && may(Action::Acquire, "azure"));
        assert!(!may(Action::Acquire, "openai") && !may(Action::Acquire, "azure-2"));
        assert!(may(Action::Read, "anything") && !may(Action::Resources, "openai-eu"));
        assert!(key.allows_on_all(Action::Read) && !key.allows_on_all(Action::Acquire));
        assert!(key.allows_on_some(Action::Acquire) && !key.allows_on_some(Action::Cluster));
        assert!(!format!("{key:?}").contains("[0"));
    }
}
