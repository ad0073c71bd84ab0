//! Names of the headers that the API uses.

/// Makes a request safe to retry: the same key and body return the same result.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The milliseconds for which the client of an acquire waits for this response.
pub const DEADLINE: &str = "ratequeue-deadline-ms";
/// Turns a repeated acquire into its cleanup. The values are those of [`crate::acquire::Cancel`].
pub const CANCEL: &str = "ratequeue-cancel";
/// The log index at which a write took effect.
pub const LOG_INDEX: &str = "ratequeue-log-index";
/// The id of the node that served the request.
pub const SERVED_BY: &str = "ratequeue-served-by";
/// The URL of the group's leader, if known. Sending the next request there saves a hop.
pub const LEADER: &str = "ratequeue-leader";
/// The limits of a resource, in the format of the IETF RateLimit header fields.
pub const RATE_LIMIT_POLICY: &str = "ratelimit-policy";
/// The remaining quota of each limit.
pub const RATE_LIMIT: &str = "ratelimit";
