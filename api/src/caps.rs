//! Bounds and defaults of the HTTP API, apart from those that the limiter defines.

pub use ratequeue_limiter::caps::{
    DIMENSIONS_PER_LOAD_MAX, METADATA_BYTES_MAX, METADATA_PAIRS_MAX, OPEN_QUOTA,
};

/// Maximum size of a request body.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of items in a batch.
pub const BATCH_ITEMS_MAX: usize = 256;
/// Maximum duration of a long poll, in milliseconds.
pub const HOLD_MS_MAX: u64 = 30_000;
/// Default duration of a long poll, in milliseconds. It is below the 29 and 30 s timeouts of common
/// load balancers.
pub const HOLD_MS_DEFAULT: u64 = 20_000;
/// Maximum page size.
pub const PAGE_ITEMS_MAX: u64 = 1_000;
/// Default page size.
pub const PAGE_ITEMS_DEFAULT: u64 = 100;
/// Maximum number of resources in an event filter.
pub const EVENT_RESOURCES_MAX: usize = 100;
/// Maximum length of `Last-Event-ID`.
pub const EVENT_PLACE_LEN_MAX: usize = 1_024;
/// Maximum length of a page cursor.
pub const CURSOR_LEN_MAX: usize = 256;
/// Minimum lifetime of an API key that expires, in milliseconds.
pub const KEY_LIFETIME_MS_MIN: u64 = 1_000;
/// Maximum lifetime of an API key that expires: ten years.
pub const KEY_LIFETIME_MS_MAX: u64 = 315_576_000_000;
/// Default time for which a rotated secret stays valid: one hour.
pub const KEY_OVERLAP_MS_DEFAULT: u64 = 3_600_000;
/// Maximum `feedback.headroom_percent`.
pub const HEADROOM_PERCENT_MAX: u64 = 50;
/// Maximum `usage_days`.
pub const USAGE_DAYS_MAX: u64 = 400;
