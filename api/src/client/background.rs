//! Releases that no caller waits for.

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::Client;

/// The background tasks of a client and its clones. Each holds a receiver until it ends. There is
/// at most one for each lease or acquire, and each has a time limit.
#[derive(Debug)]
pub(super) struct Background(watch::Sender<()>);

impl Default for Background {
    fn default() -> Self {
        Self(watch::Sender::new(()))
    }
}

impl Background {
    /// Starts a task. Outside a Tokio runtime it does nothing, and the lease expires.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Ok(runtime) = Handle::try_current() {
            let running = self.0.subscribe();
            runtime.spawn(async move {
                task.await;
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
    pub async fn flush(&self) {
        // A release that is still running has no caller to report to, and its lease expires.
        let _ = tokio::time::timeout(self.timeout, self.background.0.closed()).await;
    }
}
