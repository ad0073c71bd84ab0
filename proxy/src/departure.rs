//! Decides whether a cancelled request can have reached the provider.
//!
//! A client may disconnect while the proxy is still connecting. The first read of the body and the
//! cancellation then compete for one cell, so a request that is refunded is never sent.

use std::error::Error;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

/// True once a request has left, and false once it has been recalled.
#[derive(Debug, Clone, Default)]
pub struct Departure(Arc<OnceLock<bool>>);

impl Departure {
    /// Returns the body to send. An empty body is never read, so its request leaves at once.
    pub fn watch(&self, body: reqwest::Body) -> reqwest::Body {
        if body.is_end_stream() {
            self.leave();
            return body;
        }
        reqwest::Body::wrap(Watched { body, departure: self.clone() })
    }

    /// Stops the request. Returns false if it has already left.
    pub fn recall(&self) -> bool {
        !self.0.get_or_init(|| false)
    }

    /// Returns false if the request has already been recalled.
    pub fn leave(&self) -> bool {
        *self.0.get_or_init(|| true)
    }
}

struct Watched {
    body: reqwest::Body,
    departure: Departure,
}

impl Body for Watched {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if !self.departure.leave() {
            return Poll::Ready(Some(Err("the request was cancelled".into())));
        }
        Pin::new(&mut self.body).poll_frame(context).map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
