//! Commands that create, rotate and revoke API keys.

use std::sync::Arc;

use crate::caps;
use crate::model::api_key::{Action, ApiKey, KeyId, SecretDigest};
use crate::model::command::{ChangeKey, KeyChange};
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::state::store::records::RecordKey;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn change_key(&mut self, entry: &mut Entry, change: ChangeKey) -> Outcome {
        let body = change.body();
        self.once(entry, change.request, body, |state, _| {
            let key = match change.change {
                KeyChange::Create { key, is_first } => state.create_key(&key, is_first),
                KeyChange::Rotate { id, secret, now_ms, previous_until_ms } => {
                    state.rotate_key(id, secret, now_ms, previous_until_ms)
                }
                KeyChange::Revoke(id) => state.revoke_key(id, None),
                KeyChange::RevokeAt { id, now_ms } => state.revoke_key(id, Some(now_ms)),
            };
            key.map(|key| Reply::Key(Arc::new(key)))
        })
    }

    fn create_key(&mut self, key: &ApiKey, is_first: bool) -> Result<ApiKey, Refusal> {
        if is_first && self.has_api_keys() {
            return Err(Refusal::KeysExist);
        }
        if self.records.api_keys.len() >= caps::API_KEYS_MAX {
            self.forget_ended_keys(key.created_at_ms);
        }
        let keys = &mut self.records.api_keys;
        if keys.len() >= caps::API_KEYS_MAX {
            return Err(Refusal::TooManyKeys);
        }
        // Ids are 64 random bits, so a duplicate means a faulty retry.
        if keys.contains_key(&key.id.0) {
            return Err(Refusal::IdempotencyConflict);
        }
        let record = self.records.changes.create(RecordKey::ApiKey(key.id.0), key.clone());
        keys.insert(key.id.0, record);
        Ok(key.clone())
    }

    /// Gives a key a new secret. Previous secrets stay valid as promised, so a rotation whose
    /// response was lost can safely be repeated.
    fn rotate_key(
        &mut self,
        id: KeyId,
        secret: SecretDigest,
        now_ms: u64,
        previous_until_ms: u64,
    ) -> Result<ApiKey, Refusal> {
        let key = self.records.api_keys.get_mut(&id.0).filter(|key| !key.is_revoked());
        let key = key.ok_or(Refusal::KeyNotFound)?;
        let counts = |until_ms: u64| until_ms > now_ms;
        let mut previous = Vec::new();
        if counts(previous_until_ms) {
            previous.extend(key.previous.iter().filter(|(_, until_ms)| counts(*until_ms)));
            previous.push((key.secret, previous_until_ms));
        }
        if previous.len() > caps::KEY_PREVIOUS_MAX {
            return Err(Refusal::TooManySecrets);
        }

        let key = self.records.changes.edit(RecordKey::ApiKey(id.0), key);
        (key.secret, key.previous) = (secret, previous);
        Ok(key.clone())
    }

    /// Evicts expired and revoked keys.
    fn forget_ended_keys(&mut self, now_ms: u64) {
        let keys = self.records.api_keys.iter();
        let ended: Vec<_> =
            keys.filter(|(_, key)| key.is_evictable(now_ms)).map(|(id, _)| *id).collect();
        for id in ended {
            if let Some(key) = self.records.api_keys.remove(&id) {
                self.records.changes.remove(RecordKey::ApiKey(id), key);
            }
        }
    }

    /// Revokes a key. With the time, the record stays as a tombstone, so that a node without a
    /// quorum can tell a revoked key from one that it has not heard of yet.
    fn revoke_key(&mut self, id: KeyId, now_ms: Option<u64>) -> Result<ApiKey, Refusal> {
        let keys = &mut self.records.api_keys;
        let key = keys.get(&id.0).filter(|key| !key.is_revoked()).ok_or(Refusal::KeyNotFound)?;
        let is_successor = |other: &ApiKey| {
            other.id != id
                && other.allows_on_some(Action::Cluster)
                && !now_ms.is_some_and(|now_ms| other.has_ended(now_ms))
        };
        if key.allows_on_some(Action::Cluster) && !keys.values().any(|other| is_successor(other)) {
            return Err(Refusal::LastAdministrator);
        }

        let revoked = (**key).clone();
        if let (Some(_), Some(key)) = (now_ms, keys.get_mut(&id.0)) {
            let key = self.records.changes.edit(RecordKey::ApiKey(id.0), key);
            (key.expires_at_ms, key.scopes) = (Some(0), Arc::default());
        } else if let Some(key) = keys.remove(&id.0) {
            self.records.changes.remove(RecordKey::ApiKey(id.0), key);
        }
        Ok(revoked)
    }
}
