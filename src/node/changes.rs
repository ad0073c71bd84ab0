//! This node's state for membership changes.

use parking_lot::Mutex;

/// The progress and locks of the membership changes that this node carries out.
#[derive(Debug, Default)]
pub struct Changes {
    /// The condition that the current change is waiting for.
    progress: Mutex<Option<String>>,
    /// Held while a request is validated and recorded, so that the next one sees the record.
    pub admitting: tokio::sync::Mutex<()>,
    /// Serializes the global leader's steps with address updates. Both rewrite address book
    /// entries.
    pub writing: tokio::sync::Mutex<()>,
}

impl Changes {
    /// Returns what the current change is waiting for.
    pub fn progress(&self) -> Option<String> {
        self.progress.lock().clone()
    }

    /// Updates the progress, and logs it if it has changed.
    pub fn show(&self, progress: Option<String>) {
        let mut shown = self.progress.lock();
        if *shown == progress {
            return;
        }
        if let Some(progress) = &progress {
            tracing::info!(progress, "membership change");
        }
        *shown = progress;
    }
}
