//! Feeds the outcomes of attempts and the passing time to an acquire's [window](super::outage) and
//! [patience](super::patience).
//!
//! A timer ticks while a response is due. If a tick is late, the runtime was busy or the process was
//! suspended, and that time says nothing about the cluster.

use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use super::Client;
use super::attempt::{AttemptError, Cause};
use super::outage::Window;
use super::patience::Patience;
use super::retry::TRY_MIN;

/// The interval of the ticks, and their usual delay.
const TICK: Duration = Duration::from_millis(250);
const TICK_DELAY: Duration = Duration::from_millis(10);
/// With an outage window, a response that is overdue by this much starts a health check.
const CHECK_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Timer {
    pub patience: Patience,
    /// `None` from a response until the next attempt.
    pub window: Option<Window>,
}

impl Timer {
    /// Returns true if any request of the client has got `too-many-requests` during this acquire.
    pub fn is_overloaded(&self, client: &Client) -> bool {
        client.nodes.last_busy() >= Some(self.patience.began)
    }

    pub fn end(&self, client: &Client) -> Instant {
        self.patience.end(self.is_overloaded(client))
    }

    /// Records a failed attempt that had the time `timeout`.
    pub fn record(
        &mut self,
        client: &Client,
        url: &str,
        sent: Instant,
        timeout: Duration,
        failure: &AttemptError,
    ) {
        let (Some(window), now) = (&mut self.window, Instant::now()) else { return };
        match failure.cause {
            Cause::Transient { is_busy: true, .. } | Cause::Final { .. } => {
                self.window = None;
                return;
            }
            // Even a working node may need longer.
            Cause::TimedOut if timeout <= TRY_MIN => {}
            Cause::TimedOut => window.record_timeout(url, sent, now),
            // The handshake has timed out, as it may at a busy node.
            Cause::NotConnected if failure.elapsed > TRY_MIN => {
                window.record_timeout(url, sent, now);
            }
            Cause::NotConnected
            | Cause::Disconnected
            | Cause::Gateway
            | Cause::Transient { .. } => {
                window.record_failure(now);
            }
        }
        if self.patience.outage_after.is_some() {
            client.check_nodes();
        }
    }

    /// Awaits `work`, which is due after `hold`, and records the time in which the client is not
    /// running. Returns `None` if the acquire's time ends first because of an overload.
    pub async fn watch<T>(
        &mut self,
        client: &Client,
        hold: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (mut work, mut now) = (pin!(work), Instant::now());
        let (overdue, end) = (now + hold + CHECK_AFTER, self.patience.end(true));
        let mut tick = now + hold + TICK;
        loop {
            if now < end {
                tick = tick.min(end);
            }
            let output = timeout_at(tick.into(), &mut work).await.ok();
            now = Instant::now();
            self.record_delay(now.saturating_duration_since(tick + TICK_DELAY), now);
            if output.is_some() || now >= end && self.is_overloaded(client) {
                return output;
            }
            if now >= overdue && self.patience.outage_after.is_some() {
                client.check_nodes();
            }
            tick = now + TICK;
        }
    }

    /// Records the delay of a tick. If it is long, the client was not running before the tick either.
    fn record_delay(&mut self, delay: Duration, now: Instant) {
        let lost = if delay > TICK { delay + TICK } else { delay };
        self.patience.stalled += lost;
        if let Some(window) = &mut self.window {
            window.record_stall(lost, now);
        }
    }
}
