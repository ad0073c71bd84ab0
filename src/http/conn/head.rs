//! What the head of a request may have.

use std::time::Duration;

/// Bytes of the head of a request.
pub const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Headers of a request.
pub const HEADERS_MAX: usize = 64;

/// How long the head of a request may take to arrive; an idle connection is closed after it.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(75);
