//! A request's body, which is buffered up to `--max-body`. A larger upload is passed on as it
//! arrives.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::{HeaderMap, StatusCode};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::buffer::Space;
use crate::rejection::Rejection;

/// Longest silence within a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// A rejected body is discarded for this long, because many clients read only after writing.
const DISCARD: Duration = Duration::from_secs(5);
/// The start of an upload, which is searched for a form's model. SDKs send fields before files.
const UPLOAD_START_BYTES: usize = 64 << 10;

/// The part of a body that has not been read. It is discarded on drop.
pub struct Unread {
    body: Option<Incoming>,
    /// True while the client waits for `100 Continue`, which the first read sends.
    is_held_back: bool,
}

/// A body that is ready to be forwarded.
pub struct Received {
    /// The whole body, or the start of an upload.
    pub bytes: Bytes,
    /// The size of the whole body, unless it is an upload without a `Content-Length`.
    pub length: Option<usize>,
    rest: Option<Unread>,
}

impl Unread {
    pub fn new(headers: &HeaderMap, body: Incoming) -> Self {
        Self { body: Some(body), is_held_back: headers.contains_key("expect") }
    }

    /// Returns the `Content-Length`.
    pub fn length(&self) -> Option<usize> {
        let length = self.body.as_ref()?.size_hint().exact()?;
        Some(usize::try_from(length).unwrap_or(usize::MAX))
    }

    /// Reads the whole body, or only the start of one above `bytes_max`.
    pub async fn read(
        mut self,
        bytes_max: usize,
        space: &mut Space<'_>,
    ) -> Result<Received, Rejection> {
        let length = self.length();
        let limit = match length {
            Some(length) if length > bytes_max => UPLOAD_START_BYTES.min(bytes_max),
            Some(length) => length,
            None => bytes_max,
        };
        // One allocation of the final size: growing a vector leaves as much again in freed memory.
        let expected = length.map_or(0, |_| limit);
        space.grow(expected, limit).await?;
        let mut bytes = Vec::with_capacity(expected);
        while let Some(data) = self.next().await? {
            space.grow(limit.min(bytes.len() + data.len()), limit).await?;
            bytes.extend_from_slice(&data);
            if bytes.len() > limit {
                return Ok(Received { bytes: exact(bytes), length, rest: Some(self) });
            }
        }
        Ok(Received { length: Some(bytes.len()), bytes: exact(bytes), rest: None })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Rejection> {
        self.is_held_back = false;
        // A body that has ended or failed is not put back.
        let Some(mut body) = self.body.take() else { return Ok(None) };
        let frame = timeout(BODY_TIMEOUT, body.frame()).await.map_err(|_| {
            Rejection::new(StatusCode::REQUEST_TIMEOUT, "body-timeout", "the request body stalled")
        })?;
        let Some(frame) = frame else { return Ok(None) };
        let frame = frame.map_err(|_| Rejection::bad_request("the request body is incomplete"))?;
        self.body = Some(body);
        Ok(Some(frame.into_data().unwrap_or_default()))
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        if let Some(mut body) = self.body.take()
            && !(self.is_held_back || body.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            runtime.spawn(async move { timeout(DISCARD, discard).await });
        }
    }
}

impl Received {
    /// Returns true if the body exceeds `--max-body`, so that only its start has been read.
    pub fn is_partial(&self) -> bool {
        self.rest.is_some()
    }
}

impl From<Received> for reqwest::Body {
    fn from(Received { bytes, rest, .. }: Received) -> Self {
        let Some(rest) = rest else { return bytes.into() };
        let rest = stream::try_unfold(rest, async |mut rest| {
            Ok::<_, Rejection>(rest.next().await?.map(|data| (data, rest)))
        });
        Self::wrap_stream(stream::iter([Ok(bytes)]).chain(rest))
    }
}

/// Copies a vector with spare capacity, which the allocator does not return on `shrink_to_fit`.
fn exact(bytes: Vec<u8>) -> Bytes {
    if bytes.len() == bytes.capacity() { bytes.into() } else { Bytes::copy_from_slice(&bytes) }
}
