//! API key management.

use std::time::Duration;

use reqwest::Method;

use super::attempt::TimeShare;
use super::{Client, ClientError, param};
use crate::key::{CreateKeyRequest, KeyView, NewKey, RotateKeyRequest};
use crate::path;
use crate::resource::List;

/// Extra time for a response with a secret, which a retry cannot return again.
const SECRET_WAIT: Duration = Duration::from_secs(2);

impl Client {
    /// Creates an API key. Its secret is returned only once.
    pub async fn create_key(&self, request: &CreateKeyRequest) -> Result<NewKey, ClientError> {
        self.call_with(TimeShare::Half, SECRET_WAIT, Method::POST, "/v1/keys", Some(request)).await
    }

    /// Returns one page of API keys, ordered by id.
    pub async fn keys(
        &self,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<KeyView>, ClientError> {
        self.get(&format!("/v1/keys?limit={limit}{}", param("cursor", cursor))).await
    }

    /// Returns the API key that this client uses.
    pub async fn own_key(&self) -> Result<KeyView, ClientError> {
        self.get("/v1/keys/self").await
    }

    /// Replaces the secret of an API key. The new secret is returned only once.
    pub async fn rotate_key(
        &self,
        id: &str,
        request: &RotateKeyRequest,
    ) -> Result<NewKey, ClientError> {
        let path = format!("/v1/keys/{}/rotate", path::segment(id));
        self.call_with(TimeShare::Half, SECRET_WAIT, Method::POST, &path, Some(request)).await
    }

    /// Revokes an API key.
    pub async fn revoke_key(&self, id: &str) -> Result<(), ClientError> {
        let path = format!("/v1/keys/{}", path::segment(id));
        self.call::<(), ()>(Method::DELETE, &path, None).await
    }
}
