//! The identity behind a request, and its permissions.

use ratequeue_limiter::caps::REQUEST_ID_LEN_MAX;
use ratequeue_limiter::{Action, KeyId, NamePattern, RequestId, ResourceName};

use super::secret::sha256;
use super::{Denied, ValidKey};

/// The authenticated client of a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// Any client of a node that requires no keys or has not joined a cluster.
    ///
    /// The id is that of a valid key that the client presented anyway. It scopes the client's
    /// idempotency keys, so that a retry on a node that requires keys finds the same lease.
    Unrestricted(Option<KeyId>),
    /// A client of a cluster that has no keys yet. It may only bootstrap the cluster and create
    /// the first key.
    Bootstrap,
    /// A client with a valid key.
    Key(ValidKey),
}

impl Default for Caller {
    fn default() -> Self {
        Self::Unrestricted(None)
    }
}

impl Caller {
    /// Returns true if no permission checks apply.
    pub fn is_unrestricted(&self) -> bool {
        matches!(self, Self::Unrestricted(_))
    }

    /// Returns the key whose scopes and quotas apply.
    pub fn key(&self) -> Option<&ValidKey> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }

    /// Returns the id of the valid key that the client presented, even if none was required.
    pub fn key_id(&self) -> Option<KeyId> {
        if let Self::Unrestricted(id) = self { *id } else { self.key().map(|key| key.id) }
    }

    /// Checks that `action` is allowed on a resource, whether or not the resource exists.
    pub fn check(&self, action: Action, resource: &ResourceName) -> Result<(), Denied> {
        let allowed =
            self.is_unrestricted() || self.key().is_some_and(|key| key.allows(action, resource));
        if allowed { Ok(()) } else { Err(Denied::Forbidden(action)) }
    }

    /// Checks that `action` is allowed on every name that the `match` of a template covers.
    pub fn check_all(&self, action: Action, template: &NamePattern) -> Result<(), Denied> {
        let scopes = self.key().into_iter().flat_map(|key| key.scopes.iter());
        let mut patterns = scopes.filter(|scope| scope.action == action).flat_map(|s| &s.resources);
        let allowed = self.is_unrestricted() || patterns.any(|own| includes(own, template));
        if allowed { Ok(()) } else { Err(Denied::Forbidden(action)) }
    }

    /// Returns true if `action` is allowed on at least one resource, or on the cluster.
    pub fn allows_somewhere(&self, action: Action) -> bool {
        self.is_unrestricted() || self.key().is_some_and(|key| key.allows_on_some(action))
    }

    /// Returns true if `action` is allowed on every possible resource.
    pub fn allows_everywhere(&self, action: Action) -> bool {
        self.is_unrestricted() || self.key().is_some_and(|key| key.allows_on_all(action))
    }

    /// Returns true if the caller has the `read` scope on a resource. The name of a template does
    /// not reveal its `match`, so it takes that scope on all resources.
    pub fn may_read(&self, resource: &ResourceName) -> bool {
        if resource.is_template() {
            return self.allows_everywhere(Action::Read);
        }
        self.check(Action::Read, resource).is_ok()
    }

    /// Returns the patterns of the resources that the caller may read, or `None` for all.
    pub fn readable(&self) -> Option<Vec<NamePattern>> {
        self.patterns(Action::Read)
    }

    /// Returns the patterns of the resources on which `action` is allowed, or `None` for all.
    pub fn patterns(&self, action: Action) -> Option<Vec<NamePattern>> {
        match self {
            Self::Unrestricted(_) => None,
            Self::Bootstrap => Some(Vec::new()),
            Self::Key(key) if key.allows_on_all(action) => None,
            Self::Key(key) => {
                let scopes = key.scopes.iter().filter(|scope| scope.action == action);
                Some(scopes.flat_map(|scope| scope.resources.clone()).collect())
            }
        }
    }

    /// Prefixes an idempotency key with the id of the API key. This stops one client from
    /// retrieving another's lease, and records the owner in the lease.
    pub fn name_request(&self, request: &RequestId) -> RequestId {
        let Some(id) = self.key_id() else { return request.clone() };
        let mut text = format!("{id}:{}", request.as_str());
        if text.len() > REQUEST_ID_LEN_MAX {
            let hash: String =
                sha256(request.as_str()).iter().map(|byte| format!("{byte:02x}")).collect();
            text = format!("{id}:{hash}");
        }
        // Both forms are visible ASCII and within the length limit.
        RequestId::new(&text).unwrap_or_else(|_| request.clone())
    }

    /// Returns the API key that [`Self::name_request`] recorded in a request id.
    pub fn owner(request: &RequestId) -> Option<KeyId> {
        request.as_str().split_once(':')?.0.parse().ok()
    }

    /// Returns true if the caller acquired the lease with this request id. A lease that was
    /// acquired without a key belongs to every key that may acquire its resource.
    pub fn owns(&self, request: &RequestId, resource: &ResourceName) -> bool {
        let Some(key) = self.key() else { return self.is_unrestricted() };
        Self::owner(request)
            .map_or_else(|| key.allows(Action::Acquire, resource), |id| id == key.id)
    }
}

/// Returns true if `pattern` covers every name that the `match` of a template covers. Only a
/// trailing `*` of the pattern can match the template's own `*`.
pub fn includes(pattern: &NamePattern, template: &NamePattern) -> bool {
    pattern.covers(template.as_str())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use ratequeue_limiter::{ApiKey, Scope};

    use super::super::keyring::test_key;
    use super::*;

    fn caller(id: u64, action: Action, pattern: &str) -> Caller {
        let scope = Scope { action, resources: vec![NamePattern::new(pattern).unwrap()] };
        let key = ApiKey { scopes: [scope].into(), ..test_key(id) };
        Caller::Key(ValidKey { key: Arc::new(key), secret: None })
    }

    #[test]
    fn a_lease_belongs_to_the_key_that_acquired_it() {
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
            assert!(owns(&Caller::default()) && !owns(&Caller::Bootstrap));
            let owned_before = |caller: &Caller, resource| caller.owns(&request, &name(resource));
            assert!(owned_before(&one, "api") && !owned_before(&one, "b"));
            assert!(!owned_before(&steward, "api"));
        }
    }

    #[test]
    fn read_scopes_decide_what_is_visible() {
        assert_eq!(Caller::default().readable(), None);
        assert_eq!(caller(1, Action::Read, "*").readable(), None);
        assert_eq!(caller(1, Action::Read, "a*").readable().unwrap()[0].as_str(), "a*");
        assert_eq!(caller(1, Action::Acquire, "*").readable(), Some(Vec::new()));
        assert!(caller(1, Action::Read, "a*").may_read(&ResourceName::new("ab").unwrap()));
    }
}
