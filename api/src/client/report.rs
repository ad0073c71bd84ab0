//! Usage and provider feedback, sent with a release or while a lease is held.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde::{Serialize, Serializer};

use super::attempt::{Request, TimeShare};
use super::batch::Item;
use super::retry::Retries;
use super::{Client, ClientError, Outcome};
use crate::error::ErrorCode;
use crate::feedback::Observation;
use crate::lease::{Lease, Load, ReleaseRequest, Released};
use crate::path;

/// Usage and provider feedback for a lease. Only the fields that are set are sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// Total usage so far. A dimension missing from a map keeps its charge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<Load>,
    /// The result of the work.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The delay that a throttling provider asked for, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The provider's remaining quota, by the name of a rate limit of the resource.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", serialize_with = "observed")]
    pub observed: BTreeMap<String, u64>,
}

fn observed<S: Serializer>(limits: &BTreeMap<String, u64>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(limits.iter().map(|(name, n)| (name, Observation::new(*n))))
}

impl Report {
    /// Sets the total usage.
    #[must_use]
    pub fn used(self, used: Load) -> Self {
        Self { used: Some(used), ..self }
    }

    /// Sets the outcome.
    #[must_use]
    pub fn outcome(self, outcome: Outcome) -> Self {
        Self { outcome: Some(outcome), ..self }
    }

    /// Reports a retryable rejection by the provider, with the delay it asked for, if any.
    #[must_use]
    pub fn throttled(self, retry_after_ms: Option<u64>) -> Self {
        Self { outcome: Some(Outcome::Throttled), retry_after_ms, ..self }
    }

    /// Reports the quota that the provider has left for one limit.
    #[must_use]
    pub fn observed(mut self, limit: impl Into<String>, remaining: u64) -> Self {
        self.observed.insert(limit.into(), remaining);
        self
    }

    /// Returns true if there is no usage, outcome or observation to report.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.used.is_none() && self.outcome.is_none() && self.observed.is_empty()
    }
}

impl From<&ReleaseRequest> for Report {
    fn from(request: &ReleaseRequest) -> Self {
        Self { used: request.used.clone(), ..Self::default() }
    }
}

impl Client {
    /// Reports usage or feedback for a held lease without changing its deadline. Usage above the
    /// charge is debited at once. An empty report extends the lease by the resource's default TTL.
    pub async fn report(&self, lease: &str, report: &Report) -> Result<Lease, ClientError> {
        self.extend_within(self.timeout, lease, report).await.map(|(lease, _)| lease)
    }

    /// Releases a lease with usage and feedback.
    ///
    /// If the server rejects the feedback, because it is too old or lacks an observed limit, the
    /// client logs a warning and releases the lease with the usage alone.
    pub async fn release_with(
        &self,
        lease: &str,
        report: &Report,
    ) -> Result<Released, ClientError> {
        self.release_within(self.timeout, lease, report).await
    }

    pub(super) async fn release_within(
        &self,
        budget: Duration,
        lease: &str,
        report: &Report,
    ) -> Result<Released, ClientError> {
        let deadline = Instant::now() + budget;
        let usage = Report { used: report.used.clone(), ..Report::default() };
        if *report != usage {
            match self.send_release(lease, report, Retries::new(deadline)).await {
                Err(ClientError::Problem(problem)) if problem.code == ErrorCode::BadRequest => {
                    self.warnings.emit(&format!("provider feedback was dropped: {problem}"));
                }
                result => return result,
            }
        }
        self.send_release(lease, &usage, Retries::new(deadline)).await
    }

    async fn send_release(
        &self,
        id: &str,
        report: &Report,
        retries: Retries,
    ) -> Result<Released, ClientError> {
        #[derive(Serialize)]
        struct BatchItem<'a> {
            id: &'a str,
            #[serde(flatten)]
            report: &'a Report,
        }

        let (path, key) = (format!("/v1/leases/{}/release", path::segment(id)), Self::new_key());
        let item = Some(Item::new("/v1/release:batch", &BatchItem { id, report })?);
        let request = Request::new(Method::POST, &path, &key, Some(report), TimeShare::Half)?;
        self.retry(&Request { item, ..request }, retries).await?.read()
    }
}
