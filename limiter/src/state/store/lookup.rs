//! Looks up resources by name, and earlier requests by idempotency key.
//!
//! A retry must have the same body as the first attempt. The body of a request is the hash of its
//! stored form, which is stable across versions (see `model/stored.rs`).

use crate::model::api_key::ApiKey;
use crate::model::command::{ChangeKey, KeyChange};
use crate::model::hash::hash_of;
use crate::model::ids::ResourceId;
use crate::model::name::{RequestId, ResourceName};
use crate::state::State;
use crate::state::store::indexes::Retained;

impl ChangeKey {
    /// Hashes the request without the random id and secret, which differ on every retry.
    pub(crate) fn body(&self) -> u64 {
        let Self { request, change } = self;
        match change {
            KeyChange::Create { key, is_first } => {
                let ApiKey { name, scopes, requests_per_s, .. } = &**key;
                hash_of(&(request, 0_u8, name, scopes, requests_per_s, is_first))
            }
            KeyChange::Rotate { id, .. } => hash_of(&(request, 1_u8, id)),
            KeyChange::Revoke(id) | KeyChange::RevokeAt { id, .. } => hash_of(&(request, 2_u8, id)),
        }
    }
}

impl State {
    pub(crate) fn find_resource(&self, name: &ResourceName) -> Option<ResourceId> {
        self.find_named(name.as_str())
    }

    /// Like [`State::find_resource`], for text that has not been validated.
    pub(crate) fn find_named(&self, name: &str) -> Option<ResourceId> {
        let is = |id| {
            self.records.resources.name(ResourceId(id)).is_some_and(|own| own.as_str() == name)
        };
        self.indexes.name_index.find(self.indexes.name_index.hash(name), is).map(ResourceId)
    }

    /// Finds the lease or change with this request id.
    pub(crate) fn find_request(&self, request: &RequestId) -> Option<Retained> {
        let is = |number: u64| match Retained::from_number(number) {
            Retained::Lease(seq) => {
                self.records.leases.get(seq).is_some_and(|lease| lease.request == *request)
            }
            Retained::Change(id) => {
                self.records.remembered.get(id).is_some_and(|change| change.request == *request)
            }
        };
        let requests = &self.indexes.requests;
        requests.find(requests.hash(request.as_str()), is).map(Retained::from_number)
    }
}
