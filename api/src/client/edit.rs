//! The options of a put, patch or delete, which resources and templates share.

use std::time::Duration;

use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::attempt::{Request, TimeShare};
use super::{Client, ClientError};

/// Options for changing a definition. The default sets none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EditOptions {
    /// Returns the result or the error of the change, without making it.
    pub dry_run: bool,
    /// Lets the change discard the usage of limits on `spend` and of windows of a day or more, and
    /// the pauses of instances.
    pub discard_usage: bool,
    /// For a put: an omitted field follows the template or has its default, instead of keeping its
    /// value. Only the plan is kept.
    pub replace: bool,
    /// For deleting a template: deletes it even while its instances have leases.
    pub force: bool,
    /// For a put: fails with [`crate::ErrorCode::VersionConflict`] if the definition exists.
    pub create_only: bool,
    /// Fails with [`crate::ErrorCode::VersionConflict`] unless the definition has this version.
    pub version: Option<u64>,
}

impl EditOptions {
    fn query(&self) -> String {
        let switches = [
            ("dry_run", self.dry_run),
            ("discard_usage", self.discard_usage),
            ("replace", self.replace),
            ("force", self.force),
        ];
        let given = switches.iter().filter(|(_, is_on)| *is_on).enumerate();
        given
            .map(|(nth, (name, _))| format!("{}{name}=true", if nth == 0 { '?' } else { '&' }))
            .collect()
    }

    pub(super) fn creating() -> Self {
        Self { create_only: true, ..Self::default() }
    }
}

impl Client {
    pub(super) async fn edit<B: Serialize, T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&B>,
        options: EditOptions,
    ) -> Result<T, ClientError> {
        let (path, key) = (format!("{path}{}", options.query()), Self::new_key());
        let request = Request::new(method, &path, &key, body, TimeShare::Half)?;
        let request =
            Request { create_only: options.create_only, version: options.version, ..request };
        self.retry(&request, self.new_retries(Duration::ZERO)).await?.read()
    }
}
