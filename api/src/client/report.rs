//! Usage and provider feedback, sent with a release or while a lease is held.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ratequeue_limiter::caps::{DURATION_MS_MAX, LOAD_MAX};
use reqwest::Method;
use serde::{Serialize, Serializer};

use super::attempt::{Request, TimeShare};
use super::batch::Item;
use super::retry::Retries;
use super::{Client, ClientError, Outcome};
use crate::error::ErrorCode;
use crate::feedback::{Observation, ReleaseRequest};
use crate::lease::{Lease, Load, Released};
use crate::path;

/// Usage and provider feedback for a lease. Only the fields that are set are sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Total usage so far. A dimension missing from a map keeps its charge.
    pub used: Option<Load>,
    /// The complete usage that the provider bills, in dimensions that do not overlap. It sets the
    /// spend of a lease with prices, and is sent only with a release.
    pub billed: Option<BTreeMap<String, u64>>,
    /// The units that the provider has counted against its quota, if they are not the usage. They
    /// replace `used` for the limits of the resource, and are sent only with a release.
    pub counted: Option<Load>,
    /// The longest window to which `counted` applies. Limits with a longer one follow `used`.
    pub counted_window_ms: Option<u64>,
    /// True if the usage is a guess, whose spend counts as `estimated_spend`. It is sent only with a
    /// release.
    pub estimated: Option<bool>,
    /// The units of `billed` that are a guess. The rest is measured.
    pub estimated_part: Option<BTreeMap<String, u64>>,
    /// The lease's spend in millionths, in place of the price of its usage. It is sent only with a
    /// release.
    pub spend: Option<u64>,
    /// The part of `spend` that is a guess. Defaults to all of it if any usage is a guess.
    pub estimated_spend: Option<u64>,
    /// Set if another lease has paid for the request: the budgets that it has charged. It is sent only
    /// with a release.
    pub paid: Option<Vec<String>>,
    /// True if the work never started. `used` is then not sent.
    pub(super) unused: bool,
    /// With `unused`: this client may have extended the lease.
    pub(super) extended: bool,
    /// True if only a waiting lease may end.
    pub(super) if_waiting: bool,
    /// The result of the work.
    pub outcome: Option<Outcome>,
    /// With a throttled or failed outcome: true if the provider responded with 503 or 529.
    pub overloaded: bool,
    /// The delay that a throttling provider asked for, in milliseconds.
    pub retry_after_ms: Option<u64>,
    /// The provider's remaining quota, by the name of a rate limit of the resource.
    pub observed: BTreeMap<String, u64>,
    /// The other fields of the entries of `observed` that have any.
    details: BTreeMap<String, Details>,
}

/// The optional fields of an [`Observation`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Details {
    limit: Option<u64>,
    reset_ms: Option<u64>,
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let observe = |(name, &remaining): (&String, &u64)| {
            let Details { limit, reset_ms } = self.details.get(name).copied().unwrap_or_default();
            (name.clone(), Observation { remaining, limit, reset_ms })
        };
        let options = ReleaseRequest {
            used: self.used.clone().filter(|_| !self.unused),
            billed: self.billed.clone(),
            counted: self.counted.clone(),
            counted_window_ms: self.counted_window_ms,
            estimated_part: self.estimated_part.clone(),
            spend: self.spend,
            estimated_spend: self.estimated_spend,
            paid: self.paid.clone(),
            outcome: self.outcome,
            overloaded: self.overloaded,
            retry_after_ms: self.retry_after_ms,
            observed: self.observed.iter().map(observe).collect(),
            unused: self.unused.then_some(true),
            extended: (self.unused && self.extended).then_some(true),
            estimated: self.estimated,
            if_waiting: self.if_waiting,
        };
        options.serialize(serializer)
    }
}

impl Report {
    /// Returns a report of zero usage, in the shape of the load.
    pub(super) fn zero(load: &Load) -> Self {
        let used = match load {
            Load::One(_) => Load::One(0),
            Load::Map(loads) => Load::Map(loads.keys().map(|name| (name.clone(), 0)).collect()),
        };
        Self::default().used(used)
    }

    /// Returns the report without its observations, and without the part of its delay that has passed.
    pub(super) fn aged(&self, age: Duration) -> Self {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let retry_after_ms = self.retry_after_ms.map(|ms| ms.saturating_sub(age_ms).max(1));
        Self { retry_after_ms, observed: BTreeMap::new(), details: BTreeMap::new(), ..self.clone() }
    }

    /// Removes `billed`. If a part of it was a guess, the usage that remains is one too.
    pub(super) fn drop_billed(&mut self) {
        self.billed = None;
        if self.estimated_part.take().is_some() {
            self.estimated = Some(true);
        }
    }

    /// Removes a field of the bill that the server has rejected. Returns false if there is none.
    fn drop_from_bill(&mut self, field: &str) -> bool {
        let is_guess = match field {
            "billed" if self.billed.is_some() => {
                self.drop_billed();
                return true;
            }
            "paid" => return self.paid.take().is_some(),
            "estimated_part" => self.estimated_part.take().is_some(),
            "estimated_spend" => self.estimated_spend.take().is_some(),
            "spend" => self.spend.take().inspect(|_| self.estimated_spend = None).is_some(),
            _ => false,
        };
        self.estimated = is_guess.then_some(true).or(self.estimated);
        is_guess
    }

    /// Sets the total usage.
    #[must_use]
    pub fn used(self, used: Load) -> Self {
        Self { used: Some(used), ..self }
    }

    /// Sets the billed usage, such as `[("input", 200), ("cache_read", 800), ("output", 100)]`.
    #[must_use]
    pub fn billed(self, billed: impl IntoIterator<Item = (impl Into<String>, u64)>) -> Self {
        Self { billed: Some(units(billed)), ..self }
    }

    /// Marks a part of the billed usage as a guess.
    #[must_use]
    pub fn estimated_part(self, part: impl IntoIterator<Item = (impl Into<String>, u64)>) -> Self {
        Self { estimated_part: Some(units(part)), ..self }
    }

    /// Sets the spend in millionths, in place of the price of the usage.
    #[must_use]
    pub fn spend(self, millionths: u64) -> Self {
        Self { spend: Some(millionths), ..self }
    }

    /// Declares that another lease has paid for the request, and has charged these budgets. This lease
    /// is refunded to them, and has a spend of 0.
    #[must_use]
    pub fn paid(self, budgets: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { paid: Some(names(budgets)), ..self }
    }

    /// Marks the whole usage as a guess.
    #[must_use]
    pub fn estimated(self) -> Self {
        Self { estimated: Some(true), ..self }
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

    /// Marks a throttled or failed outcome as a 503 or 529. A run of these is an outage.
    #[must_use]
    pub fn overloaded(self) -> Self {
        Self { overloaded: true, ..self }
    }

    /// Reports the quota that the provider has left for one limit.
    #[must_use]
    pub fn observed(self, limit: impl Into<String>, remaining: u64) -> Self {
        self.observation(limit, Observation::new(remaining))
    }

    /// Like [`Report::observed`], with the provider's own quota and the time until its reset.
    /// Either is left out if it is outside the range that the server accepts.
    #[must_use]
    pub fn observation(mut self, limit: impl Into<String>, observation: Observation) -> Self {
        let name = limit.into();
        let details = Details {
            limit: observation.limit.filter(|quota| (1..=LOAD_MAX).contains(quota)),
            reset_ms: observation.reset_ms.filter(|ms| *ms <= DURATION_MS_MAX),
        };
        if details == Details::default() {
            self.details.remove(&name);
        } else {
            self.details.insert(name.clone(), details);
        }
        self.observed.insert(name, observation.remaining);
        self
    }

    /// Returns true if there is no usage, outcome or observation to report while a lease is held.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.used.is_none() && self.outcome.is_none() && self.observed.is_empty()
    }
}

pub(super) fn units(
    units: impl IntoIterator<Item = (impl Into<String>, u64)>,
) -> BTreeMap<String, u64> {
    units.into_iter().map(|(dimension, n)| (dimension.into(), n)).collect()
}

pub(super) fn names(names: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    names.into_iter().map(Into::into).collect()
}

impl Client {
    /// Reports usage or feedback for a held lease without changing its deadline. Usage above the
    /// charge is debited at once. An empty report extends the lease by the resource's default TTL.
    pub async fn report(&self, lease: &str, report: &Report) -> Result<Lease, ClientError> {
        let report = Report {
            billed: None,
            counted: None,
            counted_window_ms: None,
            estimated: None,
            estimated_part: None,
            spend: None,
            estimated_spend: None,
            paid: None,
            ..report.clone()
        };
        self.extend_within(self.timeout, lease, &report).await.map(|(lease, _)| lease)
    }

    /// Releases a lease with usage and feedback.
    ///
    /// If the server rejects a field of the bill or the observations, the client logs a warning and
    /// releases the lease without them. If it rejects the rest of the feedback too, it gets the usage
    /// alone.
    pub async fn release_with(
        &self,
        lease: &str,
        report: &Report,
    ) -> Result<Released, ClientError> {
        self.release_within(self.timeout, lease, report).await
    }

    /// Ends a lease whose work never started, so that it costs nothing. An extended lease keeps its
    /// charge.
    pub async fn abandon(&self, lease: &str) -> Result<Released, ClientError> {
        self.release_with(lease, &Report { unused: true, ..Report::default() }).await
    }

    /// Cancels a lease while it waits. Fails with [`ErrorCode::LeaseNotWaiting`], and changes nothing, if
    /// it has been granted.
    pub async fn release_if_waiting(&self, lease: &str) -> Result<Released, ClientError> {
        self.release_with(lease, &Report { if_waiting: true, ..Report::default() }).await
    }

    pub(super) async fn release_within(
        &self,
        timeout: Duration,
        lease: &str,
        report: &Report,
    ) -> Result<Released, ClientError> {
        let deadline = Instant::now() + timeout;
        let mut report = report.clone();
        loop {
            let problem = match self.send_release(lease, &report, Retries::new(deadline)).await {
                Err(ClientError::Problem(problem)) if problem.code == ErrorCode::BadRequest => {
                    problem
                }
                result => return result,
            };
            let unobserved =
                Report { observed: BTreeMap::new(), details: BTreeMap::new(), ..report.clone() };
            let usage = Report {
                outcome: None,
                overloaded: false,
                retry_after_ms: None,
                ..unobserved.clone()
            };
            let field = problem.field.as_deref();
            if let Some(field) = field.filter(|field| report.drop_from_bill(field)) {
                let part = if field == "billed" { "billed usage" } else { field };
                self.warnings.emit(&format!("{part} was dropped: {problem}"));
            } else if report == usage {
                return Err(ClientError::Problem(problem));
            } else {
                self.warnings.emit(&format!("provider feedback was dropped: {problem}"));
                // Keep the outcome if possible, because a release without one counts as a success.
                let keeps_outcome = field == Some("observed") && report != unobserved;
                report = if keeps_outcome { unobserved } else { usage };
            }
        }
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
