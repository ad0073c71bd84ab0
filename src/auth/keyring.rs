//! API keys, as a node checks them: in memory, by what it has applied of the global group.
//!
//! ```text
//!   rq_<id>_<secret> ── digest ── the key with this id, here ── its secret? ── counts
//!                                             └─ none: catch up with the leader once, look again
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hasher;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use ratequeue_api::Secret;
use ratequeue_limiter::caps::API_KEYS_MAX;
use ratequeue_limiter::{ApiKey, KeyId, LogTime, SecretDigest, Throttle};
use ratequeue_raft::{Group, SubmitError};
use ring::digest;
use siphasher::sip128::{Hasher128, SipHasher24};
use subtle::ConstantTimeEq;

use super::quotas::{KeyQuota, KeyQuotas};

/// How long a key that is not known here waits for this node to catch up with the leader.
const CATCH_UP: Duration = Duration::from_secs(1);
/// What every key begins with, so that scanners for secrets find it.
const PREFIX: &str = "rq_";
/// Digits of a secret: 256 bits.
const SECRET_LEN: usize = 64;
/// Calls without a key that counts that are written down, in a second: whoever sends them must not
/// fill the disk.
const DENIALS_PER_S: u64 = 10;

/// The API keys of a cluster, for one node.
#[derive(Debug)]
pub struct Keyring {
    start: Instant,
    recent: Recent,
    /// When this node last began to catch up with the leader, and whether it did.
    caught_up: tokio::sync::Mutex<Option<(Instant, bool)>>,
    /// Of keys that may call only so often, and do.
    throttles: Mutex<BTreeMap<KeyId, Throttle>>,
    denials: Mutex<Throttle>,
    /// Calls that are under way.
    calls: Arc<KeyQuotas>,
    /// Streams of events that are open.
    pub streams: Arc<KeyQuotas>,
}

impl Keyring {
    /// A ring of no keys. `calls` and `streams`: of how many the node has room for.
    pub fn new(calls: u32, streams: u32) -> Self {
        Self {
            start: Instant::now(),
            recent: Recent::new(),
            caught_up: tokio::sync::Mutex::default(),
            throttles: Mutex::default(),
            denials: Mutex::new(Throttle::new(DENIALS_PER_S)),
            calls: Arc::new(KeyQuotas::of(calls)),
            streams: Arc::new(KeyQuotas::of(streams)),
        }
    }

    /// The key that a call carries, if it counts. `global`: the group that keeps the keys.
    ///
    /// One that is unknown costs as much time as one with a wrong secret.
    ///
    /// # Errors
    /// When it is not known here, and nobody can be asked who may know it.
    pub async fn find(&self, global: &Group, text: &str) -> Result<Found, SubmitError> {
        let tag = self.recent.tag(text);
        let recent = self.recent.find(tag);
        if recent.as_ref().is_some_and(|key| self.counts(global, key)) {
            return Ok(recent);
        }
        let Some((id, secret)) = parse(text) else { return Ok(None) };
        let found = self.find_shown(global, id, Some(digest_of(secret))).await?;
        if let Some(key) = &found {
            self.recent.remember(tag, Arc::clone(key));
        }
        Ok(found)
    }

    /// The key of this id, if it has not ended: for a caller who has proved in another way that it
    /// is his.
    ///
    /// # Errors
    /// When it is not known here, and nobody can be asked who may know it.
    pub async fn find_by_id(&self, global: &Group, id: KeyId) -> Result<Found, SubmitError> {
        self.find_shown(global, id, None).await
    }

    async fn find_shown(
        &self,
        global: &Group,
        id: KeyId,
        secret: Option<SecretDigest>,
    ) -> Result<Found, SubmitError> {
        let look = || {
            let now_ms = unix_ms();
            let counts = |key: &&ApiKey| counts(key, secret, now_ms);
            let key = global.read(|state| state.api_key(id).filter(counts).cloned())?;
            Some(Arc::new(FoundKey::new(key, secret)))
        };
        let known = look();
        if known.is_some() {
            return Ok(known);
        }

        // It may have been made or rotated a moment ago, at another node.
        // In a box, or the future of every call would have room for it.
        let has_caught_up = Box::pin(self.catch_up(global)).await;
        let known = look();
        let is_known = known.is_some() || has_caught_up;
        if is_known { Ok(known) } else { Err(SubmitError::NoQuorum) }
    }

    /// Whether a key that was found counts still, as far as this node has applied.
    pub fn counts(&self, global: &Group, found: &FoundKey) -> bool {
        let now_ms = unix_ms();
        let is_current = |key: &ApiKey| match found.secret {
            // It was compared in constant time when it was found.
            Some(secret) if secret == key.secret => !key.has_ended(now_ms),
            secret => counts(key, secret, now_ms),
        };
        global.read(|state| state.api_key(found.id).is_some_and(is_current))
    }

    /// Catches up with the leader, together with all who ask for it at a time; says whether it did.
    async fn catch_up(&self, global: &Group) -> bool {
        let asked = Instant::now();
        let mut caught_up = self.caught_up.lock().await;
        if let Some((began, has_caught_up)) = *caught_up
            && began >= asked
        {
            return has_caught_up;
        }
        let began = Instant::now();
        let barrier = tokio::time::timeout(CATCH_UP, global.read_barrier()).await;
        let has_caught_up = matches!(barrier, Ok(Ok(_)));
        *caught_up = Some((began, has_caught_up));
        has_caught_up
    }

    /// Whether one more call without a key that counts may be written down.
    pub fn tells_denial(&self) -> bool {
        self.denials.lock().admit(self.now()).is_ok()
    }

    fn now(&self) -> LogTime {
        LogTime(u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Admits a call with a key, until what is given is dropped.
    ///
    /// # Errors
    /// When the key calls too often, or has as many calls under way as it may have.
    pub fn admit(&self, key: &ApiKey) -> Result<KeyQuota, NotAdmitted> {
        let share = self.calls.take(key.id).ok_or(NotAdmitted::TooMany)?;
        if let Some(per_s) = key.requests_per_s {
            let mut throttles = self.throttles.lock();
            if throttles.len() >= API_KEYS_MAX {
                // Most of them are of keys that are gone.
                throttles.clear();
            }
            let throttle = throttles.entry(key.id).or_insert_with(|| Throttle::new(per_s.into()));
            let admitted = throttle.admit(self.now());
            admitted.map_err(|us| NotAdmitted::TooOften(Duration::from_micros(us)))?;
        }
        Ok(share)
    }
}

/// The keys that were last found, by tags of what was shown: most calls show what calls before them
/// have shown, and are spared its digest. What a key allows never changes. No secret is kept. Only
/// this process can make the tags, so how long it looks for one says nothing of a secret.
struct Recent {
    hasher: SipHasher24,
    keys: Mutex<BTreeMap<u128, Arc<FoundKey>>>,
}

impl fmt::Debug for Recent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recent(..)")
    }
}

impl Recent {
    fn new() -> Self {
        let hasher = SipHasher24::new_with_key(&rand::random());
        Self { hasher, keys: Mutex::default() }
    }

    fn tag(&self, text: &str) -> u128 {
        let mut hasher = self.hasher;
        hasher.write(text.as_bytes());
        hasher.finish128().as_u128()
    }

    /// The key as it was found by a text of this tag.
    fn find(&self, tag: u128) -> Found {
        self.keys.lock().get(&tag).map(Arc::clone)
    }

    fn remember(&self, tag: u128, key: Arc<FoundKey>) {
        let mut keys = self.keys.lock();
        if keys.len() >= API_KEYS_MAX {
            // Most of them are gone.
            keys.clear();
        }
        keys.insert(tag, key);
    }
}

/// Why a call is not admitted. Nothing happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// After this time one is.
    #[error("the API key calls too often")]
    TooOften(Duration),
    /// As many calls with the key are under way as may be, so that others find a place.
    #[error("the API key has too many calls under way")]
    TooMany,
}

/// A key that counts, or none.
type Found = Option<Arc<FoundKey>>;

/// An API key as a caller has shown that it is his.
#[derive(Debug, Clone)]
pub struct FoundKey {
    key: ApiKey,
    /// The secret that he has shown; `None` when he has shown a certificate.
    secret: Option<SecretDigest>,
    /// Its id, as the names of his requests begin.
    pub id_text: String,
}

impl FoundKey {
    pub fn new(key: ApiKey, secret: Option<SecretDigest>) -> Self {
        let id_text = key.id.to_string();
        Self { key, secret, id_text }
    }
}

impl Deref for FoundKey {
    type Target = ApiKey;

    fn deref(&self) -> &ApiKey {
        &self.key
    }
}

/// The id and the secret of a key as a call carries it.
pub fn parse(text: &str) -> Option<(KeyId, &str)> {
    let text = text.strip_prefix(PREFIX)?;
    let (id, secret) = text.split_at_checked(text.len().checked_sub(SECRET_LEN)?)?;
    Some((id.strip_suffix('_')?.parse().ok()?, secret))
}

/// Whether a key counts at this time, for who has shown this secret, or needs none.
fn counts(key: &ApiKey, shown: Option<SecretDigest>, now_ms: u64) -> bool {
    let is_own = shown.is_none_or(|shown| {
        let is = |known: &SecretDigest| bool::from(known.0.ct_eq(&shown.0));
        let earlier = key.previous.iter();
        let is_earlier =
            earlier.filter(|(_, until_ms)| now_ms < *until_ms).any(|(known, _)| is(known));
        is(&key.secret) || is_earlier
    });
    is_own && !key.has_ended(now_ms)
}

/// A secret that nobody can guess, as calls carry it, and its digest.
pub fn new_secret(id: KeyId) -> (Secret, SecretDigest) {
    let bits = [rand::random::<u128>(), rand::random::<u128>()];
    let secret = format!("{:032x}{:032x}", bits[0], bits[1]);
    let digest = digest_of(&secret);
    (Secret::new(format!("{PREFIX}{id}_{secret}")), digest)
}

fn digest_of(secret: &str) -> SecretDigest {
    SecretDigest(sha256(secret))
}

/// The SHA-256 of a text.
pub fn sha256(text: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    hash
}

/// The wall clock, in milliseconds since 1970.
pub fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ratequeue_limiter::KeyName;

    use super::*;

    fn key(id: KeyId, secret: SecretDigest) -> ApiKey {
        ApiKey {
            id,
            name: KeyName::new("k").unwrap(),
            scopes: [].into(),
            requests_per_s: Some(2),
            secret,
            previous: Vec::new(),
            created_at_ms: 0,
            expires_at_ms: None,
        }
    }

    #[test]
    fn a_key_counts_by_its_secrets_and_its_time() {
        let id = KeyId(7);
        let ((old, old_digest), (new, new_digest)) = (new_secret(id), new_secret(id));
        let counts = |text: &Secret, key: &ApiKey, now_ms| {
            let (of, secret) = parse(text.expose()).unwrap();
            of == id && counts(key, Some(digest_of(secret)), now_ms)
        };

        let first = key(id, old_digest);
        assert!(counts(&old, &first, 5) && !counts(&new, &first, 5));
        let rotated = ApiKey { previous: vec![(old_digest, 10)], ..key(id, new_digest) };
        assert!(counts(&new, &rotated, 9) && counts(&old, &rotated, 9));
        assert!(counts(&new, &rotated, 10) && !counts(&old, &rotated, 10));
        let ending = ApiKey { expires_at_ms: Some(8), ..rotated };
        assert!(counts(&new, &ending, 7) && !counts(&new, &ending, 8));
    }

    #[test]
    fn what_is_no_key_is_none() {
        let (good, _) = new_secret(KeyId(1));
        assert_eq!(good.expose().len(), 84);
        assert!(!format!("{good:?}").contains("rq_"));
        for bad in ["", "rq_", "rq_1_2", &good.expose()[1..], &good.expose()[..83]] {
            assert!(parse(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn a_key_is_found_again_by_what_was_shown() {
        let recent = Recent::new();
        let [first, other] = ["a", "b"].map(|text| recent.tag(text));
        assert_ne!(first, Recent::new().tag("a"), "a tag says nothing elsewhere");
        let remember = |id, tag| {
            let key = key(KeyId(id), SecretDigest([0; 32]));
            recent.remember(tag, Arc::new(FoundKey::new(key, None)));
        };

        assert!(recent.find(first).is_none());
        remember(1, first);
        assert_eq!(recent.find(recent.tag("a")).unwrap().id, KeyId(1));
        assert!(recent.find(other).is_none());

        (0..API_KEYS_MAX as u64 + 2).for_each(|id| remember(id, id.into()));
        assert!(recent.keys.lock().len() <= API_KEYS_MAX);
    }

    #[test]
    fn a_key_calls_as_often_as_it_says_and_leaves_room_for_others() {
        let (ring, key) = (Keyring::new(4, 4), key(KeyId(1), SecretDigest([0; 32])));
        let first = ring.admit(&key).unwrap();
        drop(ring.admit(&key).unwrap());
        let refused = ring.admit(&key).unwrap_err();
        assert!(
            matches!(refused, NotAdmitted::TooOften(wait) if wait <= Duration::from_millis(500))
        );
        drop(first);

        let unbound = ApiKey { id: KeyId(2), requests_per_s: None, ..key };
        let calls = [(); 3].map(|()| ring.admit(&unbound).unwrap());
        assert_eq!(ring.admit(&unbound).unwrap_err(), NotAdmitted::TooMany);
        drop(calls);
        assert!(ring.admit(&unbound).is_ok());
        assert!(ring.calls.is_empty(), "who does not call is not remembered");
    }
}
