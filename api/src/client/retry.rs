//! Retry policy: which failures are retried, on which node, and how soon.
//!
//! The rules are those of `sdk/conformance`, which every client is tested against.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rand::RngExt;
use reqwest::Method;

use super::attempt::{AttemptError, Cause, Request, Response, TimeShare};
use super::error::Unavailable;
use super::{Client, ClientError};
use crate::error::ErrorCode;

/// Initial delay of the exponential backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A queued acquire obeys the delay of an overloaded node for this long. A longer silence could cost it
/// its position.
const QUEUED_DELAY_MAX: Duration = Duration::from_secs(1);
/// A long poll that is disconnected after at least this time hit an idle timeout, and is retried at
/// once.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// Minimum length of a long poll after such a disconnect.
const HOLD_MIN: Duration = Duration::from_secs(1);
/// Maximum timeout of an attempt, excluding the long poll.
pub(super) const TRY_MAX: Duration = Duration::from_secs(4);
/// Minimum timeout of an attempt.
pub(super) const TRY_MIN: Duration = Duration::from_millis(200);
/// No attempt starts with less time than this left.
pub(super) const LAST_TRY_MIN: Duration = Duration::from_millis(50);
/// Timeout of a request that only one node can serve.
const ONE_NODE_MAX: Duration = Duration::from_secs(10);
/// Round trips for a new TLS connection and a request that commits once in the global group.
const REQUEST_ROUND_TRIPS: u32 = 6;
/// Further round trips for any request but a POST. A change to a definition takes several commits,
/// and the read of an unknown name asks the leaders several times.
const DEFINITION_ROUND_TRIPS: u32 = 8;

/// The node for the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryTarget {
    Same,
    /// Another node, for this subject only.
    Other,
    /// Another node for all subjects, because this one is unresponsive.
    Silent,
}

/// Returns where to retry a failed attempt, or `None` if the failure is final.
pub(super) fn retry_target(
    cause: Cause,
    elapsed: Duration,
    is_queued: bool,
) -> Option<RetryTarget> {
    match cause {
        Cause::Disconnected | Cause::Gateway if is_queued && elapsed >= IDLE_MIN => {
            Some(RetryTarget::Same)
        }
        Cause::NotConnected | Cause::TimedOut | Cause::Disconnected => Some(RetryTarget::Silent),
        Cause::Gateway | Cause::Transient { .. } => Some(RetryTarget::Other),
        Cause::Final { .. } => None,
    }
}

/// Shortens the long poll so that it ends before the idle timeout that disconnected the last one.
/// An immediate disconnect says nothing about that timeout.
pub(super) fn hold_after_disconnect(hold: Duration, elapsed: Duration) -> Duration {
    if elapsed < IDLE_MIN { hold } else { hold.min((elapsed * 3 / 4).max(HOLD_MIN)) }
}

/// Returns the timeout of one attempt. Only the last attempt gets all the remaining time.
fn try_timeout(share: TimeShare, hold: Duration, left: Duration) -> Duration {
    let part = match share {
        TimeShare::Half => left / 2,
        TimeShare::Third => left / 3,
        TimeShare::OneNode => return ONE_NODE_MAX + hold,
    };
    (hold + part.clamp(TRY_MIN, TRY_MAX)).min(left.max(LAST_TRY_MIN))
}

/// Returns the delay that a `too-many-requests` response asks for.
pub(super) fn required_delay(error: &ClientError) -> Duration {
    if let ClientError::Problem(problem) = error
        && problem.code == ErrorCode::TooManyRequests
    {
        return Duration::from_millis(problem.retry_after_ms.unwrap_or_default());
    }
    Duration::ZERO
}

/// The pause before a retry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    /// The delay that the server asked for.
    pub required: Duration,
    /// The delay with backoff and jitter.
    pub chosen: Duration,
}

/// Exponential backoff with 50 % jitter.
#[derive(Debug)]
pub(super) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(BACKOFF_MIN)
    }
}

impl Backoff {
    pub fn pause(&mut self) -> Duration {
        let pause = self.0.mul_f64(rand::rng().random_range(0.5..1.5));
        self.0 = (self.0 * 2).min(BACKOFF_MAX);
        pause
    }
}

/// The retry state of one request.
#[derive(Debug)]
pub(super) struct Retries {
    pub until: Instant,
    backoff: Backoff,
    tried: BTreeSet<String>,
    /// False once any attempt may have had an effect.
    no_effect: bool,
    /// The error of the last attempt that had time for a response.
    why: Option<ClientError>,
    /// True until a connection succeeds.
    never_connected: bool,
    failover: Option<Failover>,
    round_trip: Duration,
}

/// Limits on the time spent on dead nodes.
#[derive(Debug, Clone, Copy)]
struct Failover {
    /// Timeout of an attempt while untried nodes remain.
    attempt: Duration,
    /// Deadline for connecting to any node.
    until: Instant,
    nodes: usize,
}

impl Retries {
    pub fn new(until: Instant) -> Self {
        let tried = BTreeSet::new();
        Self {
            until,
            backoff: Backoff(BACKOFF_MIN),
            tried,
            no_effect: true,
            why: None,
            never_connected: true,
            failover: None,
            round_trip: Duration::ZERO,
        }
    }

    /// Applies a failover timeout for a list of `nodes` nodes.
    pub fn with_failover(self, attempt: Duration, until: Instant, nodes: usize) -> Self {
        Self { failover: Some(Failover { attempt, until, nodes }), ..self }
    }

    /// Allows for distant nodes in the timeout of each attempt.
    pub fn with_round_trip(self, round_trip: Duration) -> Self {
        Self { round_trip, ..self }
    }

    /// Returns the timeout of the next attempt.
    pub fn timeout(&self, call: &Request<'_>) -> Duration {
        let further = if call.method == Method::POST { 0 } else { DEFINITION_ROUND_TRIPS };
        let hold = call.hold + self.round_trip * further;
        let left = self.until.saturating_duration_since(Instant::now());
        let timeout = if call.is_queued {
            // The long poll itself must not use up the time for other nodes.
            hold + try_timeout(call.share, Duration::ZERO, left.saturating_sub(hold))
        } else {
            try_timeout(call.share, hold, left)
        };
        match self.failover {
            Some(failover) if self.tried.len() + 1 < failover.nodes => {
                timeout.min(hold + failover.attempt + self.round_trip * REQUEST_ROUND_TRIPS)
            }
            Some(_) | None => timeout,
        }
    }

    /// Returns the deadline, which is earlier while no node accepts connections.
    pub fn give_up_at(&self) -> Instant {
        match self.failover {
            Some(failover) if self.never_connected && self.tried.len() >= failover.nodes => {
                failover.until.min(self.until)
            }
            Some(_) | None => self.until,
        }
    }

    /// Sleeps until the next attempt. Fails if the error is final or there is no time left.
    pub async fn wait_to_retry(
        &mut self,
        client: &Client,
        call: &Request<'_>,
        url: &str,
        failure: AttemptError,
    ) -> Result<(), ClientError> {
        let pause = self.record(client, call, url, failure)?;
        let left = self.give_up_at().saturating_duration_since(Instant::now());
        if left <= pause.required.saturating_add(LAST_TRY_MIN) {
            return Err(ClientError::Unavailable(self.unavailable(client)));
        }
        tokio::time::sleep(pause.chosen.min(left - LAST_TRY_MIN)).await;
        Ok(())
    }

    /// Records a failed attempt, and chooses the node for the next. Fails if the error is final.
    pub fn record(
        &mut self,
        client: &Client,
        call: &Request<'_>,
        url: &str,
        failure: AttemptError,
    ) -> Result<Pause, ClientError> {
        let Some(node) = retry_target(failure.cause, failure.elapsed, call.is_queued) else {
            return Err(failure.error);
        };
        let required_max = if call.is_queued { QUEUED_DELAY_MAX } else { Duration::MAX };
        let required = required_delay(&failure.error).min(required_max);
        self.no_effect &= failure.cause.no_effect();
        self.never_connected &= failure.cause == Cause::NotConnected;
        let had_no_time = failure.cause == Cause::TimedOut && failure.elapsed < TRY_MIN;
        if !had_no_time || self.why.is_none() {
            self.why = Some(failure.error);
        }
        self.tried.insert(url.to_owned());

        let subject = call.subject.as_deref();
        match node {
            RetryTarget::Same => self.backoff = Backoff(BACKOFF_MIN),
            RetryTarget::Other => client.nodes.try_untried(subject, url, &self.tried),
            RetryTarget::Silent => {
                client.nodes.try_untried(subject, url, &self.tried);
                client.nodes.silent(url);
            }
        }

        let chosen = if self.skips_backoff(client, node, failure.cause) {
            Duration::ZERO
        } else {
            // The jitter on top keeps throttled clients from retrying all at once.
            required + required.mul_f64(rand::rng().random_range(0.0..0.5)) + self.backoff.pause()
        };
        Ok(Pause { required, chosen })
    }

    pub fn unavailable(&self, client: &Client) -> Unavailable {
        let all = client.nodes.all();
        match &self.why {
            Some(why) => Unavailable::new(self.no_effect, why, all),
            None => Unavailable::silent(self.no_effect, "no node was tried", all),
        }
    }

    /// A waiter reconnects at once to keep its position. After an attempt without effect, an
    /// untried node is tried at once, unless the cluster is overloaded.
    fn skips_backoff(&self, client: &Client, node: RetryTarget, cause: Cause) -> bool {
        let is_busy = matches!(cause, Cause::Transient { is_busy: true, .. });
        node == RetryTarget::Same
            || (cause.no_effect() && !is_busy && self.tried.len() < client.nodes.len())
    }
}

impl Client {
    /// Tries one node after another until the request succeeds, fails for good, or times out.
    pub(super) async fn retry(
        &self,
        call: &Request<'_>,
        mut retries: Retries,
    ) -> Result<Response, ClientError> {
        loop {
            let url = self.nodes.first(call.subject.as_deref());
            match self.attempt(call, &url, retries.timeout(call)).await {
                Ok(response) => return Ok(response),
                Err(failure) => retries.wait_to_retry(self, call, &url, failure).await?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Problem;

    #[test]
    fn each_failure_cause_has_its_retry_target() {
        let (short, long) = (Duration::from_millis(10), Duration::from_secs(5));
        let (same, other, silent) =
            (Some(RetryTarget::Same), Some(RetryTarget::Other), Some(RetryTarget::Silent));

        // Cause, elapsed time, target for most requests, target for a queued acquire.
        let mut table = vec![
            (Cause::NotConnected, short, silent, silent),
            (Cause::NotConnected, long, silent, silent),
            (Cause::TimedOut, long, silent, silent),
            (Cause::Disconnected, short, silent, silent),
            (Cause::Disconnected, long, silent, same),
            (Cause::Gateway, short, other, other),
            (Cause::Gateway, long, other, same),
            (Cause::Final { no_effect: true }, short, None, None),
        ];
        for &code in ErrorCode::ALL {
            let cause = Cause::of_problem(&Problem::new(code, "d"));
            let repeated = if code.status() >= 500 || code == ErrorCode::TooManyRequests {
                other
            } else {
                None
            };
            assert_eq!(cause.no_effect(), code.no_effect(), "{code:?}");
            table.push((cause, long, repeated, repeated));
        }

        for (cause, elapsed, anything, in_queue) in table {
            assert_eq!(
                retry_target(cause, elapsed, false),
                anything,
                "{cause:?} after {elapsed:?}"
            );
            assert_eq!(
                retry_target(cause, elapsed, true),
                in_queue,
                "in the queue: {cause:?} after {elapsed:?}"
            );
        }
    }

    /// Tries all sequences of three attempts, to show that no later attempt makes the outcome
    /// known.
    #[tokio::test]
    async fn one_attempt_with_an_unknown_outcome_makes_the_result_unknown() {
        let passing = |no_effect| Cause::Transient { no_effect, is_busy: false };
        let causes =
            [Cause::NotConnected, Cause::TimedOut, Cause::Gateway, passing(true), passing(false)];
        let url = "http://127.0.0.1:1";
        let client = Client::new(url, None, Duration::from_secs(5)).unwrap();
        let call = Request::new::<()>(Method::POST, "/v1/x", "key", None, TimeShare::Half).unwrap();

        for first in causes {
            for second in causes {
                for third in causes {
                    let mut retries = Retries::new(Instant::now() + Duration::from_secs(5));
                    let mut outcome = Ok(());
                    for (nth, cause) in [first, second, third].into_iter().enumerate() {
                        if nth == 2 {
                            retries.until = Instant::now();
                        }
                        // Keep the backoff at its minimum.
                        retries.backoff = Backoff(Duration::ZERO);
                        let error = ClientError::Configuration("an attempt".to_owned());
                        let failure = AttemptError {
                            cause,
                            elapsed: Duration::ZERO,
                            error,
                            status: None,
                            ratelimit: None,
                        };
                        outcome = retries.wait_to_retry(&client, &call, url, failure).await;
                    }

                    let Err(ClientError::Unavailable(why)) = outcome else { panic!("{outcome:?}") };
                    let none = [first, second, third].iter().all(|cause| cause.no_effect());
                    assert_eq!(why.no_effect, none, "{first:?}, {second:?}, {third:?}");
                }
            }
        }
    }

    #[test]
    fn an_attempt_gets_a_bounded_share_of_the_remaining_time() {
        let ms = Duration::from_millis;
        for (share, hold, left, timeout) in [
            (TimeShare::Half, 0, 10_000, 4_000),
            (TimeShare::Half, 0, 4_000, 2_000),
            (TimeShare::Half, 0, 300, 200),
            (TimeShare::Half, 0, 10, 50),
            (TimeShare::Half, 5_000, 60_000, 9_000),
            (TimeShare::Third, 0, 6_000, 2_000),
            (TimeShare::OneNode, 0, 2_000, 10_000),
            (TimeShare::OneNode, 20_000, 2_000, 30_000),
        ] {
            assert_eq!(
                try_timeout(share, ms(hold), ms(left)),
                ms(timeout),
                "{share:?}, {hold}, {left}"
            );
        }
    }

    #[test]
    fn a_round_trip_lengthens_attempts_but_not_the_wait_for_refused_connections() {
        let second = Duration::from_secs(1);
        let client = Client::new("127.0.0.1:1,127.0.0.1:2", None, second * 10).unwrap();
        let near = client.with_failover_timeout(second).unwrap();
        let far = near.clone().with_round_trip(second / 2).unwrap();
        for (client, method, seconds) in
            [(&near, Method::PUT, 1), (&far, Method::POST, 4), (&far, Method::PUT, 8)]
        {
            let call = Request::new::<()>(method, "/v1/x", "key", None, TimeShare::Half).unwrap();
            let mut retries = client.new_retries(Duration::ZERO);
            assert_eq!(retries.timeout(&call), second * seconds);
            retries.tried.extend(client.urls().iter().cloned());
            assert!(retries.give_up_at() <= Instant::now() + second);
        }
    }

    #[test]
    fn a_disconnect_shortens_the_next_long_poll_and_never_lengthens_it() {
        let ms = Duration::from_millis;
        for (hold, elapsed, next) in [
            (30_000, 10_000, 7_500),
            (30_000, 600, 1_000),
            (30_000, 400, 30_000),
            (7_500, 20_000, 7_500),
            (200, 600, 200),
        ] {
            assert_eq!(hold_after_disconnect(ms(hold), ms(elapsed)), ms(next), "{hold}, {elapsed}");
        }
    }

    #[test]
    fn backoff_doubles_up_to_a_second_with_jitter() {
        let mut backoff = Backoff(BACKOFF_MIN);
        for nth in 0..12 {
            let whole = (BACKOFF_MIN * (1 << nth)).min(BACKOFF_MAX);
            let pause = backoff.pause();
            assert!(pause >= whole / 2 && pause <= whole * 3 / 2, "pause {nth}: {pause:?}");
        }
    }
}
