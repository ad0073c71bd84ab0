//! API keys: who may do what. The state keeps them, as every replica has to know them; whoever
//! answers callers tells one from another, and asks what it may.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::name::{KeyName, NamePattern, ResourceName};

/// The id of an API key: a random number, 16 hexadecimal digits as text. It is no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId(pub u64);

/// The text is not the id of an API key: 16 hexadecimal digits in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the id of an API key is 16 digits of 0-9 and a-f")]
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

/// What a scope allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Action {
    /// To acquire, and to release and extend what was acquired.
    Acquire,
    /// To see resources, their leases and what happens.
    Read,
    /// To create, change and delete resources, and to end the leases of others.
    Resources,
    /// To change the cluster and its API keys.
    Cluster,
}

/// An action, and the resources on which it is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// What is allowed.
    pub action: Action,
    /// On resources whose name one of these covers.
    pub resources: Vec<NamePattern>,
}

/// The SHA-256 digest of a secret. The secret itself is kept nowhere.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretDigest(pub [u8; 32]);

impl fmt::Debug for SecretDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretDigest(..)")
    }
}

/// An API key. Times are of the wall clock, in milliseconds since 1970: they are judged by whoever
/// answers a caller, and decide nothing here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// Its id.
    pub id: KeyId,
    /// What people call it.
    pub name: KeyName,
    /// What it allows: nothing else.
    pub scopes: Arc<[Scope]>,
    /// Calls a second that each node takes with it; as many as come when absent.
    pub requests_per_s: Option<u32>,
    /// Of its newest secret.
    pub secret: SecretDigest,
    /// Of its earlier secrets, the newest last, and until when each counts.
    pub previous: Vec<(SecretDigest, u64)>,
    /// When it was made.
    pub created_at_ms: u64,
    /// When it ends; never when absent.
    pub expires_at_ms: Option<u64>,
}

impl ApiKey {
    /// Whether it allows an action on a resource.
    #[must_use]
    pub fn allows(&self, action: Action, resource: &ResourceName) -> bool {
        self.patterns(action).any(|pattern| pattern.covers(resource.as_str()))
    }

    /// Whether it allows an action on every resource that there may ever be.
    #[must_use]
    pub fn allows_on_all(&self, action: Action) -> bool {
        self.patterns(action).any(NamePattern::covers_all)
    }

    /// Whether it allows an action on some names.
    #[must_use]
    pub fn allows_on_some(&self, action: Action) -> bool {
        self.patterns(action).next().is_some()
    }

    /// Whether it has ended by this time of the wall clock, in milliseconds since 1970.
    #[must_use]
    pub fn has_ended(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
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
    fn ids_read_back_and_nothing_else_does() {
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
