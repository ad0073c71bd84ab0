//! Who calls, and what it may do.

use std::sync::Arc;

use ratequeue_limiter::caps::REQUEST_ID_LEN_MAX;
use ratequeue_limiter::{Action, KeyId, NamePattern, RequestId, ResourceName};

use crate::auth::keyring::{FoundKey, NotAdmitted, sha256};
use crate::service::error::{Cause, ServiceError};

/// Stands between the id of an API key and what its caller named a request.
const OF: &str = ":";

/// Why a caller is denied what it asks for. Nothing happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The call shows no API key that counts.
    #[error("no API key that counts")]
    Unauthenticated,
    /// Its API key does not allow this.
    #[error("the API key lacks the scope {0:?}")]
    Forbidden(Action),
    /// Its API key calls more than it may.
    #[error(transparent)]
    NotAdmitted(#[from] NotAdmitted),
    /// The request was carried out before, and what it came to was told then: this key has a secret
    /// that nobody can tell again.
    #[error("the secret of key {0} was told before")]
    KeyToldBefore(KeyId),
}

/// Who calls.
#[derive(Debug, Clone, Default)]
pub enum Caller {
    /// Whoever it is: this node asks for no keys, or is part of no cluster yet.
    #[default]
    Anybody,
    /// Somebody without a key, in a cluster that has none yet. The first key is made by such a one.
    FirstComer,
    /// Somebody with this key.
    Key(Arc<FoundKey>),
}

impl Caller {
    /// Checks that the caller may do something with a resource, whether there is one or not.
    ///
    /// # Errors
    /// Which scope it lacks.
    pub fn check(&self, action: Action, resource: &ResourceName) -> Result<(), ServiceError> {
        let may = match self {
            Self::Anybody => true,
            Self::FirstComer => false,
            Self::Key(key) => key.allows(action, resource),
        };
        if may { Ok(()) } else { Err(Cause::from(Denied::Forbidden(action)).into()) }
    }

    /// Whether it may see a resource.
    pub fn may_read(&self, resource: &ResourceName) -> bool {
        self.check(Action::Read, resource).is_ok()
    }

    /// The names that it may see; `None` when it may see all.
    pub fn readable(&self) -> Option<Vec<NamePattern>> {
        match self {
            Self::Anybody => None,
            Self::FirstComer => Some(Vec::new()),
            Self::Key(key) if key.allows_on_all(Action::Read) => None,
            Self::Key(key) => {
                let scopes = key.scopes.iter().filter(|scope| scope.action == Action::Read);
                Some(scopes.flat_map(|scope| scope.resources.clone()).collect())
            }
        }
    }

    /// The id of a request in the state. Each API key has names of its own for its requests: so no
    /// caller gets the lease of another one, and a lease says whose it is.
    pub fn name_request(&self, request: &RequestId) -> RequestId {
        let Self::Key(key) = self else { return request.clone() };
        let text = [key.id_text.as_str(), OF, request.as_str()].concat();
        let short = || {
            let digits: String =
                sha256(request.as_str()).iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{}{OF}{digits}", key.id_text)
        };
        let text = if text.len() > REQUEST_ID_LEN_MAX { short() } else { text };
        // Both forms are of visible characters, and no longer than an id may be.
        RequestId::new(&text).unwrap_or_else(|_| request.clone())
    }

    /// Whether a lease is its own: it has acquired it. One from before there were keys is of whoever
    /// may acquire.
    pub fn owns(&self, request: &RequestId, resource: &ResourceName) -> bool {
        let Self::Key(key) = self else { return matches!(self, Self::Anybody) };
        match owner(request) {
            Some(owner) => owner == key.id_text,
            None => key.allows(Action::Acquire, resource),
        }
    }
}

/// The id of the API key that named a request, if one did.
fn owner(request: &RequestId) -> Option<&str> {
    let (id, _) = request.as_str().split_once(OF)?;
    id.parse::<KeyId>().ok().map(|_| id)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ratequeue_limiter::{ApiKey, KeyName, Scope, SecretDigest};

    use super::*;

    fn caller(id: u64, action: Action, pattern: &str) -> Caller {
        let scope = Scope { action, resources: vec![NamePattern::new(pattern).unwrap()] };
        let key = ApiKey {
            id: KeyId(id),
            name: KeyName::new("k").unwrap(),
            scopes: [scope].into(),
            requests_per_s: None,
            secret: SecretDigest([0; 32]),
            previous: Vec::new(),
            created_at_ms: 0,
            expires_at_ms: None,
        };
        Caller::Key(Arc::new(FoundKey::new(key, None)))
    }

    #[test]
    fn a_lease_is_of_the_key_that_acquired_it() {
        let (one, other) = (caller(1, Action::Acquire, "a*"), caller(2, Action::Acquire, "*"));
        let steward = caller(3, Action::Resources, "a*");
        let name = |text: &str| ResourceName::new(text).unwrap();

        for text in ["job-1", &"x".repeat(128)] {
            let request = RequestId::new(text).unwrap();
            let named = one.name_request(&request);
            assert_eq!(named, one.name_request(&request));
            assert_ne!(named, other.name_request(&request));

            let owns = |caller: &Caller| caller.owns(&named, &name("api"));
            assert!(owns(&one) && !owns(&other) && !owns(&steward));
            assert!(owns(&Caller::Anybody) && !owns(&Caller::FirstComer));
            let owned_before = |caller: &Caller, resource| caller.owns(&request, &name(resource));
            assert!(owned_before(&one, "api") && !owned_before(&one, "b"));
            assert!(!owned_before(&steward, "api"));
        }
    }

    #[test]
    fn what_can_be_read_is_what_its_patterns_cover() {
        assert_eq!(Caller::Anybody.readable(), None);
        assert_eq!(caller(1, Action::Read, "*").readable(), None);
        assert_eq!(caller(1, Action::Read, "a*").readable().unwrap()[0].as_str(), "a*");
        assert_eq!(caller(1, Action::Acquire, "*").readable(), Some(Vec::new()));
        assert!(caller(1, Action::Read, "a*").may_read(&ResourceName::new("ab").unwrap()));
    }
}
