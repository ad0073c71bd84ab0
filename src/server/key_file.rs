//! The file `admin-key`, through which the owner of a data directory gets an administrator key.

use std::path::{Path, PathBuf};

use ratequeue_api::Secret;
use ratequeue_storage::write_atomic_with_mode;

const NAME: &str = "admin-key";
const OWNER_ONLY: u32 = 0o600;

#[derive(Debug)]
pub struct KeyFile(PathBuf);

impl KeyFile {
    pub fn in_directory(data: &Path) -> Self {
        Self(data.join(NAME))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the saved key, which may have been revoked since.
    pub fn read(&self) -> Option<Secret> {
        ratequeue_input::file::read_key(&self.0).ok().map(Secret::new)
    }

    /// Saves a new key, and logs the result.
    pub fn save(&self, key: &Secret) {
        let (path, text) = (self.0.display(), format!("{}\n", key.expose()));
        match write_atomic_with_mode(&self.0, text.as_bytes(), OWNER_ONLY) {
            Ok(()) => tracing::info!(
                %path, "saved an administrator API key; use it to create other keys, then revoke it"
            ),
            Err(error) => tracing::error!(
                %path, %error,
                "cannot save the administrator API key; start this node with --new-admin-key"
            ),
        }
    }
}
