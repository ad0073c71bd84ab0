//! Authentication of requests, and creation, rotation and revocation of API keys.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_api::Secret;
use ratequeue_limiter::{
    Action, ApiKey, ChangeKey, Command, KeyChange, KeyId, KeyName, LeaseId, NamePattern, Refusal,
    Reply, RequestId, Scope, SecretDigest, State,
};
use ratequeue_raft::{Group, SubmitError};
use tokio::time::{Instant, sleep};

use super::error::{Cause, ServiceError};
use super::router::decided;
use super::{Decided, Service};
use crate::auth::keyring::{has_expired, unix_ms};
use crate::auth::{Caller, Credentials, Denied, KeySlot, Traffic, secret};
use crate::node::NodeOptions;

/// The delay between attempts to create a key while the cluster is starting.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often a long-running request checks that its key is still valid.
const VALIDITY_INTERVAL: Duration = Duration::from_millis(500);

/// The settings of a new API key.
#[derive(Debug, Clone)]
pub struct KeyDraft {
    pub name: KeyName,
    pub scopes: Arc<[Scope]>,
    pub requests_per_s: Option<u32>,
    pub lifetime: Option<Duration>,
}

impl KeyDraft {
    /// Returns a key with every scope and no expiry.
    fn administrator() -> Option<Self> {
        let actions = [Action::Acquire, Action::Read, Action::Resources, Action::Cluster];
        let all = NamePattern::new("*").ok()?;
        let scopes = actions.map(|action| Scope { action, resources: vec![all.clone()] });
        let name = KeyName::new("administrator").ok()?;
        Some(Self { name, scopes: scopes.into(), requests_per_s: None, lifetime: None })
    }

    fn into_key(self, id: KeyId, secret: SecretDigest) -> Arc<ApiKey> {
        let now_ms = unix_ms();
        Arc::new(ApiKey {
            id,
            name: self.name,
            scopes: self.scopes,
            requests_per_s: self.requests_per_s,
            secret,
            previous: Vec::new(),
            created_at_ms: now_ms,
            expires_at_ms: self.lifetime.map(|lifetime| after(now_ms, lifetime)),
        })
    }
}

impl From<Denied> for ServiceError {
    fn from(denied: Denied) -> Self {
        Cause::Denied(denied).into()
    }
}

impl Service {
    /// Returns the options that the node was started with.
    pub fn options(&self) -> &NodeOptions {
        &self.node.options
    }

    /// Returns true if clients need an API key.
    pub fn requires_keys(&self) -> bool {
        self.node.requires_keys()
    }

    /// Waits until this node knows whether it requires keys. `creates_key` insists on that.
    ///
    /// # Errors
    /// The node has not caught up with the global group.
    pub async fn await_keys(&self, creates_key: bool) -> Result<(), ServiceError> {
        if self.node.may_have_missed_keys() {
            // Boxed to keep the common future small.
            Box::pin(self.node.catch_up_on_keys(creates_key)).await?;
        }
        Ok(())
    }

    /// Checks that a client without a key may create the first one, as the last step of a bootstrap.
    pub async fn check_first_key(&self) -> Result<(), ServiceError> {
        if self.options().admin_key.is_some() {
            // The first key is the operator's, so no client may take its place. Install it now, so
            // that it works as soon as `cluster init` returns.
            self.administrator_key(true, Duration::ZERO).await?;
        } else if self.node.is_bootstrapped_by_client() {
            return Ok(());
        }
        Err(Denied::Unauthenticated.into())
    }

    /// Identifies the client of a request.
    ///
    /// # Errors
    /// If a key is required and is missing or invalid, or cannot be verified without a quorum.
    pub async fn authenticate(&self, credentials: Credentials<'_>) -> Result<Caller, ServiceError> {
        let Some(global) = self.key_store() else {
            let key = self.global().and_then(|global| credentials.verify_locally(global));
            return Ok(Caller::Unrestricted(key.map(|key| key.id)));
        };
        if self.awaits_restored_nodes() {
            // Only the bootstrap routes work in this state.
            return Ok(Caller::Bootstrap);
        }
        let round_trip = self.options().cluster.round_trip();
        match self.node.keyring.verify(global, credentials, round_trip).await? {
            Some(key) => Ok(Caller::Key(key)),
            None if self.has_keys() => Err(credentials
                .expired_key(global)
                .map_or(Denied::Unauthenticated, Denied::Expired)
                .into()),
            // A key, if one was presented, belongs to another cluster.
            None => Ok(Caller::Bootstrap),
        }
    }

    /// Returns false once the caller's key is revoked or expired, or once a caller without a key
    /// needs one.
    pub fn is_valid(&self, caller: &Caller) -> bool {
        let Some(global) = self.key_store() else { return true };
        match caller {
            Caller::Unrestricted(_) => false,
            Caller::Bootstrap => !self.has_keys() || self.awaits_restored_nodes(),
            Caller::Key(key) => key.is_still_valid(global),
        }
    }

    /// Returns false if keys are enforced and the key with this id is revoked or expired.
    pub fn is_key_valid(&self, id: KeyId) -> bool {
        let is_valid = |global| Credentials::Certificate(id).verify_locally(global).is_some();
        self.key_store().is_none_or(is_valid)
    }

    /// Resolves within [`VALIDITY_INTERVAL`] after [`Self::is_valid`] becomes false.
    pub async fn invalidated(&self, caller: &Caller) {
        if !self.requires_keys() {
            return std::future::pending().await;
        }
        while self.is_valid(caller) {
            sleep(VALIDITY_INTERVAL).await;
        }
    }

    /// Counts a request against the quotas of its key until the slot is dropped.
    pub fn admit_as(
        &self,
        caller: &Caller,
        traffic: Traffic,
    ) -> Result<Option<KeySlot>, ServiceError> {
        let Some(key) = caller.key() else { return Ok(None) };
        Ok(self.node.keyring.quotas.admit(key, traffic).map_err(Denied::from)?)
    }

    /// Like [`Self::admit_as`], for an extend or a release.
    pub fn admit_lease_update(
        &self,
        caller: &Caller,
        group: &str,
        lease: LeaseId,
    ) -> Result<Option<KeySlot>, ServiceError> {
        let is_own = self.is_own_lease(caller, group, lease);
        self.admit_as(caller, if is_own { Traffic::OwnLeaseUpdate } else { Traffic::LeaseUpdate })
    }

    /// Counts a request that already has a slot against the rate of its key.
    pub fn admit_rate(&self, caller: &Caller, traffic: Traffic) -> Result<(), ServiceError> {
        let Some(key) = caller.key() else { return Ok(()) };
        Ok(self.node.keyring.quotas.admit_rate(key, traffic).map_err(Denied::from)?)
    }

    /// The class of an acquire. One that repeats the idempotency key of a live lease is a poll.
    pub fn acquire_traffic(&self, caller: &Caller, key: &RequestId) -> Traffic {
        let has_rate = caller.key().is_some_and(|key| key.requests_per_s.is_some());
        let is_poll = self.node.member().filter(|_| has_rate).is_some_and(|member| {
            let request = caller.name_request(key);
            member.groups().iter().any(|group| group.read(|state| state.is_live_request(&request)))
        });
        if is_poll { Traffic::OwnLeaseRead } else { Traffic::General }
    }

    /// Counts an event stream against the share of its key until the slot is dropped.
    pub fn admit_stream(&self, caller: &Caller) -> Result<Option<KeySlot>, ServiceError> {
        let slot = caller.key().map(|key| self.node.keyring.quotas.admit_stream(key.id));
        Ok(slot.transpose().map_err(Denied::from)?)
    }

    /// Returns true if the lease is in a group of this node and belongs to the caller's key.
    pub fn is_own_lease(&self, caller: &Caller, group: &str, lease: LeaseId) -> bool {
        let group = caller.key().and_then(|_| self.node.member()?.group_of(group));
        let is_own = |state: &State| match state.lease_request(lease) {
            Some((request, resource)) => caller.owns(&request, &resource),
            None => state.is_unsettled(lease, caller.key_id()),
        };
        group.is_some_and(|group| group.read(is_own))
    }

    /// Returns true if one more denied request may be written to the audit log.
    pub fn may_log_denial(&self) -> bool {
        self.node.keyring.quotas.may_log_denial()
    }

    /// Returns true while a cluster that is being restored from a backup lacks some of its nodes.
    pub fn awaits_restored_nodes(&self) -> bool {
        self.node.member().is_some() && self.node.waits_for_restored_nodes()
    }

    /// Returns true if this node has applied the creation of any key.
    pub fn has_keys(&self) -> bool {
        self.global().is_some_and(|global| global.read(|state| state.has_api_keys()))
    }

    fn global(&self) -> Option<&Group> {
        self.node.member().map(|member| &member.global)
    }

    /// Returns the group that stores the keys, if they are enforced. A node that has not joined a
    /// cluster has nothing to protect.
    fn key_store(&self) -> Option<&Group> {
        self.global().filter(|_| self.requires_keys())
    }

    /// Creates an API key and returns its secret, which is not stored. With `is_first`, fails if
    /// the cluster already has a key.
    pub async fn create_key(
        &self,
        request: RequestId,
        draft: KeyDraft,
        is_first: bool,
    ) -> Result<Decided<(Arc<ApiKey>, Secret)>, ServiceError> {
        let id = KeyId(rand::random());
        let (secret, digest) = secret::generate(id);
        let change = KeyChange::Create { key: draft.into_key(id, digest), is_first };
        with_secret(self.change_key(request, change).await?, secret, digest)
    }

    /// Gives an API key a new secret, unless it has expired. The current one stays valid for `overlap`.
    pub async fn rotate_key(
        &self,
        request: RequestId,
        id: KeyId,
        overlap: Duration,
    ) -> Result<Decided<(Arc<ApiKey>, Secret)>, ServiceError> {
        let global = &self.node.joined_member()?.global;
        if global.read(|state| state.api_key(id).is_none()) {
            // Another node may have just created it.
            global.read_barrier().await?;
        }
        if global.read(|state| state.api_key(id).is_some_and(has_expired)) {
            return Err(Denied::RotationOfExpired(id).into());
        }
        let (secret, digest) = secret::generate(id);
        let now_ms = unix_ms();
        let previous_until_ms = after(now_ms, overlap);
        let change = KeyChange::Rotate { id, secret: digest, now_ms, previous_until_ms };
        with_secret(self.change_key(request, change).await?, secret, digest)
    }

    /// Revokes an API key. Each node rejects it from the moment it applies the entry.
    pub async fn revoke_key(
        &self,
        request: RequestId,
        id: KeyId,
    ) -> Result<Decided<Arc<ApiKey>>, ServiceError> {
        self.change_key(request, KeyChange::RevokeAt { id, now_ms: unix_ms() }).await
    }

    /// Lists up to `max` API keys in order of id. The read is linearizable.
    pub async fn api_keys(
        &self,
        after: Option<KeyId>,
        max: usize,
    ) -> Result<Vec<ApiKey>, ServiceError> {
        let global = &self.node.joined_member()?.global;
        global.read_barrier().await?;
        Ok(global.read(|state| state.api_keys(after, max)))
    }

    /// Creates a key with every scope for the operator of this process, retrying for up to
    /// `timeout` while the cluster starts.
    ///
    /// With `is_first`, does nothing if the cluster already has a key, and prefers the key of
    /// `--admin-key-file`. Returns the key only if it was generated here.
    pub async fn administrator_key(
        &self,
        is_first: bool,
        timeout: Duration,
    ) -> Result<Option<Secret>, ServiceError> {
        let deadline = Instant::now() + timeout;
        let request = RequestId::new(&format!("admin-{:032x}", rand::random::<u128>()))
            .map_err(|_| ServiceError::unexpected_reply())?;
        let draft = KeyDraft::administrator().ok_or_else(ServiceError::unexpected_reply)?;
        let supplied = self.options().admin_key.clone().filter(|_| is_first);
        let is_generated = supplied.is_none();
        let text = supplied.unwrap_or_else(|| secret::generate(KeyId(rand::random())).0);
        let (id, digest) =
            secret::parse(text.expose()).ok_or_else(ServiceError::unexpected_reply)?;
        let key = draft.into_key(id, digest);

        loop {
            // Read first, so that a node with keys can start on a disk too full for a command.
            if is_first && self.has_keys_linearizable().await {
                // An attempt with an unknown outcome may have created it.
                return Ok((is_generated && self.is_administrator(&text)).then_some(text));
            }
            let change = KeyChange::Create { key: Arc::clone(&key), is_first };
            let Err(error) = self.change_key(request.clone(), change).await else {
                return Ok(is_generated.then_some(text));
            };
            if matches!(&*error.cause, Cause::Refused(Refusal::KeysExist)) {
                return Ok(None);
            }
            let is_temporary = matches!(
                &*error.cause,
                Cause::NotJoined
                    | Cause::Unavailable(
                        SubmitError::FeatureNotEnabled { .. }
                            | SubmitError::NoQuorum
                            | SubmitError::UnknownOutcome
                    )
            );
            if !is_temporary || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns true if a key is valid on this node's replica, and has the scope `cluster`.
    pub fn is_administrator(&self, key: &Secret) -> bool {
        let key = self.global().and_then(|it| Credentials::Key(key.expose()).verify_locally(it));
        key.is_some_and(|key| key.allows_on_some(Action::Cluster))
    }

    /// Tries to apply all acknowledged changes of keys, and returns true on success.
    pub async fn catch_up_on_keys(&self) -> bool {
        let Some(global) = self.global() else { return false };
        global.read_barrier().await.is_ok()
    }

    async fn has_keys_linearizable(&self) -> bool {
        self.catch_up_on_keys().await && self.has_keys()
    }

    async fn change_key(
        &self,
        request: RequestId,
        change: KeyChange,
    ) -> Result<Decided<Arc<ApiKey>>, ServiceError> {
        let global = &self.node.joined_member()?.global;
        let command = Command::ChangeKey(ChangeKey { request, change });
        let (reply, index) = decided(global.submit(command).await?)?;
        let Reply::Key(key) = reply else { return Err(ServiceError::unexpected_reply()) };
        if let Some(index) = index {
            // The client's next request to this node should see the change. A node that lags for
            // longer still reports it, because it has taken effect.
            let _ = global.wait_applied(index).await;
        }
        Ok(Decided::new(key, global, index))
    }
}

/// Pairs a changed key with its new secret. Fails if the change was a retry, whose stored result
/// has the secret of the first attempt.
fn with_secret(
    changed: Decided<Arc<ApiKey>>,
    secret: Secret,
    digest: SecretDigest,
) -> Result<Decided<(Arc<ApiKey>, Secret)>, ServiceError> {
    if changed.value.secret != digest {
        return Err(Denied::SecretAlreadyReturned(changed.value.id).into());
    }
    Ok(changed.map(|key| (key, secret)))
}

fn after(now_ms: u64, duration: Duration) -> u64 {
    now_ms.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
