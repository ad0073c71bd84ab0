//! The connection server: accepting, connection limits, timeouts, HTTP/2 and TLS.

pub mod accept;
pub mod admission;
pub mod base_path;
mod head_timer;
mod http1;
mod http2;
mod idle;
mod limits;
pub mod server;
pub mod tls;
mod write_timeout;

use std::time::Duration;

/// The size limit of a request's head: the request line and the headers.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// The time allowed for a request's head to arrive, and thus for a connection to stay idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// Returns true for the path of a release. It decides a bill, so it is applied even if its client has gone.
fn is_release(path: &str) -> bool {
    path.ends_with("/release") || path.ends_with("/release:batch")
}
