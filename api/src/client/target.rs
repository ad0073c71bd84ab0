//! The request of an acquire, which all its attempts and its cleanup repeat.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;

use super::attempt::{Request, TimeShare};
use super::batch::Item;
use super::ending::Unused;
use super::nodes::{group_subject, subject_of};
use super::resources::resource_path;
use super::{Client, ClientError};
use crate::acquire::{AcquireItem, AcquireRequest, PoolRequest};
use crate::lease::{Lease, LeaseState};

#[derive(Debug, Clone)]
pub(super) struct Target {
    pub client: Client,
    /// One resource, or the members of a pool.
    pub resources: Vec<String>,
    path: String,
    subject: Option<String>,
    pub key: String,
    pub unused: Arc<Unused>,
    pub request: AcquireRequest,
}

impl Target {
    pub fn new(
        client: &Client,
        resources: Vec<String>,
        request: AcquireRequest,
        key: Option<String>,
    ) -> Self {
        let (is_shared, key) = (key.is_some(), key.unwrap_or_else(Client::new_key));
        let unused =
            Arc::new(Unused { load: request.load.clone(), is_shared, is_extended: false.into() });
        // The members of a pool are in one group, so they have the same leader.
        let first = resources.first().map(|name| resource_path(name, "/acquire"));
        let subject = first.as_deref().and_then(subject_of);
        let path = first.filter(|_| resources.len() == 1).unwrap_or_else(|| "/v1/acquire".into());
        Self { client: client.clone(), resources, subject, path, key, unused, request }
    }

    /// Returns the node for the next attempt.
    pub fn url(&self) -> String {
        self.client.nodes.first(self.subject.as_deref())
    }

    pub fn call(&self, hold: Duration) -> Result<Request<'_>, ClientError> {
        let hold_ms = u64::try_from(hold.as_millis()).unwrap_or(self.request.hold_ms);
        let request = AcquireRequest { hold_ms, ..self.request.clone() };
        let (path, key) = (&self.path, &self.key);
        let call = if self.resources.len() == 1 {
            Request::new(Method::POST, path, key, Some(&request), TimeShare::Half)?
        } else {
            let pool = PoolRequest::new(self.resources.clone(), request.clone());
            let call = Request::new(Method::POST, path, key, Some(&pool), TimeShare::Half)?;
            Request { subject: self.subject.clone(), ..call }
        };
        // A long poll would delay the rest of a batch.
        let item = hold.is_zero().then(|| {
            let item = AcquireItem::new(&self.resources, key, request);
            Item::new("/v1/acquire:batch", &item)
        });
        Ok(Request { hold, item: item.transpose()?, ..call })
    }

    /// Returns the expired lease that an error names, unless a duplicate may have used it. It stays
    /// billed until it is released as unused.
    pub fn expired(&self, error: &ClientError) -> Option<Lease> {
        let ClientError::Problem(problem) = error else { return None };
        let id = problem.lease.clone().filter(|_| !self.unused.is_shared)?;
        Some(Lease::new(id, self.resources.first()?.clone(), LeaseState::Expired))
    }

    /// Routes later requests for the lease's group to the resource's leader.
    pub fn prefer_group_of(&self, lease: &Lease) {
        if let Some((group, _)) = lease.id.rsplit_once('.') {
            self.client.nodes.prefer(&group_subject(group), &self.url());
        }
    }
}
