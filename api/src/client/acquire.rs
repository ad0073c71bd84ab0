//! The acquire loop, from the first request to a held or abandoned lease.
//!
//! Until the caller has a [`Held`], the acquisition tracks what may exist on the server: nothing, a
//! lease with a known id, or a lease that only the idempotency key can find. Giving up cleans up
//! exactly that.
//!
//! Failed attempts end it in one of two ways. It is [`ClientError::Unavailable`] after an
//! [outage](super::outage), and is otherwise rejected when its [patience](super::patience) ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::attempt::{AttemptError, Cause, Request, Response};
use super::cleanup::Pending;
use super::held::{Held, confirm};
use super::outage::Window;
use super::patience::{OVERLOAD_GRACE, Patience};
use super::retry::{self, LAST_TRY_MIN, Pause, Retries};
use super::target::Target;
use super::timer::Timer;
use super::waiters::{PollKind, Queue, Waiter};
use super::{Client, ClientError, earmarks, millis};
use crate::error::{ErrorCode, Problem};
use crate::lease::{Lease, LeaseState};
use crate::quota::{self, LimitStatus};

/// Maximum length of a long poll. The server keeps an unpolled queue position for 15 s, which
/// leaves time to reach a third node after two have hung.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// Length of the long polls that [watch](PollKind::Watch) for an outage.
const WATCH_HOLD: Duration = Duration::from_secs(1);
/// Minimum interval between polls when long polling is off.
const POLL_MIN: Duration = Duration::from_millis(50);
/// Maximum interval between such polls, well below the 15 s for which a position is kept.
const POLL_MAX: Duration = Duration::from_secs(1);
/// The shortest time for which a waiter is parked, which applies once its wait is over.
const PARK_MIN: Duration = Duration::from_millis(250);
/// No further poll is made with less time than this left.
const LAST_POLL: Duration = Duration::from_secs(1);
/// After `too-many-requests`, no attempt starts with less time than this left. The node needs it to
/// reject the attempt, which then needs no cleanup.
const LAST_BUSY_TRY: Duration = Duration::from_millis(750);
/// A position that ends this long after its last poll has probably ended for that reason.
const SILENT_AFTER: Duration = Duration::from_secs(14);
/// The number of times that an acquire starts over with a new key.
const RESTARTS_MAX: usize = 3;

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
    timer: Timer,
    /// When the last successful poll was sent.
    polled: Instant,
    /// The `RateLimit` header of the last response.
    ratelimit: Option<String>,
}

#[derive(Debug)]
struct Granted {
    lease: Lease,
    /// When the successful attempt was sent.
    sent: Instant,
}

impl Acquisition {
    pub(super) fn new(target: Target, outage_after: Option<Duration>) -> Self {
        let (began, wait) = (Instant::now(), Duration::from_millis(target.request.wait_ms));
        let patience = Patience {
            began,
            wait,
            retry_timeout: target.client.timeout,
            outage_after,
            stalled: Duration::ZERO,
            is_queued: false,
        };
        Self {
            retries: target.client.new_retries(wait),
            target,
            pending: Pending::Nothing,
            timer: Timer { patience, window: Some(Window::new(began)) },
            polled: began,
            ratelimit: None,
        }
    }

    /// Acquires, waits in the queue for up to `wait_ms`, and keeps the lease renewed. `on_wait` is
    /// called after each poll that finds the lease still queued. Requires a Tokio runtime.
    ///
    /// With `hold_ms` 0 the client polls at the server's estimate, clamped to between 50 ms and 1
    /// s. A long poll lasts at most 5 s, so that the queue position survives a hung node. In a
    /// backlog, only the first waiters of each queue long-poll, and the others share batches.
    ///
    /// After an error, call [`Acquisition::give_up`].
    pub async fn hold(&mut self, on_wait: impl FnMut(&Lease)) -> Result<Held, ClientError> {
        let Granted { lease, sent } = self.grant(on_wait).await?;
        let Target { client, request, unused, .. } = &self.target;
        let trusted_until = match confirm(client, request, &lease, sent, unused).await {
            // A node has just responded, so this is no outage.
            Err(ClientError::Unavailable(why)) => return Err(self.rejection(&why.to_string())),
            result => result?,
        };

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
        let outcome = self.target.give_up(&self.pending).await;
        self.pending = Pending::Nothing;
        outcome
    }

    /// Gives up after a failure, because the program may end with the error. Under overload, the
    /// caller's timeout matters more, and the drop gives up instead.
    async fn clean_up(mut self) {
        if !self.timer.is_overloaded(&self.target.client) {
            // The caller returns the original error.
            let outcome = self.give_up().await;
            self.target.warn_if_rejected(&outcome);
        }
    }

    fn give_up_in_background(&mut self) {
        if self.pending == Pending::Nothing {
            return;
        }
        let (target, pending) = (self.target.clone(), std::mem::take(&mut self.pending));
        // There is no caller to report to.
        let task = async move { target.warn_if_rejected(&target.give_up(&pending).await) };
        self.target.client.background.spawn(task);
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

    /// Acquires, and starts over with a new key if the lease has ended because the client was late,
    /// or if only earmarks block a budget.
    async fn grant(&mut self, mut on_wait: impl FnMut(&Lease)) -> Result<Granted, ClientError> {
        let (mut restarts, mut outwaited) = (0, Duration::ZERO);
        loop {
            // A `wait_ms` of 0 would make this an acquire that does not wait.
            let wait_ms_min = match self.await_grant(&mut on_wait).await {
                Ok(mut granted) => {
                    if let Some(waited_ms) = &mut granted.lease.waited_ms {
                        *waited_ms = waited_ms.saturating_add(millis(outwaited));
                    }
                    return Ok(granted);
                }
                Err(ClientError::Problem(problem)) if self.may_outwait(&problem) => {
                    self.outwait(&problem).await?;
                    outwaited = self.timer.patience.began.elapsed();
                    1
                }
                Err(error) if restarts < RESTARTS_MAX && self.may_restart(&error) => {
                    restarts += 1;
                    0
                }
                Err(error) => return Err(error),
            };
            let left = self.timer.patience.wait_left(Instant::now());
            self.target.key = Client::new_key();
            self.target.request.wait_ms = millis(left).max(wait_ms_min);
            (self.timer.window, self.timer.patience.is_queued) = (None, false);
            self.retries = Retries::new(Instant::now());
        }
    }

    /// A retry needs a new key, so it cannot keep the promise of a key that the caller has chosen.
    fn may_outwait(&self, problem: &Problem) -> bool {
        problem.is_earmarked()
            && !self.timer.patience.wait.is_zero()
            && !self.target.unused.is_shared
    }

    /// Pauses after a rejection by earmarks, or fails if the wait is over.
    async fn outwait(&mut self, rejection: &Problem) -> Result<(), ClientError> {
        self.give_up_in_background();
        let waited = self.timer.patience.began.elapsed();
        let left = self.timer.patience.wait_unqueued().saturating_sub(waited);
        if left.is_zero() {
            return Err(ClientError::Problem(Box::new(earmarks::timed_out(rejection))));
        }
        sleep(earmarks::pause(rejection, waited).min(left)).await;
        Ok(())
    }

    fn may_restart(&self, error: &ClientError) -> bool {
        let ClientError::Problem(problem) = error else { return false };
        let patience = &self.timer.patience;
        let was_silent = patience.is_queued && self.polled.elapsed() > SILENT_AFTER;
        let is_dropped = problem.state == Some(LeaseState::Lapsed)
            || problem.state == Some(LeaseState::Cancelled) && was_silent;
        is_dropped
            && !self.target.unused.is_shared
            && Instant::now() + OVERLOAD_GRACE < patience.end(true)
    }

    async fn await_grant(
        &mut self,
        on_wait: &mut impl FnMut(&Lease),
    ) -> Result<Granted, ClientError> {
        // The first request is not a long poll, so that a waiter learns its position at once.
        let (mut hold, mut is_shared) = (Duration::ZERO, false);
        let mut hold_max = Duration::from_millis(self.target.request.hold_ms).min(HOLD_MAX);
        let mut waiter = None;

        loop {
            let url = self.target.url();
            let response = match self.poll(&url, hold, is_shared).await {
                Ok(response) => response,
                Err(failure) => {
                    if matches!(failure.cause, Cause::Disconnected | Cause::Gateway)
                        && !hold.is_zero()
                    {
                        hold_max = retry::hold_after_disconnect(hold_max, failure.elapsed);
                        hold = hold_max;
                    }
                    // The lease may have been granted during a timeout. In an outage window, a long
                    // poll would hide that the next node works.
                    if failure.cause == Cause::TimedOut
                        || self.timer.patience.outage_after.is_some()
                    {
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
            self.check_waiting(&lease)?;
            on_wait(&lease);
            // This also keeps a server that ignores `hold_ms` from causing a busy loop.
            if !hold.is_zero() || hold_max.is_zero() {
                sleep(poll_every(&lease).saturating_sub(response.sent.elapsed())).await;
            }
            if !hold_max.is_zero() {
                let poll_kind = self.next_poll_kind(&mut waiter, &lease).await;
                (hold, is_shared) = match poll_kind {
                    PollKind::Long => (hold_max, false),
                    PollKind::Watch => (hold_max.min(WATCH_HOLD), false),
                    PollKind::Shared => (Duration::ZERO, true),
                };
            }
        }
    }

    /// Fails if a queued lease may not wait any longer.
    fn check_waiting(&self, lease: &Lease) -> Result<(), ClientError> {
        // A late grant that no longer fits waits even with `wait_ms` 0. Giving up releases it.
        if self.target.request.wait_ms == 0 && lease.deferred {
            let detail = "The grant arrived late, its load no longer fits, and wait_ms is 0.";
            let mut problem = Problem::new(ErrorCode::LimitExceeded, detail);
            problem.retry_after_ms = lease.retry_after_ms;
            return Err(ClientError::Problem(Box::new(problem)));
        }
        if Instant::now() + LAST_POLL >= self.timer.end(&self.target.client) {
            return Err(self.rejection("it is still queued"));
        }
        Ok(())
    }

    async fn next_poll_kind(&self, waiter: &mut Option<Waiter>, lease: &Lease) -> PollKind {
        let (Target { client, resources, request, .. }, patience) =
            (&self.target, &self.timer.patience);
        let waiter = waiter.get_or_insert_with(|| {
            let (resources, lane) = (resources.clone(), request.lane.clone());
            client.waiters.join(Queue { resources, priority: request.priority, lane }, &lease.id)
        });
        let may_watch = patience.outage_after.is_some_and(|window| window < HOLD_MAX);
        waiter.next_poll_kind(may_watch, patience.wait_left(Instant::now()).max(PARK_MIN)).await
    }

    /// Sends the acquire once, and records what it may have created.
    async fn poll(
        &mut self,
        url: &str,
        hold: Duration,
        is_shared: bool,
    ) -> Result<Response, AttemptError> {
        let (client, now) = (&self.target.client, Instant::now());
        let is_queued = self.timer.patience.is_queued;
        let left = self.timer.end(client).saturating_duration_since(now);
        let hold = hold.min(left.saturating_sub(LAST_POLL));
        let mut call = Request { is_queued, lingers: is_shared, ..self.target.call(hold)? };
        // After a failure, a shared poll needs a deadline too, to get a 503 from a stalled group.
        let has_deadline = !is_shared || self.timer.window.is_some();
        let start = self.timer.window.get_or_insert_with(|| Window::new(now + hold)).start();
        self.retries.until = self.timer.patience.window_end(start);
        // A share of the window may be too short for a slow commit.
        let is_slow = self.timer.window.as_ref().is_some_and(Window::is_slow);
        let timeout = if is_slow { hold + retry::TRY_MAX } else { self.retries.timeout(&call) };
        let timeout = timeout.min(left.max(LAST_TRY_MIN));
        let firm_left = self.timer.patience.end(true).saturating_duration_since(now);
        let deadline = if hold.is_zero() { firm_left.max(OVERLOAD_GRACE) } else { timeout };
        call.deadline = has_deadline.then_some(deadline.min(timeout));

        let is_first = self.pending == Pending::Nothing;
        if is_first {
            // Set before sending, in case this future is dropped.
            self.pending = Pending::Unknown;
        }
        let attempt = self.timer.watch(client, hold, client.attempt(&call, url, timeout));
        let Some(outcome) = attempt.await else {
            return Err(self.rejection("the cluster is overloaded").into());
        };
        self.ratelimit = match &outcome {
            Ok(response) => response.ratelimit.clone(),
            Err(failure) => failure.ratelimit.as_deref().map(str::to_owned),
        };
        if let Err(failure) = &outcome {
            if is_first && failure.cause.no_effect() {
                self.pending = Pending::Nothing;
            }
            self.timer.record(client, url, now, timeout, failure);
        }
        outcome
    }

    /// Waits until the next retry, or fails.
    async fn recover(&mut self, url: &str, failure: AttemptError) -> Result<(), ClientError> {
        let (client, is_queued) = (&self.target.client, self.timer.patience.is_queued);
        let call = Request { is_queued, ..self.target.call(Duration::ZERO)? };
        let pause = match self.retries.record(client, &call, url, failure) {
            Ok(pause) => pause,
            Err(error) => {
                // A rejection is not retained, so a node may still grant an earlier attempt.
                let may_be_late = self.pending == Pending::Unknown
                    && !self.target.unused.is_shared
                    && !error.is_end_of_lease();
                if error.is_end_of_acquire() && !may_be_late && !(is_queued && error.is_expiry()) {
                    let expired = self.target.expired(&error).map(Box::new);
                    self.pending = expired.map_or(Pending::Nothing, Pending::Lease);
                }
                return Err(error);
            }
        };
        let pause = self.judge(pause)?;
        self.timer.watch(&self.target.client, Duration::ZERO, sleep(pause)).await;
        Ok(())
    }

    /// Ends the acquire after an outage or at its timeout. Otherwise returns the pause before the
    /// next attempt.
    fn judge(&mut self, pause: Pause) -> Result<Duration, ClientError> {
        let (client, now) = (&self.target.client, Instant::now());
        let call_end = self.timer.end(client);
        let (mut last_try, mut goes_on) = (call_end - LAST_BUSY_TRY, true);
        if let Some(window) = &mut self.timer.window {
            goes_on = window.excuse_timeouts(|url| client.nodes.responded(url));
            self.retries.until = self.timer.patience.window_end(window.start());
            // A failover timeout does not shorten the caller's window.
            let has_window = self.timer.patience.outage_after.is_some();
            let end = if has_window { self.retries.until } else { self.retries.give_up_at() };
            if end <= now + LAST_TRY_MIN {
                let mut unavailable = self.retries.unavailable(client);
                // A queue position is an effect, whatever the latest attempts returned.
                unavailable.no_effect &= self.pending == Pending::Nothing;
                return Err(ClientError::Unavailable(unavailable));
            }
            last_try = end.min(call_end) - LAST_TRY_MIN;
        }

        let left = last_try.saturating_duration_since(now);
        if goes_on && pause.required < left {
            return Ok(pause.chosen.min(left));
        }
        let mut error = self.rejection(self.retries.unavailable(client).why());
        if let ClientError::Problem(problem) = &mut error {
            problem.retry_after_ms = Some(millis(pause.required)).filter(|ms| *ms > 0);
        }
        Err(error)
    }

    /// Parses and records the lease.
    fn read(&mut self, response: &Response) -> Result<Lease, ClientError> {
        let lease: Lease = response.read()?;
        self.target.prefer_group_of(&lease);
        if lease.state == LeaseState::Held || lease.state == LeaseState::Waiting {
            self.pending = Pending::Lease(lease.clone().into());
            (self.timer.window, self.timer.patience.is_queued) = (None, true);
            (self.retries, self.polled) = (Retries::new(response.sent), response.sent);
            return Ok(lease);
        }

        self.pending = Pending::Nothing;
        let state = format!("an acquire returned a lease that has ended ({:?})", lease.state);
        Err(ClientError::Foreign(self.target.client.nodes.all(), state))
    }

    /// Returns the error of an acquire that working nodes have not granted in time.
    fn rejection(&self, why: &str) -> ClientError {
        let text = format!("{} was not granted in time: {why}", self.target.resources.join(" or "));
        if self.timer.patience.is_queued {
            ClientError::WaitOver(text)
        } else {
            ClientError::Problem(Box::new(Problem::new(ErrorCode::TooManyRequests, text)))
        }
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        self.give_up_in_background();
    }
}

/// Returns the interval until the next poll.
fn poll_every(lease: &Lease) -> Duration {
    Duration::from_millis(lease.retry_after_ms.unwrap_or_default()).clamp(POLL_MIN, POLL_MAX)
}
