//! A held lease with automatic renewal.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::ending::{Ending, Unused};
use super::error::Unavailable;
use super::{Client, ClientError, Report};
use crate::acquire::AcquireRequest;
use crate::feedback::ExtendRequest;
use crate::lease::{Lease, LeaseState, Released};

/// A lease is renewed after this fraction (1/n) of its remaining time.
const EXTEND_AFTER: u32 = 3;
const RENEW_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Safety margin subtracted from the server's TTL.
const MARGIN: Duration = Duration::from_millis(50);
/// Clock rates are assumed to differ by less than 1/n.
const DRIFT: u32 = 2_500;
/// The margin is at most 1/n of the TTL.
const MARGIN_PART_MAX: u32 = 4;
/// Time allowed for confirming a lease that has little trusted time left.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// How long after expiry a caller still waits for its release.
const RELEASE_GRACE: Duration = Duration::from_secs(1);

/// A held lease, renewed in the background and released on drop.
///
/// The lease is lost when the server says so, or when no extend succeeds in time. Its TTL counts
/// from when the successful attempt was sent, so the client always stops trusting a lease before
/// the server expires it.
#[derive(Debug)]
pub struct Held {
    client: Client,
    lease: Lease,
    unused: Arc<Unused>,
    /// The local deadline, or `None` once the lease is lost.
    trusted_until: watch::Receiver<Option<Instant>>,
    renewer: JoinHandle<()>,
    released: bool,
}

/// Returns how long a lease may be trusted, counted from when its request was sent.
fn trusted(lease: &Lease) -> Duration {
    let whole = Duration::from_millis(lease.expires_in_ms.unwrap_or_default());
    whole.saturating_sub((MARGIN + whole / DRIFT).min(whole / MARGIN_PART_MAX))
}

/// Returns the local deadline of a granted lease. A long poll hides when the grant happened, so
/// little time may be certain; the lease is then extended first.
pub(super) async fn confirm(
    client: &Client,
    request: &AcquireRequest,
    lease: &Lease,
    sent: Instant,
    unused: &Unused,
) -> Result<Instant, ClientError> {
    let trusted_until = sent + trusted(lease);
    let left = trusted_until.saturating_duration_since(Instant::now());
    if left >= trusted(lease) / EXTEND_AFTER {
        return Ok(trusted_until);
    }

    unused.is_extended.store(true, Relaxed);
    let extend = ExtendRequest { ttl_ms: request.ttl_ms, ..ExtendRequest::default() };
    let timeout = (left / 2).max(CONFIRM_MAX);
    let error = match tokio::time::timeout(
        timeout,
        client.extend_within(timeout, &lease.id, &extend),
    )
    .await
    {
        Ok(Ok((lease, sent))) if lease.state == LeaseState::Held => {
            return Ok(sent + trusted(&lease));
        }
        Ok(Err(error)) => error,
        Ok(Ok(_)) | Err(_) => {
            let why = "the lease was granted but could not be confirmed in time";
            ClientError::Unavailable(Unavailable::silent(false, why, client.nodes.all()))
        }
    };
    if error.is_end_of_lease() || trusted_until <= Instant::now() {
        Err(error)
    } else {
        Ok(trusted_until)
    }
}

async fn renew(
    client: Client,
    id: String,
    request: ExtendRequest,
    mut trusted_until: Instant,
    trust: watch::Sender<Option<Instant>>,
    unused: Arc<Unused>,
) {
    loop {
        let left = trusted_until.saturating_duration_since(Instant::now());
        tokio::time::sleep((left / EXTEND_AFTER).max(RENEW_INTERVAL_MIN).min(left)).await;

        let left = trusted_until.saturating_duration_since(Instant::now());
        unused.is_extended.store(true, Relaxed);
        match tokio::time::timeout(left, client.extend_within(left, &id, &request)).await {
            // A lost lease stays lost, even if a late response says otherwise.
            Ok(Ok((lease, sent)))
                if lease.state == LeaseState::Held && Instant::now() < trusted_until =>
            {
                trusted_until = sent + trusted(&lease);
                trust.send_replace(Some(trusted_until));
            }
            // There may be time for another attempt.
            Ok(Err(error)) if !left.is_zero() && !error.is_end_of_lease() => {}
            Ok(Ok(_) | Err(_)) | Err(_) => {
                trust.send_replace(None);
                return;
            }
        }
    }
}

impl Held {
    /// Starts renewing a granted lease.
    pub(super) fn start(
        client: &Client,
        request: &AcquireRequest,
        lease: Lease,
        trusted_until: Instant,
        unused: Arc<Unused>,
    ) -> Self {
        let (trust, trusted) = watch::channel(Some(trusted_until));
        let extend = ExtendRequest { ttl_ms: request.ttl_ms, ..ExtendRequest::default() };
        let renewer = tokio::spawn(renew(
            client.clone(),
            lease.id.clone(),
            extend,
            trusted_until,
            trust,
            Arc::clone(&unused),
        ));

        Self {
            client: client.clone(),
            lease,
            unused,
            trusted_until: trusted,
            renewer,
            released: false,
        }
    }

    /// Returns the lease as it was granted. If it is `fast`, do not fence with its token.
    #[must_use]
    pub fn detail(&self) -> &Lease {
        &self.lease
    }

    /// Returns true once the lease can no longer be trusted.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        // Check the clock, because the renewal task may not have run yet.
        self.trusted_until.borrow().is_none_or(|until| until <= Instant::now())
    }

    /// Resolves once the lease can no longer be trusted.
    pub async fn lost(&mut self) {
        // The sender is dropped only after it has reported the loss.
        let _ = self.trusted_until.wait_for(Option::is_none).await;
    }

    /// Reports usage or provider feedback while the lease is held. See [`Client::report`].
    pub async fn report(&self, report: &Report) -> Result<(), ClientError> {
        // An empty report would reset the TTL without the renewer knowing.
        if report.is_empty() {
            return Ok(());
        }
        self.unused.is_extended.store(true, Relaxed);
        self.client.report(&self.lease.id, report).await.map(drop)
    }

    /// Releases the lease with usage and provider feedback. See [`Client::release_with`].
    ///
    /// If no node responds, this returns the error, and the release is retried in the background
    /// until the lease has expired. With spend or budgets, it is retried for at least ten minutes.
    pub async fn release_with(mut self, report: &Report) -> Result<Released, ClientError> {
        self.end(report.clone()).send().await
    }

    /// Starts the release at once, without waiting for its result. A failure is passed to the
    /// warning handler. See [`Client::flush`].
    pub fn release_in_background(mut self, report: Report) {
        self.end(report).spawn(true);
    }

    /// Releases the lease with a usage of zero. It still counts as a request, unlike after
    /// [`Held::abandon`].
    pub async fn release_unused(self) -> Result<Released, ClientError> {
        let zero = Report::zero(&self.unused.load);
        self.release_with(&zero).await
    }

    /// Ends a lease whose work never started, so that it costs nothing and counts as no request.
    ///
    /// With an idempotency key that the caller chose, a duplicate may be using the lease. It is then
    /// released as by [`Held::release_unused`].
    pub async fn abandon(self) -> Result<Released, ClientError> {
        let unused = self.unused.report();
        self.release_with(&unused).await
    }

    fn end(&mut self, report: Report) -> Ending {
        self.renewer.abort();
        self.released = true;
        let trusted_until = *self.trusted_until.borrow();
        let left = trusted_until
            .map(|until| until.saturating_duration_since(Instant::now()))
            .unwrap_or_default();
        Ending::new(
            &self.client,
            &self.lease,
            report,
            self.client.timeout.min(left + RELEASE_GRACE),
        )
    }
}

impl Drop for Held {
    /// Releases the lease in the background, on a best-effort basis. See [`Client::flush`].
    fn drop(&mut self) {
        self.renewer.abort();
        if !self.released && !self.is_lost() {
            self.end(Report::default()).spawn(false);
        }
    }
}
