//! API keys: who may do what.

use ratequeue_limiter::caps::{DURATION_MS_MAX, KEY_REQUESTS_PER_S_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::caps::{KEY_LIFETIME_MS_MAX, KEY_LIFETIME_MS_MIN, KEY_OVERLAP_MS_DEFAULT};
use crate::number::{bounded, optional};
use crate::secret::Secret;

/// What a scope allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyAction {
    /// To acquire, and to release and extend what was acquired with the key.
    Acquire,
    /// To see resources, leases and what happens.
    Read,
    /// To create, change and delete resources, and to end the leases of others.
    Resources,
    /// To change the cluster and its API keys.
    Cluster,
}

impl KeyAction {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Acquire, Self::Read, Self::Resources, Self::Cluster];

    /// Its name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Acquire => "acquire",
            Self::Read => "read",
            Self::Resources => "resources",
            Self::Cluster => "cluster",
        }
    }
}

/// An action, and the resources on which it is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyScope {
    /// What is allowed.
    pub action: KeyAction,
    /// On resources with these names; `*` stands for any number of characters. All when absent.
    #[serde(default = "all")]
    pub resources: Vec<String>,
}

impl KeyScope {
    /// An action on all resources.
    #[must_use]
    pub fn on_all(action: KeyAction) -> Self {
        Self { action, resources: all() }
    }
}

fn all() -> Vec<String> {
    vec!["*".to_owned()]
}

/// Asks for a new API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKeyRequest {
    /// What people call it: 1 to 128 characters.
    pub name: String,
    /// What it allows, and nothing else: 1 to 16 scopes.
    pub scopes: Vec<KeyScope>,
    /// How long it lives, in milliseconds: for ever when absent.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, KEY_LIFETIME_MS_MIN, KEY_LIFETIME_MS_MAX>"
    )]
    #[schema(minimum = 1000, maximum = 315576000000u64)]
    pub expires_in_ms: Option<u64>,
    /// Calls a second that each node takes with it; as many as come when absent.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, KEY_REQUESTS_PER_S_MAX>"
    )]
    #[schema(minimum = 1, maximum = 1000000)]
    pub requests_per_s: Option<u64>,
}

/// Asks for a new secret of an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateKeyRequest {
    /// How long the present secret counts beside the new one, in milliseconds: an hour when absent.
    #[serde(deserialize_with = "bounded::<_, 0, DURATION_MS_MAX>")]
    #[schema(minimum = 0, maximum = 2678400000u64)]
    pub overlap_ms: u64,
}

impl Default for RotateKeyRequest {
    fn default() -> Self {
        Self { overlap_ms: KEY_OVERLAP_MS_DEFAULT }
    }
}

/// An API key, without its secret. Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyView {
    /// Its id: the part of the key that is no secret.
    pub id: String,
    /// What people call it.
    pub name: String,
    /// What it allows.
    #[serde(deserialize_with = "crate::lenient::list")]
    pub scopes: Vec<KeyScope>,
    /// Calls a second that each node takes with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<u64>,
    /// When it was made.
    pub created_at_ms: u64,
    /// When it ends; absent when it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// Until when the secret before the last rotation counts too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_until_ms: Option<u64>,
}

/// An API key with its secret, which is told this once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewKey {
    /// The key, as calls carry it.
    #[schema(value_type = String)]
    pub key: Secret,
    /// All else of it.
    #[serde(flatten)]
    pub view: KeyView,
}
