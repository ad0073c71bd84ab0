//! Verification of API keys against this node's replica of the global group.

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ratequeue_limiter::{ApiKey, KeyId, SecretDigest};
use ratequeue_raft::{Group, SubmitError};
use subtle::ConstantTimeEq;

use super::quotas::Quotas;
use super::secret;

/// How long a request with an unrecognized key waits for this node to catch up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Further time allowed, in round trips between regions.
const CATCH_UP_ROUND_TRIPS: u32 = 4;

/// The credentials that a request presents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credentials<'a> {
    None,
    /// An API key, not yet parsed.
    Key(&'a str),
    /// A verified client certificate that stands for this API key.
    Certificate(KeyId),
}

impl Credentials<'_> {
    /// Returns the key id and, unless a certificate vouches for it, the digest of the secret.
    fn parse(self) -> Option<(KeyId, Option<SecretDigest>)> {
        match self {
            Self::None => None,
            Self::Key(text) => secret::parse(text).map(|(id, digest)| (id, Some(digest))),
            Self::Certificate(id) => Some((id, None)),
        }
    }

    /// Returns the key if it is valid according to the entries that this node has applied.
    pub fn verify_locally(self, global: &Group) -> Option<ValidKey> {
        let (id, secret) = self.parse()?;
        let now_ms = unix_ms();
        let accepted = |key: &&ApiKey| accepts(key, secret, now_ms);
        let key = global.read(|state| state.api_key(id).filter(accepted).cloned())?;
        Some(ValidKey { key: Arc::new(key), secret })
    }

    /// Returns the id of the key if it has expired, and these credentials were valid until then.
    pub fn expired_key(self, global: &Group) -> Option<KeyId> {
        let (id, secret) = self.parse()?;
        global.read(|state| {
            let key = state.api_key(id).filter(|key| has_expired(key))?;
            accepts(key, secret, key.expires_at_ms?.saturating_sub(1)).then_some(id)
        })
    }
}

/// An API key that was valid when a request presented it.
#[derive(Debug, Clone)]
pub struct ValidKey {
    pub(super) key: Arc<ApiKey>,
    /// The digest of the presented secret, or `None` for a client certificate.
    pub(super) secret: Option<SecretDigest>,
}

impl ValidKey {
    /// Returns false once the key is revoked or expired, or the presented secret is rotated out.
    pub fn is_still_valid(&self, global: &Group) -> bool {
        let now_ms = unix_ms();
        let accepted = |key: &ApiKey| accepts(key, self.secret, now_ms);
        global.read(|state| state.api_key(self.id).is_some_and(accepted))
    }
}

impl Deref for ValidKey {
    type Target = ApiKey;

    fn deref(&self) -> &ApiKey {
        &self.key
    }
}

/// A node's authentication state.
#[derive(Debug)]
pub struct Keyring {
    pub quotas: Quotas,
    /// The start time and the result of the latest attempt to catch up with the leader.
    last_catch_up: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

impl Keyring {
    /// Creates the keyring of a node with this capacity of concurrent requests and event streams.
    pub fn new(requests: u32, streams: u32) -> Self {
        Self { quotas: Quotas::new(requests, streams), last_catch_up: Default::default() }
    }

    /// Returns the presented key if it is valid.
    ///
    /// # Errors
    /// `NoQuorum` if this node has no record of the key and cannot reach the leader, because the
    /// key may have just been created.
    pub async fn verify(
        &self,
        global: &Group,
        credentials: Credentials<'_>,
        round_trip: Duration,
    ) -> Result<Option<ValidKey>, SubmitError> {
        if let Some(key) = credentials.verify_locally(global) {
            return Ok(Some(key));
        }
        let Some((id, _)) = credentials.parse() else { return Ok(None) };
        let has_ended =
            || global.read(|state| state.api_key(id).map(|key| key.has_ended(unix_ms())));
        if has_ended() == Some(true) {
            return Ok(None);
        }

        let timeout = CATCH_UP_TIMEOUT + round_trip * CATCH_UP_ROUND_TRIPS;
        // Another node may have just created or rotated the key. Boxed to keep the future of
        // every other request small.
        let caught_up = Box::pin(self.catch_up(global, timeout)).await;
        let key = credentials.verify_locally(global);
        // A known id with the wrong secret is rejected even without a quorum. Clients may be
        // configured to proceed on 503, and a secret that was rotated out must not let them.
        if caught_up || has_ended().is_some() { Ok(key) } else { Err(SubmitError::NoQuorum) }
    }

    /// Catches up with the leader and returns true on success. Concurrent callers share one attempt.
    async fn catch_up(&self, global: &Group, timeout: Duration) -> bool {
        let requested = Instant::now();
        let mut last = self.last_catch_up.lock().await;
        if let Some((started, succeeded)) = *last
            && started >= requested
        {
            return succeeded;
        }
        let started = Instant::now();
        let barrier = tokio::time::timeout(timeout, global.read_barrier()).await;
        let succeeded = matches!(barrier, Ok(Ok(_)));
        *last = Some((started, succeeded));
        succeeded
    }
}

/// Returns true if `key` is valid at `now_ms` and accepts `secret`. A certificate needs no secret.
fn accepts(key: &ApiKey, secret: Option<SecretDigest>, now_ms: u64) -> bool {
    let matches = secret.is_none_or(|secret| {
        let equals = |stored: &SecretDigest| bool::from(stored.0.ct_eq(&secret.0));
        equals(&key.secret)
            || key.previous.iter().any(|(stored, until_ms)| now_ms < *until_ms && equals(stored))
    });
    matches && !key.has_ended(now_ms)
}

/// Returns true if a key has reached its expiry, and was not revoked.
pub fn has_expired(key: &ApiKey) -> bool {
    key.has_ended(unix_ms()) && !key.is_revoked()
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) fn test_key(id: u64) -> ApiKey {
    ApiKey {
        id: KeyId(id),
        name: ratequeue_limiter::KeyName::new("k").unwrap(),
        scopes: [].into(),
        requests_per_s: None,
        secret: SecretDigest([0; 32]),
        previous: Vec::new(),
        created_at_ms: 0,
        expires_at_ms: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_accepts_its_secrets_until_they_expire() {
        let [old, new] = [1, 2].map(|byte| SecretDigest([byte; 32]));
        let accepted = |key: &ApiKey, now_ms| [old, new].map(|it| accepts(key, Some(it), now_ms));

        assert_eq!(accepted(&ApiKey { secret: old, ..test_key(7) }, 5), [true, false]);
        let rotated = ApiKey { secret: new, previous: vec![(old, 10)], ..test_key(7) };
        assert_eq!([accepted(&rotated, 9), accepted(&rotated, 10)], [[true, true], [false, true]]);
        let expiring = ApiKey { expires_at_ms: Some(8), ..rotated };
        assert_eq!([accepted(&expiring, 7), accepted(&expiring, 8)], [[true; 2], [false; 2]]);
    }
}
