//! API keys and their scopes.

use ratequeue_limiter::caps::{DURATION_MS_MAX, KEY_REQUESTS_PER_S_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::caps::{KEY_LIFETIME_MS_MAX, KEY_LIFETIME_MS_MIN, KEY_OVERLAP_MS_DEFAULT};
use crate::number::{bounded, optional};
use crate::secret::Secret;

/// The action that a scope allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyAction {
    /// Acquire leases, and read, extend and release the key's own leases.
    Acquire,
    /// Read resources, leases, statistics and events.
    Read,
    /// Create, change, pause and delete resources, and end the leases of other keys.
    Resources,
    /// Administer the cluster and its API keys.
    Cluster,
}

impl KeyAction {
    /// Every action.
    pub const ALL: [Self; 4] = [Self::Acquire, Self::Read, Self::Resources, Self::Cluster];

    /// Returns the name that the API uses.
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
    /// The allowed action.
    pub action: KeyAction,
    /// Resource name patterns, in which `*` matches any characters. Defaults to all resources.
    #[serde(default = "all")]
    pub resources: Vec<String>,
}

impl KeyScope {
    /// Builds a scope for an action on all resources.
    #[must_use]
    pub fn on_all(action: KeyAction) -> Self {
        Self { action, resources: all() }
    }
}

fn all() -> Vec<String> {
    vec!["*".to_owned()]
}

/// Creates an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKeyRequest {
    /// A display name of 1 to 128 characters.
    pub name: String,
    /// 1 to 16 scopes. The key allows nothing else.
    pub scopes: Vec<KeyScope>,
    /// Lifetime in milliseconds. By default the key never expires.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, KEY_LIFETIME_MS_MIN, KEY_LIFETIME_MS_MAX>"
    )]
    #[schema(minimum = 1000, maximum = 315576000000u64)]
    pub expires_in_ms: Option<u64>,
    /// Requests per second that each node accepts with this key. Unlimited by default.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, KEY_REQUESTS_PER_S_MAX>"
    )]
    #[schema(minimum = 1, maximum = 1000000)]
    pub requests_per_s: Option<u64>,
}

/// Rotates the secret of an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateKeyRequest {
    /// Milliseconds for which the current secret stays valid. Defaults to one hour.
    #[serde(deserialize_with = "bounded::<_, 0, DURATION_MS_MAX>")]
    #[schema(minimum = 0, maximum = 2678400000u64)]
    pub overlap_ms: u64,
}

impl Default for RotateKeyRequest {
    fn default() -> Self {
        Self { overlap_ms: KEY_OVERLAP_MS_DEFAULT }
    }
}

/// An API key without its secret. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyView {
    /// The id, which is the public part of the key.
    pub id: String,
    /// The display name.
    pub name: String,
    /// The scopes.
    #[serde(deserialize_with = "crate::lenient::list")]
    pub scopes: Vec<KeyScope>,
    /// Requests per second that each node accepts with this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<u64>,
    /// The creation time.
    pub created_at_ms: u64,
    /// The expiry time. Absent if the key never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The time until which the previous secret stays valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_until_ms: Option<u64>,
}

/// An API key with its secret, which is returned only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewKey {
    /// The full key, for the `Authorization` header.
    #[schema(value_type = String)]
    pub key: Secret,
    /// The other fields.
    #[serde(flatten)]
    pub view: KeyView,
}
