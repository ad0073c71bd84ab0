//! One forwarded request: feedback from the response headers, usage from the body, and the release.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::{HeaderMap, Response};
use ratequeue_api::client::{Held, Outcome, Report};
use ratequeue_api::lease::Load;
use tokio::task::JoinHandle;

use crate::admission::Permit;
use crate::args::OnUnavailable;
use crate::metrics::Counted;
use crate::provider::Provider;
use crate::provider::feedback::header;
use crate::provider::request::Estimate;
use crate::provider::usage::{Meter, Reading};
use crate::rejection::Rejection;
use crate::resources::Resource;
use crate::state::Proxy;

/// An error response is held back until it has been reported, so that the client's retry meets the
/// pause. These bound the delay and the bytes read ahead.
const ERROR_REPORT: Duration = Duration::from_secs(1);
const ERROR_BYTES_MAX: usize = 64 << 10;

type Next = Option<reqwest::Result<Frame<Bytes>>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Complete,
    /// The client disconnected.
    Cancelled,
    /// The upstream failed.
    Failed,
}

/// Releases its permit when the response ends, or when it is dropped.
pub struct Exchange {
    proxy: Arc<Proxy>,
    provider: &'static Provider,
    lease: Option<Box<Lease>>,
    in_flight: Option<Counted>,
    /// The release, once it has begun.
    release: Option<JoinHandle<()>>,
}

struct Lease {
    resource: Arc<Resource>,
    permit: Permit,
    report: Reporter,
}

/// The inputs of a lease's final report.
struct Reporter {
    estimate: Estimate,
    load: Load,
    status: u16,
    headers: HeaderMap,
    is_stream: bool,
    meter: Option<Meter>,
    /// The last background step. Each step waits for the previous one, which keeps reports in order.
    previous: Option<JoinHandle<()>>,
}

impl Exchange {
    pub fn new(proxy: &Arc<Proxy>, provider: &'static Provider) -> Self {
        Self { proxy: Arc::clone(proxy), provider, lease: None, in_flight: None, release: None }
    }

    pub fn admit(
        &mut self,
        resource: Arc<Resource>,
        permit: Permit,
        estimate: Estimate,
        load: Load,
    ) {
        let needs_limits = self.provider.uses_limits()
            || matches!(self.proxy.args.on_unavailable, OnUnavailable::Local(_));
        let is_due = needs_limits && matches!(permit, Permit::Lease(_)) && !resource.is_fresh();
        let previous = is_due.then(|| {
            let (client, resource) = (self.proxy.client.clone(), Arc::clone(&resource));
            tokio::spawn(async move { resource.refresh(&client).await })
        });
        let (status, headers, is_stream, meter) = (0, HeaderMap::new(), false, None);
        let report = Reporter { estimate, load, status, headers, is_stream, meter, previous };
        self.lease = Some(Box::new(Lease { resource, permit, report }));
    }

    pub async fn run(
        mut self,
        send: impl Future<Output = Result<Response<reqwest::Body>, Rejection>>,
    ) -> Result<Response<Relay>, Rejection> {
        let metrics = &self.proxy.metrics;
        let kind = self.lease.as_ref().map_or("none", |lease| match lease.permit {
            Permit::Lease(_) => "held",
            Permit::Degraded(_) => "degraded",
        });
        metrics.forwarded.with_label_values(&[kind]).inc();
        self.in_flight = Some(Counted::new(&metrics.in_flight));

        let (head, body) = send.await.inspect_err(|_| self.end(End::Failed))?.into_parts();
        let status = head.status.as_u16();
        self.proxy.metrics.responses.with_label_values(&[head.status.as_str()]).inc();
        self.start(status, &head.headers);
        let mut relay = Relay { body, read_ahead: VecDeque::new(), exchange: self };
        if status >= 400 {
            let _ = tokio::time::timeout(ERROR_REPORT, relay.report_error()).await;
        }
        Ok(Response::from_parts(head, relay))
    }

    /// Prepares to read the body, and reports the rate-limit headers of a successful response.
    fn start(&mut self, status: u16, headers: &HeaderMap) {
        let Some(Lease { resource, permit: Permit::Lease(held), report }) =
            self.lease.as_deref_mut()
        else {
            return;
        };
        let content_type = header(headers, "content-type").to_ascii_lowercase();
        report.is_stream = status < 400 && content_type.starts_with("text/event-stream");
        (report.status, report.headers) = (status, headers.clone());
        if status >= 400 || (status < 300 && matches!(report.estimate, Estimate::Tokens { .. })) {
            let encoding = header(headers, "content-encoding");
            report.meter = Some(Meter::new(self.provider, report.is_stream, encoding));
        }
        if status >= 400 || !self.provider.uses_limits() {
            return;
        }

        let (proxy, provider, resource) =
            (Arc::clone(&self.proxy), self.provider, Arc::clone(resource));
        let (id, headers, previous) =
            (held.lease().id.clone(), headers.clone(), report.previous.take());
        report.previous = Some(tokio::spawn(async move {
            join(previous).await;
            let observed = provider.observe(&headers, &resource.definition().limits);
            if !observed.is_empty()
                && let Err(error) = proxy.client.report(&id, &observed).await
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
        let Lease { resource, permit, report } = *lease;
        match permit {
            Permit::Degraded(slots) => resource.local.lock().release(slots),
            Permit::Lease(held) => {
                let release = report.release(*held, self.provider, resource, end);
                self.release = Some(self.proxy.tasks.spawn(release));
            }
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.end(End::Cancelled);
    }
}

async fn join(task: Option<JoinHandle<()>>) {
    if let Some(task) = task {
        // The runtime has logged any panic.
        let _ = task.await;
    }
}

impl Reporter {
    async fn release(mut self, held: Held, provider: &Provider, resource: Arc<Resource>, end: End) {
        let reading = self.meter.take().map(|meter| meter.finish(end == End::Complete));
        let used = reading.as_ref().filter(|_| self.status < 300);
        let used = used.and_then(|reading| self.used(reading, &resource, end));
        join(self.previous.take()).await;

        let error = reading.and_then(|reading| reading.error);
        let mut report = if self.status >= 400 || (self.is_stream && error.is_some()) {
            let status = if self.is_stream { 200 } else { self.status };
            let (body, definition) = (error.unwrap_or_default(), resource.definition());
            provider.classify(status, &self.headers, &body, &definition.limits, SystemTime::now())
        } else if end == End::Failed {
            Report::default().outcome(Outcome::Failed)
        } else {
            Report::default()
        };
        report.used = used;
        if let Err(error) = held.release_with(&report).await {
            resource.warn_once("cannot release a lease", &error);
        }
    }

    fn used(&self, reading: &Reading, resource: &Resource, end: End) -> Option<Load> {
        if let (Estimate::Tokens { output: None, .. }, Some(output)) =
            (self.estimate, reading.output)
        {
            resource.average.lock().add(output);
        }
        if (reading.input, reading.output) == (None, None) {
            if end == End::Complete {
                resource.warn_once("a response has no usage", &"its load stays charged");
            }
            return None;
        }
        // Unknown dimensions repeat their load, because a 0.1 server would refund them.
        let Load::Map(mut used) = self.load.clone() else { return None };
        let known = [("input", reading.input), ("output", reading.output)];
        used.extend(known.into_iter().filter_map(|(name, n)| Some((name.to_owned(), n?))));
        Some(Load::Map(used))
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
                let meter = self.exchange.lease.as_mut().and_then(|l| l.report.meter.as_mut());
                if let (Some(meter), Some(data)) = (meter, frame.data_ref()) {
                    meter.push(data);
                }
                // The server stops polling once it has sent `Content-Length` bytes.
                if self.body.is_end_stream() {
                    self.exchange.end(End::Complete);
                }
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
