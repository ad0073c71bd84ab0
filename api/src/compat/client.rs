//! The methods of the client that have a successor, such as [`Client::request`].

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::acquire::AcquireOptions;
use crate::client::{Acquisition, Client, ClientError, Held};
use crate::lease::{AcquireRequest, Lease, ReleaseRequest, Released};
use crate::resource::{LeaseTimes, List, Queue, Resource, ResourceView};
use crate::series::StatsSeries;
use crate::watch::ResourceStats;

impl Client {
    /// Acquires a lease, waiting in the queue for up to the request's `wait_ms`, across node
    /// failures. `on_wait` is called after each poll that finds the lease still queued. On failure,
    /// or if the future is dropped, the queue position or lease is given up.
    ///
    /// The lease is not renewed; see [`Client::hold`].
    #[doc(hidden)]
    pub async fn acquire(
        &self,
        resource: &str,
        request: &AcquireRequest,
        key: &str,
        on_wait: impl FnMut(&Lease),
    ) -> Result<Lease, ClientError> {
        self.acquisition(resource, request, key).finish(on_wait).await.map(|lease| lease.base)
    }

    /// Like [`Client::acquire`], with every option of this version.
    #[doc(hidden)]
    pub async fn acquire_with(
        &self,
        resource: &str,
        options: &AcquireOptions,
        key: &str,
        on_wait: impl FnMut(&Lease),
    ) -> Result<Lease, ClientError> {
        self.acquisition_with(resource, options, key).finish(on_wait).await.map(|lease| lease.base)
    }

    /// Like [`Client::acquire_with`], from whichever of these resources can grant first. The
    /// lease's `resource` names the one that was charged.
    #[doc(hidden)]
    pub async fn acquire_any(
        &self,
        resources: &[impl AsRef<str>],
        options: &AcquireOptions,
        key: &str,
        on_wait: impl FnMut(&Lease),
    ) -> Result<Lease, ClientError> {
        self.acquisition_any(resources, options, key).finish(on_wait).await.map(|lease| lease.base)
    }

    /// Releases a lease. [`Client::release_with`] also sends provider feedback.
    #[doc(hidden)]
    pub async fn release(
        &self,
        lease: &str,
        request: &ReleaseRequest,
    ) -> Result<Released, ClientError> {
        self.release_with(lease, &request.into()).await
    }

    /// An alias of [`Client::with_ca`].
    #[doc(hidden)]
    pub fn trusting(self, ca: &Path) -> Result<Self, ClientError> {
        self.with_ca(ca)
    }

    /// An alias of [`Client::with_failover_timeout`].
    #[doc(hidden)]
    pub fn hasty(self, timeout: Duration) -> Result<Self, ClientError> {
        self.with_failover_timeout(timeout)
    }

    /// Acquires like [`Client::acquire`], and renews the lease until it is released or dropped.
    /// Requires a Tokio runtime.
    #[doc(hidden)]
    pub async fn hold(
        &self,
        resource: &str,
        request: &AcquireRequest,
        key: &str,
        on_wait: impl FnMut(&Lease),
    ) -> Result<Held, ClientError> {
        self.acquisition(resource, request, key).hold_or_give_up(on_wait).await
    }

    /// Like [`Client::hold`], with every option of this version.
    #[doc(hidden)]
    pub async fn hold_with(
        &self,
        resource: &str,
        options: &AcquireOptions,
        key: &str,
        on_wait: impl FnMut(&Lease),
    ) -> Result<Held, ClientError> {
        self.acquisition_with(resource, options, key).hold_or_give_up(on_wait).await
    }

    /// Like [`Client::hold_with`], from whichever of these resources can grant first. The lease's
    /// `resource` names the one that was charged.
    #[doc(hidden)]
    pub async fn hold_any(
        &self,
        resources: &[impl AsRef<str>],
        options: &AcquireOptions,
        key: &str,
        on_wait: impl FnMut(&Lease),
    ) -> Result<Held, ClientError> {
        self.acquisition_any(resources, options, key).hold_or_give_up(on_wait).await
    }

    /// Prepares an acquire that can be interrupted. Its timeouts start now.
    #[must_use]
    #[doc(hidden)]
    pub fn acquisition(&self, resource: &str, request: &AcquireRequest, key: &str) -> Acquisition {
        self.acquisition_with(resource, &request.clone().into(), key)
    }

    /// Like [`Client::acquisition`], with every option of this version.
    #[must_use]
    #[doc(hidden)]
    pub fn acquisition_with(
        &self,
        resource: &str,
        options: &AcquireOptions,
        key: &str,
    ) -> Acquisition {
        self.acquisition_any(&[resource], options, key)
    }

    /// Like [`Client::acquisition_with`], for whichever of up to 16 resources can grant first.
    #[must_use]
    #[doc(hidden)]
    pub fn acquisition_any(
        &self,
        resources: &[impl AsRef<str>],
        request: &AcquireOptions,
        key: &str,
    ) -> Acquisition {
        self.request_any(resources).options(request.clone()).key(key).start()
    }

    /// Creates or replaces a resource. Queue and lease settings at their default are not sent, so
    /// a server that predates one of them accepts the request.
    #[doc(hidden)]
    pub async fn put_resource(
        &self,
        name: &str,
        resource: &Resource,
    ) -> Result<ResourceView, ClientError> {
        let mut body = json!(resource);
        let defaults =
            [("queue", json!(Queue::default())), ("lease", json!(LeaseTimes::default()))];
        for (section, default) in defaults {
            if let Some(Value::Object(fields)) = body.get_mut(section) {
                fields.retain(|field, value| default.get(field) != Some(value));
            }
        }
        self.put_resource_as(name, &body).await
    }

    /// Returns a resource, or `None` if it does not exist.
    #[doc(hidden)]
    pub async fn resource(&self, name: &str) -> Result<Option<ResourceView>, ClientError> {
        self.resource_as(name).await
    }

    /// Returns one page of resources, ordered by name.
    #[doc(hidden)]
    pub async fn resources(
        &self,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<ResourceView>, ClientError> {
        self.resources_as(limit, cursor).await
    }

    /// Returns per-second statistics of the last minute, as one node saw them, for the `limit`
    /// resources with the longest queues. `region` is a region or `global`; without it, both groups
    /// of that node are included.
    #[doc(hidden)]
    pub async fn last_minute(
        &self,
        region: Option<&str>,
        limit: u64,
    ) -> Result<StatsSeries, ClientError> {
        self.last_minute_as(region, limit).await
    }

    /// Returns the current statistics of a resource, as one node sees them.
    #[doc(hidden)]
    pub async fn stats(&self, resource: &str) -> Result<ResourceStats, ClientError> {
        self.stats_as(resource).await
    }
}

impl Held {
    /// Releases the lease. If that fails, it expires at its deadline.
    #[doc(hidden)]
    pub async fn release(self, request: &ReleaseRequest) -> Result<Released, ClientError> {
        self.release_with(&request.into()).await
    }
}
