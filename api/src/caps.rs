//! Every maximum of the HTTP API that the limiter does not set already.

/// Bytes of a request's body.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// Calls in one batch.
pub const BATCH_ITEMS_MAX: usize = 256;
/// Longest that a call is held open while its lease waits, in milliseconds.
pub const HOLD_MS_MAX: u64 = 30_000;
/// How long a call is held open when it does not say, in milliseconds: below the 29 and 30 s at
/// which common load balancers cut.
pub const HOLD_MS_DEFAULT: u64 = 20_000;
/// Items on one page of a list.
pub const PAGE_ITEMS_MAX: u64 = 1_000;
/// Items on a page when none are asked for.
pub const PAGE_ITEMS_DEFAULT: u64 = 100;
/// Resources whose events are asked for by name.
pub const EVENT_RESOURCES_MAX: usize = 100;
/// Characters of the place at which a stream of events is resumed.
pub const EVENT_PLACE_LEN_MAX: usize = 1_024;
/// Characters of a list's cursor.
pub const CURSOR_LEN_MAX: usize = 256;
/// How long an API key lives at least, when it ends at all, in milliseconds.
pub const KEY_LIFETIME_MS_MIN: u64 = 1_000;
/// The same at most: ten years.
pub const KEY_LIFETIME_MS_MAX: u64 = 315_576_000_000;
/// How long a secret counts beside its successor when nobody says, in milliseconds: an hour.
pub const KEY_OVERLAP_MS_DEFAULT: u64 = 3_600_000;
/// Maximum `feedback.headroom_percent`.
pub const HEADROOM_PERCENT_MAX: u64 = 50;
