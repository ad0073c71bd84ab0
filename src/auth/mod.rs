//! Authentication and authorization: API keys, their scopes and their quotas.
//!
//! Keys are replicated in the global group. Each node checks them against its own replica, so a
//! request needs no network round trip to be authenticated.

mod caller;
pub mod keyring;
mod quotas;
pub mod secret;

use std::time::Duration;

use ratequeue_limiter::{Action, KeyId};

pub use caller::{Caller, includes};
pub use keyring::{Credentials, ValidKey};
pub use quotas::{KeySlot, Traffic};

/// The reason why a request was denied. The request had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The API key is missing, malformed, unknown or revoked.
    #[error("missing or invalid API key")]
    Unauthenticated,
    /// The client has the right secret of this key, which has expired.
    #[error("API key {0} has expired")]
    Expired(KeyId),
    /// This key cannot be rotated, because a rotation keeps the expiry.
    #[error("API key {0} has expired, so a new secret would not work")]
    RotationOfExpired(KeyId),
    /// The API key lacks this scope.
    #[error("the API key lacks the scope {0:?}")]
    Forbidden(Action),
    /// The API key exceeded one of its quotas.
    #[error(transparent)]
    NotAdmitted(#[from] NotAdmitted),
    /// A retry of a request that created or rotated this key. The secret is not stored, so it
    /// cannot be returned again.
    #[error("the secret of key {0} was already returned")]
    SecretAlreadyReturned(KeyId),
}

/// The per-key quota that a request exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// `requests_per_s`. The next request fits after this delay.
    #[error("the API key exceeded its request rate")]
    Rate(Duration),
    /// The key's share of the node's concurrent requests.
    #[error("the API key has too many requests in flight")]
    Requests,
    /// The key's share of the node's event streams, which is this number.
    #[error("the API key has {0} event streams open")]
    Streams(u32),
}
