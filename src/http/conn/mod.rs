//! The connection server: accepting, connection limits, timeouts, HTTP/2 and TLS.

pub mod base_path;
mod head;
mod http2;
mod idle;
mod limits;
mod linger;
mod parse_error;
pub mod server;
pub mod tls;
mod write_timeout;
