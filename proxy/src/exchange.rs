//! One forwarded request: feedback from the response headers, usage from the body, and the release.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::header::CONTENT_LENGTH;
use hyper::{HeaderMap, Response};
use tokio::task::JoinHandle;

use crate::admission::Permit;
use crate::args::OnUnavailable;
use crate::departure::Departure;
use crate::metrics::Counted;
use crate::outgoing::{Outgoing, Sent};
use crate::provider::attempt::{Attempt, End};
use crate::provider::feedback::Feedback;
use crate::provider::stream_usage::Filter;
use crate::provider::{Provider, header};
use crate::rejection::Rejection;
use crate::resources::Resource;
use crate::state::Proxy;

/// An error response is held back until it has been reported, so that the client's retry meets the
/// pause. These bound the delay and the bytes read ahead.
const ERROR_REPORT: Duration = Duration::from_secs(1);
const ERROR_BYTES_MAX: usize = 64 << 10;

type Next = Option<reqwest::Result<Frame<Bytes>>>;

/// Releases its permit when the response ends, or when it is dropped.
pub struct Exchange {
    departure: Departure,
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
        Self {
            departure: Departure::default(),
            proxy: Arc::clone(proxy),
            lease: None,
            in_flight: None,
            release: None,
        }
    }

    pub fn admit(
        &mut self,
        provider: &Provider,
        resource: Arc<Resource>,
        permit: Permit,
        mut attempt: Attempt,
        lane: &str,
    ) {
        if let Permit::Lease(held) = &permit {
            let lease = held.detail();
            attempt.is_priced = lease.spend.is_some();
            attempt.billed_lane =
                (attempt.is_priced || !lease.budgets.is_empty()).then(|| lane.to_owned());
        }
        let needs_limits = provider.uses_limits()
            || matches!(self.proxy.args.on_unavailable, OnUnavailable::Local(_));
        let is_due = needs_limits && matches!(permit, Permit::Lease(_)) && !resource.is_fresh();
        let previous = is_due.then(|| {
            let (client, resource) = (self.proxy.client.clone(), Arc::clone(&resource));
            tokio::spawn(async move { resource.refresh(&client).await })
        });
        self.lease = Some(Box::new(Lease { resource, permit, attempt, previous }));
    }

    /// Returns true if the lease has a spend or budgets.
    pub fn is_billed(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.attempt.billed_lane.is_some())
    }

    /// Returns the budgets that the lease has charged, if it has a spend.
    pub fn paid(&self) -> Option<Vec<&String>> {
        let Permit::Lease(held) = &self.lease.as_ref()?.permit else { return None };
        held.detail().spend.map(|_| held.detail().budgets.keys().collect())
    }

    pub async fn run(mut self, outgoing: Outgoing) -> Result<Response<Relay>, Rejection> {
        let metrics = &self.proxy.metrics;
        let kind = self.lease.as_ref().map_or("none", |lease| match lease.permit {
            Permit::Lease(_) => "held",
            Permit::Degraded(_) => "degraded",
        });
        metrics.forwarded.with_label_values(&[kind]).inc();
        self.in_flight = Some(Counted::new(&metrics.in_flight));

        let sent = outgoing.send(&self.proxy.upstream, self.departure.clone()).await;
        let sent = sent.inspect_err(|error| self.end(error.end));
        let Sent { response, hides_usage } = sent.map_err(|error| error.rejection)?;
        let (mut head, body) = response.into_parts();
        self.departure.leave();
        let status = head.status.as_u16();
        self.proxy.metrics.responses.with_label_values(&[head.status.as_str()]).inc();
        self.start(status, &head.headers);
        let filter = (hides_usage && status < 300 && is_plain_stream(&head.headers)).then(|| {
            head.headers.remove(CONTENT_LENGTH);
            Filter::default()
        });
        let mut relay = Relay { body, filter, read_ahead: VecDeque::new(), exchange: self };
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
        let (id, before) = (held.detail().id.clone(), previous.take());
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
        let is_unused = end == End::Closed && self.departure.recall();
        let end = if is_unused { End::Unsent } else { end };
        let finish = move |resource: &Resource, spend: Option<u64>| {
            let (definition, is_billed) = (resource.definition(), attempt.billed_lane.is_some());
            let mut feedback = attempt.finish(end, &mut resource.estimates.lock(), &definition);
            if is_billed {
                warn_about_bill(resource, &mut feedback, spend);
            }
            resource.report(&feedback)
        };
        match permit {
            Permit::Degraded(grant) => {
                let report = finish(&resource, None);
                let counted = report.counted.filter(|_| report.counted_window_ms.is_none());
                let used = counted.or(report.used);
                if let Some(grant) = grant {
                    resource.local.lock().release(&grant, used.as_ref(), Instant::now());
                }
            }
            Permit::Lease(held) => {
                let exiting = self.proxy.exiting.clone();
                self.release = Some(self.proxy.tasks.spawn(async move {
                    exiting.run_until_cancelled(join(previous)).await;
                    let release = async {
                        if is_unused {
                            return held.abandon().await;
                        }
                        let report = finish(&resource, held.detail().spend);
                        held.release_with(&report).await
                    };
                    tokio::select! {
                        // Once the release has begun, the client delivers or logs its report.
                        biased;
                        result = release => if let Err(error) = result {
                            resource.warn_once("cannot release a lease", &error);
                        },
                        () = exiting.cancelled() => {}
                    }
                }));
            }
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.end(End::Closed);
    }
}

/// Warns if a lease that was granted for `spend` may cost more than it is billed.
fn warn_about_bill(resource: &Resource, feedback: &mut Feedback, spend: Option<u64>) {
    if !feedback.is_inexact {
        return;
    }
    // This replaces the warning for a lease without a bill.
    feedback.lacks_usage = false;
    let consequence = match spend {
        Some(_) => "its spend is an estimate",
        None => "its charge to budgets is an estimate",
    };
    resource.warn_once("a billed response has no usage", &consequence);
}

fn is_plain_stream(headers: &HeaderMap) -> bool {
    header(headers, "content-type").to_ascii_lowercase().contains("text/event-stream")
        && matches!(header(headers, "content-encoding"), "" | "identity")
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
    filter: Option<Filter>,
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
                    self.exchange.end(End::Eof);
                }
                self.exchange.report_early();
            }
            Some(Err(_)) => self.exchange.end(End::Broken),
            None => self.exchange.end(End::Eof),
        }
        Poll::Ready(next)
    }

    /// Reads a short body ahead and waits for the release.
    async fn report_error(&mut self) {
        let mut bytes = 0;
        while self.exchange.lease.is_some() && bytes < ERROR_BYTES_MAX {
            let next = std::future::poll_fn(|context| self.poll_upstream(context)).await;
            bytes += data_of(&next).map_or(0, Bytes::len);
            self.read_ahead.push_back(next);
        }
        join(self.exchange.release.take()).await;
    }
}

impl Body for Relay {
    type Data = Bytes;
    type Error = reqwest::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Next> {
        let next = match self.read_ahead.pop_front() {
            Some(next) => next,
            None => ready!(self.poll_upstream(context)),
        };
        let Some(filter) = &mut self.filter else { return Poll::Ready(next) };
        let passed = if let Some(data) = data_of(&next) {
            filter.push(data)
        } else {
            let rest = filter.end_event();
            self.filter = None;
            self.read_ahead.push_front(next);
            rest
        };
        // The server skips an empty frame.
        Poll::Ready(Some(Ok(Frame::data(passed.into()))))
    }
}

fn data_of(next: &Next) -> Option<&Bytes> {
    next.as_ref()?.as_ref().ok()?.data_ref()
}
