//! The acquire loop, from the first request to a held or abandoned lease.
//!
//! Until the caller has a [`Held`], the acquisition tracks what may exist on the server: nothing, a
//! lease with a known id, or a lease that only the idempotency key can find. Giving up cleans up
//! exactly that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use reqwest::Method;
use tokio::sync::oneshot;

use super::attempt::{AttemptError, Cause, Request, Response, TimeShare};
use super::batch::Item;
use super::deferred::Cleanup;
use super::ending::{Ending, Unused};
use super::error::Unavailable;
use super::held::{Held, confirm};
use super::nodes::{group_subject, subject_of};
use super::resources::resource_path;
use super::retry::{self, Retries};
use super::{Client, ClientError};
use crate::acquire::{AcquireItem, AcquireRequest, PoolRequest};
use crate::error::{ErrorCode, Problem};
use crate::lease::{Lease, LeaseState};
use crate::quota::{self, LimitStatus};

/// Time beyond `wait_ms` for which a queued acquire keeps polling.
const WAIT_GRACE: Duration = Duration::from_secs(5);
/// Maximum length of a long poll. The server keeps an unpolled queue position for 15 s, which
/// leaves time to reach a third node after two have hung.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between polls when long polling is off.
const POLL_MIN: Duration = Duration::from_millis(50);
/// Maximum interval between such polls, well below the 15 s for which a position is kept.
const POLL_MAX: Duration = Duration::from_secs(1);
/// No further poll is made with less time than this left.
const LAST_POLL: Duration = Duration::from_secs(1);
/// Time limit for giving up.
const GIVE_UP_MAX: Duration = Duration::from_secs(5);

/// An acquire in progress.
///
/// A caller that may be interrupted drops the future of [`Acquisition::hold`] and awaits
/// [`Acquisition::give_up`]. Dropping the acquisition gives up in the background, on a best-effort
/// basis.
#[derive(Debug)]
pub struct Acquisition {
    target: Target,
    pending: Pending,
    /// Retry state since the last successful poll.
    retries: Retries,
    /// Deadline for waiting in the queue.
    wait_until: Instant,
    /// The `RateLimit` header of the last response.
    ratelimit: Option<String>,
}

/// The parts of an acquire that never change.
#[derive(Debug, Clone)]
struct Target {
    client: Client,
    /// One resource, or the members of a pool.
    resources: Vec<String>,
    path: String,
    subject: Option<String>,
    key: String,
    unused: Arc<Unused>,
    request: AcquireRequest,
}

/// State that an acquire may have created on the server.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Pending {
    Nothing,
    /// A request was sent and its outcome is unknown. The idempotency key can find the lease.
    Unknown,
    /// A queued, held or expired lease.
    Lease(Box<Lease>),
}

#[derive(Debug)]
struct Granted {
    lease: Lease,
    /// When the successful attempt was sent.
    sent: Instant,
}

impl Acquisition {
    pub(super) fn new(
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
        let (now, wait) = (Instant::now(), Duration::from_millis(request.wait_ms));
        Self {
            target: Target {
                client: client.clone(),
                resources,
                subject,
                path,
                key,
                unused,
                request,
            },
            pending: Pending::Nothing,
            retries: client.new_retries(wait),
            wait_until: now + wait + WAIT_GRACE,
            ratelimit: None,
        }
    }

    /// Acquires, waits in the queue for up to `wait_ms`, and keeps the lease renewed. `on_wait` is
    /// called after each poll that finds the lease still queued. Requires a Tokio runtime.
    ///
    /// With `hold_ms` 0 the client polls at the server's estimate, clamped to between 50 ms and 1
    /// s. A long poll lasts at most 5 s, so that the queue position survives a hung node.
    ///
    /// After an error, call [`Acquisition::give_up`].
    pub async fn hold(&mut self, on_wait: impl FnMut(&Lease)) -> Result<Held, ClientError> {
        let Granted { lease, sent } = self.grant(on_wait).await?;
        let Target { client, request, unused, .. } = &self.target;
        let trusted_until = confirm(client, request, &lease, sent, unused).await?;

        self.pending = Pending::Nothing;
        Ok(Held::start(client, request, lease, trusted_until, Arc::clone(unused)))
    }

    /// Returns the quota that remained at the grant or the rejection, like [`Lease::limits`].
    /// It is empty before either, and after any other error.
    #[must_use]
    pub fn limits(&self) -> BTreeMap<String, LimitStatus> {
        quota::parse(self.ratelimit.as_deref())
    }

    /// Gives up the queue position or the unused lease, within 5 s. If no node responds, the client
    /// may keep trying in the background. Otherwise it expires on the server.
    pub async fn give_up(&mut self) -> Result<(), ClientError> {
        let outcome = self.target.give_up_or_defer(&self.pending).await;
        self.pending = Pending::Nothing;
        outcome
    }

    /// Gives up after a failure. It waits for a deferred cleanup too, because the program may end
    /// with the error.
    async fn clean_up(&mut self) {
        if let Some(done) = self.defer_if_overloaded() {
            let _ = tokio::time::timeout(GIVE_UP_MAX, done).await;
        } else {
            // The caller returns the original error.
            let outcome = self.give_up().await;
            self.target.warn_if_rejected(&outcome);
        }
    }

    fn defer_if_overloaded(&mut self) -> Option<oneshot::Receiver<()>> {
        if self.pending != Pending::Unknown || !self.target.is_node_overloaded() {
            return None;
        }
        self.target.defer().inspect(|_| self.pending = Pending::Nothing)
    }

    /// Like [`Acquisition::hold`], and cleans up on failure.
    pub(super) async fn hold_or_give_up(mut self) -> Result<Held, ClientError> {
        let held = self.hold(|_| {}).await;
        if held.is_err() {
            self.clean_up().await;
        }
        held
    }

    /// Acquires, and cleans up on failure.
    pub(super) async fn finish(mut self) -> Result<Lease, ClientError> {
        match self.grant(|_| {}).await {
            Ok(granted) => {
                self.pending = Pending::Nothing;
                Ok(granted.lease)
            }
            Err(error) => {
                self.clean_up().await;
                Err(error)
            }
        }
    }

    async fn grant(&mut self, mut on_wait: impl FnMut(&Lease)) -> Result<Granted, ClientError> {
        // The first request is not a long poll, so that a waiter learns its position at once.
        let mut hold = Duration::ZERO;
        let mut hold_max = Duration::from_millis(self.target.request.hold_ms).min(HOLD_MAX);

        loop {
            let url = self.target.client.nodes.first(self.target.subject.as_deref());
            let response = match self.poll(&url, hold).await {
                Ok(response) => response,
                Err(failure) => {
                    if matches!(failure.cause, Cause::Disconnected | Cause::Gateway)
                        && !hold.is_zero()
                    {
                        hold_max = retry::hold_after_disconnect(hold_max, failure.elapsed);
                        hold = hold_max;
                    }
                    if failure.cause == Cause::TimedOut {
                        // The lease may have been granted meanwhile, so do not long-poll the next
                        // node.
                        hold = Duration::ZERO;
                    }
                    self.recover(&url, failure).await?;
                    continue;
                }
            };

            let mut lease = self.read(&response)?;
            if lease.state == LeaseState::Held {
                lease.ratelimit = response.ratelimit;
                return Ok(Granted { lease, sent: response.sent });
            }
            // A late grant that no longer fits waits even with `wait_ms` 0. Giving up releases it.
            if self.target.request.wait_ms == 0 && lease.deferred {
                let detail = "The grant arrived late, its load no longer fits, and wait_ms is 0.";
                let mut problem = Problem::new(ErrorCode::LimitExceeded, detail);
                problem.retry_after_ms = lease.retry_after_ms;
                return Err(ClientError::Problem(Box::new(problem)));
            }
            if Instant::now() + LAST_POLL >= self.wait_until {
                return Err(self.wait_over("it is still queued"));
            }

            on_wait(&lease);
            let is_to_be_held = hold.is_zero() && !hold_max.is_zero();
            if !is_to_be_held {
                tokio::time::sleep(poll_every(&lease).saturating_sub(response.sent.elapsed()))
                    .await;
            }
            hold = hold_max;
            self.retries = Retries::new(self.wait_until);
        }
    }

    /// Sends the acquire once, and records what it may have created.
    async fn poll(&mut self, url: &str, hold: Duration) -> Result<Response, AttemptError> {
        let call = self.target.call(hold, self.is_queued())?;

        let is_first = self.pending == Pending::Nothing;
        if is_first {
            // Set before sending, in case this future is dropped.
            self.pending = Pending::Unknown;
        }
        let outcome = self.target.client.next_attempt(&call, url, &self.retries, true).await;
        self.ratelimit = match &outcome {
            Ok(response) => response.ratelimit.clone(),
            Err(failure) => failure.ratelimit.as_deref().map(str::to_owned),
        };
        if is_first && outcome.as_ref().is_err_and(|failure| failure.cause.no_effect()) {
            self.pending = Pending::Nothing;
        }
        outcome
    }

    /// Waits until the next retry, or fails.
    async fn recover(&mut self, url: &str, failure: AttemptError) -> Result<(), ClientError> {
        let call = self.target.call(Duration::ZERO, self.is_queued())?;
        let wait_to_retry =
            self.retries.wait_to_retry(&self.target.client, &call, url, failure).await;

        wait_to_retry.map_err(|mut error| {
            if let ClientError::Unavailable(unavailable) = &mut error {
                // A queue position is an effect, whatever the latest attempts returned.
                unavailable.no_effect &= self.pending == Pending::Nothing;
            } else if error.is_end_of_acquire() && !(self.is_queued() && error.is_expiry()) {
                let expired = self.target.expired(&error).map(Box::new);
                self.pending = expired.map_or(Pending::Nothing, Pending::Lease);
            }
            error
        })
    }

    /// Parses the lease, and routes later requests for its group to the resource's leader.
    fn read(&mut self, response: &Response) -> Result<Lease, ClientError> {
        let lease: Lease = response.read()?;
        self.target.prefer_group_of(&lease);
        if lease.state == LeaseState::Held || lease.state == LeaseState::Waiting {
            self.pending = Pending::Lease(lease.clone().into());
            return Ok(lease);
        }

        self.pending = Pending::Nothing;
        let state = format!("an acquire returned a lease that has ended ({:?})", lease.state);
        Err(ClientError::Foreign(self.target.client.nodes.all(), state))
    }

    fn is_queued(&self) -> bool {
        matches!(self.pending, Pending::Lease(_))
    }

    fn wait_over(&self, why: &str) -> ClientError {
        let resources = self.target.resources.join(" or ");
        ClientError::WaitOver(format!("{resources} was not granted in time: {why}"))
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        self.defer_if_overloaded();
        if self.pending == Pending::Nothing {
            return;
        }
        let (target, pending) =
            (self.target.clone(), std::mem::replace(&mut self.pending, Pending::Nothing));
        // There is no caller to report to.
        let task = async move {
            target.warn_if_rejected(&target.give_up_or_defer(&pending).await);
        };
        self.target.client.background.spawn(task);
    }
}

impl Cleanup for Target {
    fn send(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let outcome = self.give_up(&Pending::Unknown).await;
            self.warn_if_rejected(&outcome);
            !matches!(outcome, Err(ClientError::Unavailable(_)))
        })
    }

    fn is_node_overloaded(&self) -> bool {
        let nodes = &self.client.nodes;
        nodes.is_overloaded(&nodes.first(self.subject.as_deref()))
    }
}

impl Target {
    fn call(&self, hold: Duration, is_queued: bool) -> Result<Request<'_>, ClientError> {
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
        Ok(Request { hold, is_queued, item: item.transpose()?, ..call })
    }

    /// Returns the expired lease that an error names, unless a duplicate may have used it. It stays
    /// billed until it is released as unused.
    fn expired(&self, error: &ClientError) -> Option<Lease> {
        let ClientError::Problem(problem) = error else { return None };
        let id = problem.lease.clone().filter(|_| !self.unused.is_shared)?;
        Some(Lease::new(id, self.resources.first()?.clone(), LeaseState::Expired))
    }

    fn prefer_group_of(&self, lease: &Lease) {
        let nodes = &self.client.nodes;
        if let Some((group, _)) = lease.id.rsplit_once('.') {
            nodes.prefer(&group_subject(group), &nodes.first(self.subject.as_deref()));
        }
    }

    /// Defers a cleanup by key, unless the caller chose the key, which may be in use again by its
    /// turn. The channel closes when the cleanup has ended.
    fn defer(&self) -> Option<oneshot::Receiver<()>> {
        if self.unused.is_shared {
            return None;
        }
        let Client { background, warnings, .. } = &self.client;
        let (waiter, done) = oneshot::channel();
        let sender = background.deferred.add(Box::new(self.clone()), waiter, warnings).ok()?;
        if let Some(sender) = sender {
            background.spawn(sender.run());
        }
        Some(done)
    }

    /// Logs a cleanup that has failed for good, as with a revoked API key.
    fn warn_if_rejected(&self, outcome: &Result<(), ClientError>) {
        if let Err(error) = outcome
            && !matches!(error, ClientError::Unavailable(_))
        {
            self.client.warnings.emit(&format!(
                "a failed acquire was not cleaned up ({error}); any lease of it will expire"
            ));
        }
    }

    async fn give_up_or_defer(&self, pending: &Pending) -> Result<(), ClientError> {
        let outcome = self.give_up(pending).await;
        if *pending == Pending::Unknown && matches!(outcome, Err(ClientError::Unavailable(_))) {
            self.defer();
        }
        outcome
    }

    async fn give_up(&self, pending: &Pending) -> Result<(), ClientError> {
        let deadline = Instant::now() + GIVE_UP_MAX;
        let lease = match pending {
            Pending::Nothing => None,
            Pending::Unknown => {
                tokio::time::timeout(GIVE_UP_MAX, self.find()).await.map_err(|_| {
                    let why = format!("no response in {} s", GIVE_UP_MAX.as_secs());
                    ClientError::Unavailable(Unavailable::silent(
                        false,
                        why,
                        self.client.nodes.all(),
                    ))
                })??
            }
            Pending::Lease(lease) => Some(Lease::clone(lease)),
        };
        let Some(lease) = lease else { return Ok(()) };

        let left = deadline.saturating_duration_since(Instant::now());
        match Ending::new(&self.client, &lease, self.unused.report(), left).send().await {
            Err(error) if !error.is_end_of_lease() => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Finds the lease of the idempotency key by repeating the acquire, the only lookup by key.
    async fn find(&self) -> Result<Option<Lease>, ClientError> {
        let call = self.call(Duration::ZERO, false)?;
        let response =
            match self.client.retry(&call, Retries::new(Instant::now() + GIVE_UP_MAX)).await {
                Ok(response) => response,
                Err(error) if error.is_end_of_acquire() => return Ok(self.expired(&error)),
                Err(error) => return Err(error),
            };

        let lease: Lease = response.read()?;
        self.prefer_group_of(&lease);
        Ok(Some(lease))
    }
}

/// Returns the interval until the next poll.
fn poll_every(lease: &Lease) -> Duration {
    Duration::from_millis(lease.retry_after_ms.unwrap_or_default()).clamp(POLL_MIN, POLL_MAX)
}
