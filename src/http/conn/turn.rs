//! The turn of a new connection on an [overloaded](crate::node::overload) node.
//!
//! A client whose request times out closes its connection, and opens another. Reading all those
//! requests could take the node's whole capacity, so a new connection waits unread if it begins with an
//! acquire or a TLS handshake. If its client gives up meanwhile, it is closed without further work.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::node::overload::{Flow, Turns};

/// A connection is read after this long at the latest, because it may carry a poll. A client of ours
/// gives up on any other attempt after 4 s.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The bytes in which the first line of a request is looked for.
const PEEK_BYTES: usize = 1_024;

/// A request extension: the request's connection has had a turn.
#[derive(Debug, Clone, Copy)]
pub struct HasWaited;

/// The client closed its connection before it was read.
#[derive(Debug)]
pub struct GaveUp;

/// Waits for a turn if the connection needs one.
///
/// # Errors
/// The connection should be closed.
pub async fn wait(stream: &TcpStream, turns: &Arc<Turns>) -> Result<Option<HasWaited>, GaveUp> {
    let mut first = [0; PEEK_BYTES];
    let count = stream.peek(&mut first).await.map_err(|_| GaveUp)?;
    let path = match acquire_path(first.get(..count).unwrap_or_default()) {
        Some(path) => path,
        None if ratequeue_tls::speaks_tls(stream).await.map_err(|_| GaveUp)? => "",
        None => return Ok(None),
    };
    let from = stream.peer_addr().ok().map(|from| from.ip());
    let mut turn = turns.ask(Flow::Connections { from, path: path.into() }, 1, false);
    turns.report.delayed.fetch_add(u64::from(turn.must_wait()), Relaxed);
    tokio::select! {
        biased;
        () = closed(stream) => Err(GaveUp),
        has_turn = turn.wait(WAIT_MAX) => Ok(has_turn.then_some(HasWaited)),
    }
}

/// Returns the path if these bytes begin an acquire. This only orders the work: the request is parsed
/// and checked later.
fn acquire_path(first: &[u8]) -> Option<&str> {
    let target = first.strip_prefix(b"POST ")?.split(|byte| *byte == b' ').next()?;
    let path = str::from_utf8(target).ok()?;
    (path.ends_with("/acquire") || path.ends_with("/acquire:batch")).then_some(path)
}

/// Resolves when the client has closed the connection, even if its data is still unread.
#[cfg(target_os = "linux")]
async fn closed(stream: &TcpStream) {
    // The socket is not registered for urgent data, so only its end satisfies this interest.
    let _ = stream.ready(tokio::io::Interest::PRIORITY).await;
}

/// Only Linux reports that, so the connection is read in its turn.
#[cfg(not(target_os = "linux"))]
async fn closed(_: &TcpStream) {
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acquires_are_recognized() {
        let path = |text: &'static str| acquire_path(text.as_bytes());
        for waits in ["/v1/acquire", "/v1/acquire:batch", "/base/v1/resources/a%2Fb/acquire"] {
            let line = format!("POST {waits} HTTP/1.1\r\n");
            assert_eq!(acquire_path(line.as_bytes()), Some(waits));
        }
        for other in [
            "",
            "GET /readyz HTTP/1.1\r\n",
            "PRI * HTTP/2.0\r\n",
            "PUT /v1/resources/acquire HTTP/1.1\r\n",
            "POST /v1/resources/acquire/pause HTTP/1.1\r\n",
            "POST /v1/leases/eu.1/release HTTP/1.1\r\n",
            "POST /v1/release:batch HTTP/1.1\r\n",
        ] {
            assert_eq!(path(other), None, "{other}");
        }
    }
}
