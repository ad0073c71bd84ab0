//! The builder of an acquire.

use std::time::Duration;

use super::acquire::Acquisition;
use super::held::Held;
use super::report::{names, units};
use super::target::Target;
use super::{Client, ClientError, millis};
use crate::acquire::AcquireRequest;
use crate::lease::{Lease, Load};

/// An acquire that has not been sent yet. By default it has a load of 1 and does not wait.
#[derive(Debug, Clone)]
#[must_use = "nothing is sent until hold, acquire or start is called"]
pub struct LeaseRequest<'a> {
    client: &'a Client,
    resources: Vec<String>,
    options: AcquireRequest,
    key: Option<String>,
    outage_after: Option<Duration>,
}

impl Client {
    /// Builds an acquire of a resource.
    pub fn request(&self, resource: &str) -> LeaseRequest<'_> {
        self.request_any(&[resource])
    }

    /// Builds an acquire of whichever of up to 16 resources can grant first. They must have the
    /// same placement. The lease's `resource` names the one that was charged.
    pub fn request_any(&self, resources: &[impl AsRef<str>]) -> LeaseRequest<'_> {
        let resources = resources.iter().map(|name| name.as_ref().to_owned()).collect();
        let options = AcquireRequest::default();
        LeaseRequest { client: self, resources, options, key: None, outage_after: None }
    }
}

impl LeaseRequest<'_> {
    /// Sets the load: a number, or a [`Load::Map`] of dimensions.
    pub fn load(mut self, load: impl Into<Load>) -> Self {
        self.options.load = load.into();
        self
    }

    /// Sets the maximum wait in the queue.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.options.wait_ms = millis(wait);
        self
    }

    /// Sets the time to live of the lease. Defaults to the resource's.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl_ms = Some(millis(ttl));
        self
    }

    /// Sets the priority, from 0 (first) to 9 (last). Defaults to 5.
    pub fn priority(mut self, priority: u8) -> Self {
        self.options.priority = priority.into();
        self
    }

    /// Sets the lane to any text, which is [encoded](crate::name::part) as its name.
    pub fn lane(mut self, lane: impl Into<String>) -> Self {
        self.options.lane = Some(crate::name::part(&lane.into()));
        self
    }

    /// Adds a string that is returned with the lease.
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.metadata.insert(key.into(), value.into());
        self
    }

    /// Sets the most that the request can use, such as `[("output", 4096)]`, which its budgets hold
    /// back from other requests with an earmark. While only their earmarks block a budget, the client
    /// acquires again until its wait is over, unless the caller has chosen the [key](Self::key).
    pub fn earmark(mut self, most: impl IntoIterator<Item = (impl Into<String>, u64)>) -> Self {
        self.options.earmark = Some(units(most));
        self
    }

    /// Names the prices that can cover work which the load does not show. A resource with a budget of
    /// money rejects the request unless it has one of them.
    pub fn priced_by(mut self, prices: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.options.priced_by = Some(names(prices));
        self
    }

    /// Declares that another lease pays for the request, and has charged these budgets. This lease
    /// skips them, and has a spend of 0.
    pub fn paid(mut self, budgets: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.options.paid = Some(names(budgets));
        self
    }

    /// Lets the request reach the provider during the provider's outage, instead of waiting for its end.
    /// The configured limits still apply.
    pub fn try_in_outage(mut self) -> Self {
        self.options.try_in_outage = true;
        self
    }

    /// Replaces the whole request body, including the settings made so far.
    pub fn options(mut self, options: AcquireRequest) -> Self {
        self.options = options;
        self
    }

    /// Sets the idempotency key. Defaults to a random one.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Fails with [`ClientError::Unavailable`] once every attempt has failed for `window`, also in the
    /// queue, and checks the nodes' health meanwhile. Use this to build an outage mode.
    ///
    /// By default the window is the client's timeout, and a waiter keeps trying until its wait is over.
    pub fn outage_after(mut self, window: Duration) -> Self {
        self.outage_after = Some(window);
        self
    }

    /// Acquires the lease, and renews it until it is released or dropped. On failure, or if the
    /// future is dropped, the queue position or lease is given up. Requires a Tokio runtime.
    pub async fn hold(self) -> Result<Held, ClientError> {
        self.start().hold_or_give_up().await
    }

    /// Like [`LeaseRequest::hold`], but the lease is neither renewed nor released on drop.
    pub async fn acquire(self) -> Result<Lease, ClientError> {
        self.start().finish().await
    }

    /// Prepares an acquire that reports its queue position and can be interrupted. Its timeouts
    /// start now.
    #[must_use]
    pub fn start(self) -> Acquisition {
        let target = Target::new(self.client, self.resources, self.options, self.key);
        Acquisition::new(target, self.outage_after)
    }
}
