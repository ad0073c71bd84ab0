//! Sends an admitted request. If the upstream rejects the proxy's request for a stream's usage, it
//! gets the original instead, under the same lease.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::Response;
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderValue};
use hyper::http::request::Parts;
use reqwest::{Body, Url};

use crate::body::Received;
use crate::departure::Departure;
use crate::provider::{header, stream_usage};
use crate::resources::Resource;
use crate::upstream::{SendError, Upstream};

pub struct Outgoing {
    pub head: Parts,
    pub url: Url,
    pub body: Received,
    /// True if the proxy reads the response's usage.
    pub is_metered: bool,
    /// The body that asks for the usage, and the resource that remembers its rejection.
    pub with_usage: Option<(stream_usage::Parts, Arc<Resource>)>,
}

pub struct Sent {
    pub response: Response<Body>,
    /// True if the proxy, and not its client, has asked for the usage of a stream.
    pub hides_usage: bool,
}

impl Outgoing {
    pub async fn send(self, upstream: &Upstream, departure: Departure) -> Result<Sent, SendError> {
        let Self { head, url, body, is_metered, with_usage } = self;
        let mut rejected_at = None;
        if let Some((parts, resource)) = with_usage {
            let (head, changed) = changed_request(head.clone(), parts);
            let response = upstream.send(head, url.clone(), departure.watch(changed), true).await?;
            match unless_rejection(response).await {
                Some(response) => return Ok(Sent { response, hides_usage: true }),
                None => rejected_at = Some(resource),
            }
        }
        let response = upstream.send(head, url, departure.watch(body.into()), is_metered).await?;
        // An error that merely quotes the body must not turn off the usage of other requests.
        if let Some(resource) = rejected_at.filter(|_| response.status().is_success()) {
            resource.rejects_stream_options.store(true, Relaxed);
        }
        Ok(Sent { response, hides_usage: false })
    }
}

fn changed_request(mut head: Parts, parts: stream_usage::Parts) -> (Parts, Body) {
    head.headers.insert(CONTENT_LENGTH, parts.iter().map(Bytes::len).sum::<usize>().into());
    // A chunk cannot be removed from a compressed stream.
    head.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    (head, Body::wrap_stream(stream::iter(parts.map(reqwest::Result::Ok))))
}

/// Returns the response, unless it blames the request for the usage.
async fn unless_rejection(response: Response<Body>) -> Option<Response<Body>> {
    let status = response.status().as_u16();
    let bytes_max = stream_usage::error_bytes(status);
    if bytes_max == 0 {
        return Some(response);
    }
    let (head, body) = response.into_parts();
    let (mut rest, mut start, mut failure) = (body.into_data_stream().fuse(), Vec::new(), None);
    while start.len() < bytes_max && failure.is_none() {
        match rest.next().await {
            Some(Ok(data)) => start.extend_from_slice(&data),
            Some(Err(error)) => failure = Some(Err(error)),
            None => break,
        }
    }
    if stream_usage::is_rejection(status, header(&head.headers, "content-encoding"), &start) {
        return None;
    }
    let read = stream::iter([Ok(Bytes::from(start))].into_iter().chain(failure));
    Some(Response::from_parts(head, Body::wrap_stream(read.chain(rest))))
}
