//! Names of resources and lanes, and the encoding of ids into them.

use ratequeue_limiter::{LaneName, ResourceName};

/// Encodes an id, such as a tenant's, as a lane name or as part of a resource name: `auth0|123`
/// becomes `auth0%7C123`. Different ids stay different.
#[must_use]
pub fn part(id: &str) -> String {
    ResourceName::encode(id)
}

/// Returns true for a valid resource name.
#[must_use]
pub fn is_resource(name: &str) -> bool {
    ResourceName::new(name).is_ok()
}

/// Returns true for a valid lane name.
#[must_use]
pub fn is_lane(name: &str) -> bool {
    LaneName::new(name).is_ok()
}
