//! One forwarded request: feedback from the response headers, usage from the body, and the release.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::{HeaderMap, Response};
use tokio::task::JoinHandle;

use crate::admission::Permit;
use crate::args::OnUnavailable;
use crate::metrics::Counted;
use crate::provider::Provider;
use crate::provider::attempt::{Attempt, End, Feedback, Inexact};
use crate::rejection::Rejection;
use crate::resources::Resource;
use crate::state::Proxy;
use crate::upstream::SendError;

/// An error response is held back until it has been reported, so that the client's retry meets the
/// pause. These bound the delay and the bytes read ahead.
const ERROR_REPORT: Duration = Duration::from_secs(1);
const ERROR_BYTES_MAX: usize = 64 << 10;

type Next = Option<reqwest::Result<Frame<Bytes>>>;

/// Releases its permit when the response ends, or when it is dropped.
pub struct Exchange {
    proxy: Arc<Proxy>,
    lease: Option<Box<Lease>>,
    in_flight: Option<Counted>,
    /// The release, once it has begun.
    release: Option<JoinHandle<()>>,
}

struct Lease {
    resource: Arc<Resource>,
    permit: Permit,
    attempt: Attempt,
    /// The last background step. Each step waits for the previous one, which keeps reports in order.
    previous: Option<JoinHandle<()>>,
}

impl Exchange {
    pub fn new(proxy: &Arc<Proxy>) -> Self {
        Self { proxy: Arc::clone(proxy), lease: None, in_flight: None, release: None }
    }

    pub fn admit(
        &mut self,
        provider: &Provider,
        resource: Arc<Resource>,
        permit: Permit,
        attempt: Attempt,
    ) {
        let needs_limits = provider.uses_limits()
            || matches!(self.proxy.args.on_unavailable, OnUnavailable::Local(_));
        let is_due = needs_limits && matches!(permit, Permit::Lease(_)) && !resource.is_fresh();
        let previous = is_due.then(|| {
            let (client, resource) = (self.proxy.client.clone(), Arc::clone(&resource));
            tokio::spawn(async move { resource.refresh(&client).await })
        });
        self.lease = Some(Box::new(Lease { resource, permit, attempt, previous }));
    }

    pub async fn run(
        mut self,
        send: impl Future<Output = Result<Response<reqwest::Body>, SendError>>,
    ) -> Result<Response<Relay>, Rejection> {
        let metrics = &self.proxy.metrics;
        let kind = self.lease.as_ref().map_or("none", |lease| match lease.permit {
            Permit::Lease(_) => "held",
            Permit::Degraded(_) => "degraded",
        });
        metrics.forwarded.with_label_values(&[kind]).inc();
        self.in_flight = Some(Counted::new(&metrics.in_flight));

        let response = send.await.inspect_err(|error| self.end(error.end));
        let (head, body) = response.map_err(|error| error.rejection)?.into_parts();
        let status = head.status.as_u16();
        self.proxy.metrics.responses.with_label_values(&[head.status.as_str()]).inc();
        self.start(status, &head.headers);
        let mut relay = Relay { body, read_ahead: VecDeque::new(), exchange: self };
        if status >= 400 {
            let _ = tokio::time::timeout(ERROR_REPORT, relay.report_error()).await;
        }
        Ok(Response::from_parts(head, relay))
    }

    fn start(&mut self, status: u16, headers: &HeaderMap) {
        if let Some(Lease { resource, attempt, .. }) = self.lease.as_deref_mut() {
            let estimates = &mut resource.estimates.lock();
            attempt.receive(status, headers, &resource.name, estimates, SystemTime::now());
        }
        self.report_early();
    }

    /// Sends the feedback that should not wait for the release, once it is known.
    fn report_early(&mut self) {
        let Some(Lease { resource, permit: Permit::Lease(held), attempt, previous }) =
            self.lease.as_deref_mut()
        else {
            return;
        };
        let Some(feedback) = attempt.early() else { return };
        let (proxy, resource) = (Arc::clone(&self.proxy), Arc::clone(resource));
        let (id, before) = (held.lease().id.clone(), previous.take());
        *previous = Some(tokio::spawn(async move {
            join(before).await;
            let report = resource.report(&feedback);
            if !report.is_empty()
                && let Err(error) = proxy.client.report(&id, &report).await
            {
                // A limit may have been renamed or removed.
                resource.expire();
                resource.warn_once("cannot report the provider's rate limits", &error);
            }
        }));
    }

    fn end(&mut self, end: End) {
        self.in_flight = None;
        let Some(lease) = self.lease.take() else { return };
        let Lease { resource, permit, attempt, previous } = *lease;
        let finish = move |resource: &Resource, spend: Option<u64>| {
            let definition = resource.definition();
            let mut feedback = attempt.finish(end, &mut resource.estimates.lock(), &definition);
            if let Some(spend) = spend {
                warn_about_bill(resource, &mut feedback, spend);
            }
            resource.report(&feedback)
        };
        match permit {
            Permit::Degraded(grant) => {
                let used = finish(&resource, None).used;
                if let Some(grant) = grant {
                    resource.local.lock().release(&grant, used.as_ref(), Instant::now());
                }
            }
            Permit::Lease(held) => {
                self.release = Some(self.proxy.tasks.spawn(async move {
                    join(previous).await;
                    let report = finish(&resource, held.detail().spend);
                    if let Err(error) = held.release_with(&report).await {
                        resource.warn_once("cannot release a lease", &error);
                    }
                }));
            }
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.end(End::Cancelled);
    }
}

/// Warns if a lease that was granted for `spend` may cost more than it is billed.
fn warn_about_bill(resource: &Resource, feedback: &mut Feedback, spend: u64) {
    match feedback.inexact {
        Some(Inexact::Estimated) => {
            // This replaces the warning for a lease without prices.
            feedback.lacks_usage = false;
            resource.warn_once(
                "a response has no usage, so its spend is an estimate",
                &r#"an OpenAI chat stream needs "stream_options": {"include_usage": true}"#,
            );
        }
        Some(Inexact::NoTokens) if spend == 0 => resource.warn_once(
            "a request without tokens is billed nothing",
            &r#"if the provider charges for it, set the price "one""#,
        ),
        Some(Inexact::NoTokens) | None => {}
    }
}

async fn join(task: Option<JoinHandle<()>>) {
    if let Some(task) = task {
        // The runtime has logged any panic.
        let _ = task.await;
    }
}

/// The upstream's body, passed on frame by frame.
pub struct Relay {
    body: reqwest::Body,
    read_ahead: VecDeque<Next>,
    exchange: Exchange,
}

impl Relay {
    fn poll_upstream(&mut self, context: &mut Context<'_>) -> Poll<Next> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &next {
            Some(Ok(frame)) => {
                if let (Some(lease), Some(data)) = (&mut self.exchange.lease, frame.data_ref()) {
                    lease.attempt.push(data);
                }
                // The server stops polling once it has sent `Content-Length` bytes.
                if self.body.is_end_stream() {
                    self.exchange.end(End::Complete);
                }
                self.exchange.report_early();
            }
            Some(Err(_)) => self.exchange.end(End::Failed),
            None => self.exchange.end(End::Complete),
        }
        Poll::Ready(next)
    }

    /// Reads a short body ahead and waits for the release.
    async fn report_error(&mut self) {
        let mut bytes = 0;
        while self.exchange.lease.is_some() && bytes < ERROR_BYTES_MAX {
            let next = std::future::poll_fn(|context| self.poll_upstream(context)).await;
            let data = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            bytes += data.map_or(0, Bytes::len);
            self.read_ahead.push_back(next);
        }
        join(self.exchange.release.take()).await;
    }
}

impl Body for Relay {
    type Data = Bytes;
    type Error = reqwest::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Next> {
        match self.read_ahead.pop_front() {
            Some(next) => Poll::Ready(next),
            None => self.poll_upstream(context),
        }
    }
}
