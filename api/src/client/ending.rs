//! The one path by which a lease ends, whether it is released, dropped or given up.
//!
//! The caller waits only for the first round of attempts. If no node completes it, the release
//! continues in the background, because the lease would otherwise keep its slot until it expires.
//! With spend or budgets, the server would also bill the reservation. Such a report is either
//! delivered or logged.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use serde_json::json;

use super::{Client, ClientError, Report};
use crate::error::ErrorCode;
use crate::lease::{Lease, LeaseState, Load, Released};

/// The server accepts a report for this long after its lease has expired.
const RETRY_FOR: Duration = Duration::from_secs(600);
/// The length of one round of attempts in the background, and the pause before it.
const ROUND: Duration = Duration::from_secs(8);
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// The source of the report for a lease whose work never starts.
#[derive(Debug)]
pub(super) struct Unused {
    pub load: Load,
    /// True if the caller chose the key, so that a duplicate may be using the same lease.
    pub is_shared: bool,
    /// True once an extend has been sent. After that, `unused` alone would keep the whole charge.
    pub is_extended: AtomicBool,
}

impl Unused {
    pub fn report(&self) -> Report {
        let mut report = Report::zero(&self.load);
        report.unused = !self.is_shared;
        report.extended = self.is_extended.load(Relaxed);
        report
    }
}

/// A release that has not been delivered yet.
#[derive(Debug)]
pub(super) struct Ending {
    client: Client,
    id: String,
    report: Report,
    began: Instant,
    /// Time limit for the first round of attempts.
    timeout: Duration,
    /// The lease's TTL, after which it has expired without a release.
    ttl: Duration,
    /// True if the release matters even after that.
    may_be_billed: bool,
    /// The resource and the lane, for as long as their bill depends on this release.
    payer: Option<(String, Option<String>)>,
    /// The reason that is logged if the release is dropped.
    cause: &'static str,
}

/// Moves a release to the background if its caller stops waiting.
struct Awaited(Option<Ending>);

impl Ending {
    pub fn new(client: &Client, lease: &Lease, mut report: Report, timeout: Duration) -> Self {
        let is_billed = lease.spend.is_some() || !lease.budgets.is_empty();
        if lease.spend.is_none() && report.spend.is_none() {
            // Only a spend needs the bill.
            report.drop_billed();
        }
        Self {
            client: client.clone(),
            id: lease.id.clone(),
            // Only a grant that has arrived shows whether it is billed.
            may_be_billed: is_billed || report.unused && lease.state != LeaseState::Held,
            report,
            began: Instant::now(),
            timeout,
            ttl: Duration::from_millis(lease.expires_in_ms.unwrap_or_default()),
            payer: is_billed.then(|| (lease.resource.clone(), lease.lane.clone())),
            cause: "the client has stopped",
        }
    }

    /// Returns the result of the first round. Dropping the future does not cancel the release.
    pub async fn send(self) -> Result<Released, ClientError> {
        let mut awaited = Awaited(None);
        let result = awaited.0.insert(self).first_round().await;
        if let Some(ending) = awaited.0.take() {
            ending.conclude(&result);
        }
        result
    }

    /// Sends the release without a caller. With `warns`, a failed first round is a warning.
    pub fn spawn(self, warns: bool) {
        self.client.background.clone().spawn(async move {
            let result = self.first_round().await;
            if let (Err(error), true) = (&result, warns) {
                self.client.warnings.emit(&format!("a background release failed: {error}"));
            }
            self.conclude(&result);
        });
    }

    async fn first_round(&self) -> Result<Released, ClientError> {
        self.client.release_within(self.timeout, &self.id, &self.report).await
    }

    fn conclude(mut self, result: &Result<Released, ClientError>) {
        if !self.settle(result) {
            self.client.background.clone().spawn(self.retry());
        }
    }

    /// Records the result of a round. Returns false if another round may succeed.
    fn settle(&mut self, result: &Result<Released, ClientError>) -> bool {
        match result.as_ref().map_err(|error| (error, error.code())) {
            Err((ClientError::Unavailable(_), _)) => return false,
            // The server has applied the report of an expired lease.
            Ok(_) | Err((_, Some(ErrorCode::LeaseExpired))) => self.payer = None,
            Err((_, Some(ErrorCode::LeaseEnded))) if self.report.unused => self.payer = None,
            Err((_, code)) => self.cause = code.map_or("invalid response", |code| code.as_str()),
        }
        true
    }

    async fn retry(mut self) {
        let client = self.client.clone();
        let (retrying, time) = if self.may_be_billed {
            (&client.background.billed, self.ttl.max(RETRY_FOR))
        } else {
            (&client.background.unbilled, self.ttl.saturating_sub(self.began.elapsed()))
        };
        let Ok(_place) = retrying.places.try_acquire() else {
            return self.lose("too many releases are waiting for a node");
        };
        let rounds = async {
            loop {
                tokio::time::sleep(ROUND_PAUSE).await;
                let _permit = retrying.in_flight.acquire().await;
                let report = self.report.aged(self.began.elapsed());
                let result = client.release_within(ROUND, &self.id, &report).await;
                if self.settle(&result) {
                    return result;
                }
            }
        };
        match tokio::time::timeout(time, rounds).await {
            Ok(Err(error)) if !error.is_end_of_lease() => self.lose(self.cause),
            Ok(_) => {}
            Err(_) => self.cause = "no node responded for ten minutes",
        }
    }

    /// Gives up before the lease has expired.
    fn lose(&mut self, cause: &'static str) {
        self.cause = cause;
        if self.payer.is_none() {
            self.client
                .warnings
                .emit(&format!("a release is lost ({cause}); its lease will expire"));
        }
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        let Self { client, id, report, payer: Some((resource, lane)), cause, .. } = self else {
            return;
        };
        // Without a report, an expiry costs the same as a release.
        if *report != Report::default() {
            let (lane, report) = (lane.as_deref().unwrap_or("default"), json!(report));
            client.warnings.emit(&format!(
                "a usage report is lost ({cause}): lease {id}, resource {resource}, lane {lane}, {report}"
            ));
        }
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        if let Some(ending) = self.0.take() {
            ending.spawn(false);
        }
    }
}
