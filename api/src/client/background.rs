//! Releases that no caller waits for.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use super::Client;
use super::cleanup::Cleanups;

/// Releases that may wait for the end of an outage.
const RETRIES_MAX: usize = 10_000;
/// The number of those releases that are sent at once, which bounds their connections.
const IN_FLIGHT_MAX: usize = 32;
/// The interval at which a cancellation is repeated while tasks remain.
const CANCEL_INTERVAL: Duration = Duration::from_millis(1);

/// The background tasks of a client and its clones. There is at most one for each lease or acquire,
/// and each has a time limit.
#[derive(Debug, Default)]
pub(super) struct Background {
    /// Each task holds a receiver until it ends. A message cancels the tasks.
    tasks: watch::Sender<()>,
    /// The releases on which a bill may depend. The others must not displace them.
    pub billed: Retrying,
    pub unbilled: Retrying,
    pub cleanups: Cleanups,
}

/// The bounds of the releases that are retried.
#[derive(Debug)]
pub(super) struct Retrying {
    pub places: Semaphore,
    pub in_flight: Semaphore,
}

impl Default for Retrying {
    fn default() -> Self {
        Self { places: Semaphore::new(RETRIES_MAX), in_flight: Semaphore::new(IN_FLIGHT_MAX) }
    }
}

impl Background {
    /// Starts a task. Outside a Tokio runtime it does nothing, and the lease expires.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Ok(runtime) = Handle::try_current() {
            let mut running = self.tasks.subscribe();
            runtime.spawn(async move {
                tokio::select! {
                    () = task => {}
                    _ = running.changed() => {}
                }
                drop(running);
            });
        }
    }
}

impl Client {
    /// Waits for the background releases of this client and its clones, for at most the client's
    /// timeout. Call it before the runtime shuts down, or their leases stay held until they expire.
    ///
    /// Dropping a [`Held`](super::Held) or an [`Acquisition`](super::Acquisition) starts such a
    /// release, and so does [`Held::release_in_background`](super::Held::release_in_background).
    /// So may an acquire or a release that fails while its node is overloaded or unavailable.
    pub async fn flush(&self) {
        // A release that is still running has no caller to report to, and its lease expires.
        let _ = tokio::time::timeout(self.timeout, self.background.tasks.closed()).await;
    }

    /// Cancels the background releases, and passes each report that a bill then lacks to the warning
    /// handler. Dropping the runtime does the same, but [`std::process::exit`] does not.
    pub async fn cancel_releases(&self) {
        let tasks = &self.background.tasks;
        // A cancelled task may start another one.
        while tasks.send(()).is_ok() {
            let _ = tokio::time::timeout(CANCEL_INTERVAL, tasks.closed()).await;
        }
    }
}
