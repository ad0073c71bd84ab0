//! Streaming responses.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::timeout;

use super::attempt::{Cause, rejection};
use super::error::Unavailable;
use super::{Client, ClientError};

/// A stream that is silent for this long has missed two of the server's 15 s keepalives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(40);

/// A response body, in chunks of any size.
pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

impl Client {
    /// Opens a streaming GET request to one node, with an optional header.
    pub(super) async fn stream(
        &self,
        url: &str,
        path: &str,
        header: Option<(&str, &str)>,
    ) -> Result<ByteStream, (Cause, ClientError)> {
        let build = |http: &reqwest::Client| {
            let request = http.get(format!("{url}{path}"));
            header.into_iter().fold(request, |request, (name, value)| request.header(name, value))
        };
        let lost = |error: reqwest::Error| {
            (
                Cause::NotConnected,
                ClientError::Unavailable(Unavailable::from_transport(true, &error, url)),
            )
        };
        let response = self.send(build).await.map_err(lost)?;
        let status = response.status();
        if status.is_success() {
            return Ok(with_idle_timeout(response.bytes_stream()).boxed());
        }

        let body = response.bytes().await.map_err(lost)?;
        Err(rejection(url, status, &body))
    }
}

/// Returns an error for a request that had no effect.
pub(super) fn unavailable(why: &str, url: &str) -> ClientError {
    ClientError::Unavailable(Unavailable::silent(true, why, url.to_owned()))
}

/// Ends a stream with an error after [`IDLE_TIMEOUT`] without data.
fn with_idle_timeout<T>(
    stream: impl Stream<Item = Result<T, reqwest::Error>> + Send,
) -> impl Stream<Item = Result<T, io::Error>> + Send {
    stream::unfold(Some(Box::pin(stream)), async |stream| {
        let mut stream = stream?;
        match timeout(IDLE_TIMEOUT, stream.next()).await {
            Ok(item) => Some((item?.map_err(io::Error::other), Some(stream))),
            Err(_elapsed) => Some((Err(io::ErrorKind::TimedOut.into()), None)),
        }
    })
}
