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

    /// Updates the progress, and logs it if more than its numbers has changed.
    pub fn show(&self, progress: Option<String>) {
        let mut shown = self.progress.lock();
        let words = |text: &String| text.replace(|c: char| c.is_ascii_digit(), "");
        if let Some(progress) = &progress
            && shown.as_ref().map(words) != Some(words(progress))
        {
            tracing::info!(progress, "membership change");
        }
        *shown = progress;
    }
}
