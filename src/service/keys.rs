//! API keys: who calls, and making, rotating and revoking keys.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_api::Secret;
use ratequeue_limiter::{
    Action, ApiKey, ChangeKey, Command, KeyChange, KeyId, KeyName, NamePattern, Refusal, Reply,
    RequestId, Scope,
};
use ratequeue_raft::{Group, SubmitError};
use tokio::time::{Instant, sleep};

use super::error::{Cause, ServiceError};
use super::router::decided;
use super::{Decided, Service};
use crate::auth::caller::{Caller, Denied};
use crate::auth::keyring::{new_secret, unix_ms};
use crate::auth::quotas::KeyQuota;
use crate::node::{Member, Origin};

/// Pause between two tries to make a key in a cluster that does not decide yet.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// What a call shows of who makes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credentials<'a> {
    Nothing,
    /// An API key, as its caller has written it.
    Key(&'a str),
    /// A certificate that stands for this API key.
    Certificate(KeyId),
}

/// What a new API key shall be.
#[derive(Debug, Clone)]
pub struct KeyDraft {
    pub name: KeyName,
    pub scopes: Arc<[Scope]>,
    pub requests_per_s: Option<u32>,
    pub lives: Option<Duration>,
}

impl KeyDraft {
    /// A key that allows everything.
    pub fn administrator() -> Option<Self> {
        let actions = [Action::Acquire, Action::Read, Action::Resources, Action::Cluster];
        let all = NamePattern::new("*").ok()?;
        let scopes = actions.map(|action| Scope { action, resources: vec![all.clone()] });
        let name = KeyName::new("administrator").ok()?;
        Some(Self { name, scopes: scopes.into(), requests_per_s: None, lives: None })
    }
}

impl Service {
    /// Whether callers need an API key here.
    pub fn requires_keys(&self) -> bool {
        self.node.options.requires_keys
    }

    /// Whether the metrics are shown to callers without one.
    pub fn opens_metrics(&self) -> bool {
        self.node.options.opens_metrics
    }

    /// Whether the web pages of this origin may call, wherever they are from.
    pub fn allows_origin(&self, origin: &str) -> bool {
        self.origins().iter().any(|allowed| allowed.as_str() == origin)
    }

    /// The origins whose web pages may call.
    pub fn origins(&self) -> &[Origin] {
        &self.node.options.origins
    }

    /// Who calls, by what the call shows; and its admission, which lasts until it is
    /// dropped.
    ///
    /// # Errors
    /// When there is none, or it does not count; and when it calls too often.
    pub async fn authenticate(
        &self,
        shown: Credentials<'_>,
        is_relayed: bool,
    ) -> Result<(Caller, Option<KeyQuota>), ServiceError> {
        let Some(member) = self.protected() else { return Ok((Caller::Anybody, None)) };
        if self.waits_for_nodes() {
            // It waits for its nodes, and there is nothing to call but what brings them.
            return Ok((Caller::FirstComer, None));
        }
        let (keyring, global) = (&self.node.keyring, &member.global);
        let known = match shown {
            Credentials::Key(text) => keyring.find(global, text).await?,
            Credentials::Certificate(id) => keyring.find_by_id(global, id).await?,
            Credentials::Nothing => None,
        };
        let key = match known {
            Some(key) => key,
            None if has_keys(global) => {
                return Err(Cause::from(Denied::Unauthenticated).into());
            }
            // What he shows is of another cluster.
            None => return Ok((Caller::FirstComer, None)),
        };

        let caller = Caller::Key(key);
        // A relayed call has its place at the node to which it came.
        let admitted = if is_relayed { None } else { self.admit(&caller)? };
        Ok((caller, admitted))
    }

    /// Admits one more call of a caller, until what is given is dropped.
    ///
    /// # Errors
    /// When its API key calls too often, or has too many calls under way.
    pub fn admit(&self, caller: &Caller) -> Result<Option<KeyQuota>, ServiceError> {
        let Caller::Key(key) = caller else { return Ok(None) };
        let admitted = self.node.keyring.admit(key);
        admitted.map(Some).map_err(|not| Cause::from(Denied::from(not)).into())
    }

    /// Whether a caller is still what it was found to be. A key may have been revoked since, and
    /// the node have become part of a cluster.
    pub fn counts(&self, caller: &Caller) -> bool {
        match (caller, self.protected()) {
            (Caller::Anybody, protected) => protected.is_none(),
            (Caller::FirstComer | Caller::Key(_), None) => true,
            (Caller::FirstComer, Some(member)) => !self.is_keyed(&member.global),
            (Caller::Key(key), Some(member)) => self.node.keyring.counts(&member.global, key),
        }
    }

    /// Whether one more call without a key that counts may be written down.
    pub fn tells_denial(&self) -> bool {
        self.node.keyring.tells_denial()
    }

    /// Whether the cluster begins with a backup, and some of its nodes have not come yet.
    pub fn waits_for_nodes(&self) -> bool {
        self.node.member().is_some() && self.node.joined_member().is_err()
    }

    /// Whether who has no key is refused. While a restored cluster waits for its nodes, there is
    /// nothing to call but what brings them.
    fn is_keyed(&self, global: &Group) -> bool {
        has_keys(global) && !self.waits_for_nodes()
    }

    /// What keys protect here. A node that is part of no cluster has nothing that could be.
    fn protected(&self) -> Option<&Member> {
        self.node.member().filter(|_| self.requires_keys())
    }

    /// Makes an API key, and its secret, which is kept nowhere. `is_first`: only if there is no
    /// other.
    ///
    /// # Errors
    /// When there are too many, or the global group cannot be asked.
    pub async fn create_key(
        &self,
        request: RequestId,
        draft: KeyDraft,
        is_first: bool,
    ) -> Result<Decided<(Arc<ApiKey>, Secret)>, ServiceError> {
        let id = KeyId(rand::random());
        let (secret, digest) = new_secret(id);
        let now_ms = unix_ms();
        let lives_ms =
            draft.lives.map(|lives| u64::try_from(lives.as_millis()).unwrap_or(u64::MAX));
        let key = Arc::new(ApiKey {
            id,
            name: draft.name,
            scopes: draft.scopes,
            requests_per_s: draft.requests_per_s,
            secret: digest,
            previous: Vec::new(),
            created_at_ms: now_ms,
            expires_at_ms: lives_ms.map(|lives_ms| now_ms.saturating_add(lives_ms)),
        });

        let made = self.change_key(request, KeyChange::Create { key, is_first }).await?;
        if made.value.secret != digest {
            return Err(Cause::from(Denied::KeyToldBefore(made.value.id)).into());
        }
        Ok(made.map(|key| (key, secret)))
    }

    /// Gives an API key a new secret; the present one counts for a while longer.
    ///
    /// # Errors
    /// When there is no such key, or the global group cannot be asked.
    pub async fn rotate_key(
        &self,
        request: RequestId,
        id: KeyId,
        overlap: Duration,
    ) -> Result<Decided<(Arc<ApiKey>, Secret)>, ServiceError> {
        let (secret, digest) = new_secret(id);
        let overlap_ms = u64::try_from(overlap.as_millis()).unwrap_or(u64::MAX);
        let now_ms = unix_ms();
        let previous_until_ms = now_ms.saturating_add(overlap_ms);
        let change = KeyChange::Rotate { id, secret: digest, now_ms, previous_until_ms };

        let rotated = self.change_key(request, change).await?;
        if rotated.value.secret != digest {
            return Err(Cause::from(Denied::KeyToldBefore(id)).into());
        }
        Ok(rotated.map(|key| (key, secret)))
    }

    /// Ends an API key: no call with it succeeds where this is applied.
    ///
    /// # Errors
    /// When there is no such key, or the global group cannot be asked.
    pub async fn revoke_key(
        &self,
        request: RequestId,
        id: KeyId,
    ) -> Result<Decided<Arc<ApiKey>>, ServiceError> {
        self.change_key(request, KeyChange::Revoke(id)).await
    }

    /// Up to `max` API keys in the order of their ids, read linearizably.
    ///
    /// # Errors
    /// When the global group cannot be asked.
    pub async fn api_keys(
        &self,
        after: Option<KeyId>,
        max: usize,
    ) -> Result<Vec<ApiKey>, ServiceError> {
        let global = &self.node.joined_member()?.global;
        global.read_barrier().await?;
        Ok(global.read(|state| state.api_keys(after, max)))
    }

    /// Makes an API key that allows everything, for whoever runs this process. `is_first`: only if
    /// there is no key, and nothing when there is one.
    ///
    /// # Errors
    /// When the cluster does not come to decide `within` this time.
    pub async fn administrator_key(
        &self,
        is_first: bool,
        within: Duration,
    ) -> Result<Option<Secret>, ServiceError> {
        let until = Instant::now() + within;
        let request = RequestId::new(&format!("admin-{:032x}", rand::random::<u128>()))
            .map_err(|_| ServiceError::contradiction())?;
        let draft = KeyDraft::administrator().ok_or_else(ServiceError::contradiction)?;

        loop {
            // A disk that is full takes no command, and a node with a key needs none.
            if is_first && self.knows_keys().await {
                return Ok(None);
            }
            let error = match self.create_key(request.clone(), draft.clone(), is_first).await {
                Ok(made) => return Ok(Some(made.value.1)),
                Err(error) => error,
            };
            if matches!(&*error.cause, Cause::Refused(Refusal::KeysExist)) {
                return Ok(None);
            }

            let is_early = matches!(
                &*error.cause,
                Cause::NotJoined
                    | Cause::Unavailable(
                        SubmitError::FeatureNotEnabled { .. } | SubmitError::NoQuorum
                    )
            );
            if !is_early || Instant::now() >= until {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether the cluster has API keys, as far as this node knows.
    pub fn has_keys(&self) -> bool {
        self.node.member().is_some_and(|member| has_keys(&member.global))
    }

    async fn knows_keys(&self) -> bool {
        let Some(member) = self.node.member() else { return false };
        member.global.read_barrier().await.is_ok() && self.has_keys()
    }

    async fn change_key(
        &self,
        request: RequestId,
        change: KeyChange,
    ) -> Result<Decided<Arc<ApiKey>>, ServiceError> {
        let Member { global, .. } = self.node.joined_member()?;
        let command = Command::ChangeKey(ChangeKey { request, change });
        let (reply, index) = decided(global.submit(command).await?)?;
        let Reply::Key(key) = reply else { return Err(ServiceError::contradiction()) };
        Ok(Decided { value: key, group: global.clone(), index })
    }
}

fn has_keys(global: &Group) -> bool {
    global.read(|state| state.has_api_keys())
}
