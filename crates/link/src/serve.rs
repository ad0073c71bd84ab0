//! The server side of a channel: starts requests in order, and writes responses as they complete.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{AbortHandle, Abortable, Aborted, BoxFuture};
use futures::stream::FuturesUnordered;
use tokio::io::AsyncWriteExt;

use super::caps;
use super::channel::Channel;
use super::frame::{Batch, Frame, FrameError, FrameReader, Kind, body_bytes_max, split_request};
use super::handshake::Connection;
use super::hello::cut;
use super::outbox::{Outbox, Response};
use super::registry::Admission;
use super::stream::{Sink, Source};
use super::{CallRefused, NodeId, Service};

/// Serves a connection until it ends, and then drops its running handlers. Returns `None` after a
/// clean close by either side.
pub(crate) async fn run(
    established: Connection,
    admission: &Admission,
    service: Arc<dyn Service>,
) -> Option<FrameError> {
    let Connection { mut reader, mut sink, session, channel, peer, .. } = established;
    let outbox = Outbox::default();
    let mut serving = Serving::new(peer.from, channel, service, &outbox);
    // Both loops share a task, so that an immediate response needs no wakeup.
    tokio::select! {
        biased;
        () = admission.closing() => None,
        ended = serving.run(&mut reader) => ended.err(),
        error = write_answers(&mut sink, session, &outbox) => Some(FrameError::Io(error)),
    }
}

async fn write_answers(sink: &mut Sink, session: u64, outbox: &Outbox) -> std::io::Error {
    let mut batch = Batch::new(session);
    let mut taken = Vec::new();
    loop {
        outbox.take(&mut taken);
        if taken.is_empty() {
            outbox.wake.notified().await;
            continue;
        }
        for Response { call, kind, body } in taken.drain(..) {
            batch.push(kind, call, &[], body);
        }
        batch.seal();
        let written = async { sink.write_all_buf(&mut batch).await.and(sink.flush().await) };
        if let Err(error) = written.await {
            return error;
        }
    }
}

struct Waiting {
    call: u64,
    group: Bytes,
    payload: Bytes,
}

struct Serving<'a> {
    from: NodeId,
    channel: Channel,
    service: Arc<dyn Service>,
    outbox: &'a Outbox,
    backlog: VecDeque<Waiting>,
    backlog_bytes: usize,
    running: FuturesUnordered<Running>,
    aborts: HashMap<u64, AbortHandle>,
    /// The id of the last request.
    last: u64,
}

impl<'a> Serving<'a> {
    fn new(from: NodeId, channel: Channel, service: Arc<dyn Service>, outbox: &'a Outbox) -> Self {
        Self {
            from,
            channel,
            service,
            outbox,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            running: FuturesUnordered::new(),
            aborts: HashMap::new(),
            last: 0,
        }
    }

    async fn run(&mut self, reader: &mut FrameReader<Source>) -> Result<(), FrameError> {
        let caps = self.channel.caps();
        let mut frames: u32 = 0;

        loop {
            self.begin();
            // A correct caller never exceeds the limits (see `ChannelCaps`), so a cancellation can
            // still be read at the limit.
            let room =
                self.backlog.len() <= caps.calls_max && self.backlog_bytes <= caps.open_bytes_max;
            tokio::select! {
                biased;
                Some((call, result)) = self.running.next(), if !self.running.is_empty() => self.finish(call, result),
                frame = reader.next(), if room => {
                    let Some(frame) = frame? else { return Ok(()) };
                    self.receive(frame)?;
                    frames = frames.wrapping_add(1);
                }
                // Reading stops only with a backlog, so one branch is always enabled.
                () = self.outbox.freed.notified(), if !self.backlog.is_empty() => {}
            }

            if frames >= caps::FRAMES_PER_TURN {
                frames = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Starts requests in order, up to the concurrency limit. Unwritten responses count toward it,
    /// so that a caller that does not read cannot make them accumulate.
    fn begin(&mut self) {
        let concurrency = self.channel.caps().concurrency;
        while self.outbox.has_capacity(self.running.len(), concurrency) {
            let Some(Waiting { call, group, payload }) = self.backlog.pop_front() else { return };
            self.backlog_bytes = self.backlog_bytes.saturating_sub(payload.len());
            // Validated on arrival.
            let group = std::str::from_utf8(&group).unwrap_or_default();
            let handling = self.service.handle(self.from, self.channel, group, payload);
            let (abort, registration) = AbortHandle::new_pair();
            self.aborts.insert(call, abort);
            self.running.push(Running { call, handling: Abortable::new(handling, registration) });
        }
    }

    fn receive(&mut self, frame: Frame) -> Result<(), FrameError> {
        let Frame { kind, call, body } = frame;
        match kind {
            Kind::Request => {
                if call <= self.last {
                    return Err(FrameError::Protocol("call ids must increase"));
                }
                self.last = call;
                let (group, payload) = split_request(body)?;
                debug_assert!(
                    self.backlog.back().is_none_or(|last| last.call < call),
                    "the backlog is in the order of the calls"
                );
                self.backlog_bytes += payload.len();
                self.backlog.push_back(Waiting { call, group, payload });
                Ok(())
            }
            Kind::Cancel => {
                self.cancel(call);
                Ok(())
            }
            Kind::Answer | Kind::Refusal => {
                Err(FrameError::Protocol("the caller sent a response frame"))
            }
        }
    }

    fn cancel(&mut self, call: u64) {
        if let Some(abort) = self.aborts.remove(&call) {
            abort.abort();
        } else if let Ok(at) = self.backlog.binary_search_by_key(&call, |waiting| waiting.call) {
            let bytes = self.backlog.remove(at).map_or(0, |waiting| waiting.payload.len());
            self.backlog_bytes = self.backlog_bytes.saturating_sub(bytes);
        }
    }

    fn finish(&mut self, call: u64, result: Result<Result<Bytes, CallRefused>, Aborted>) {
        self.aborts.remove(&call);
        let bytes_max = body_bytes_max(self.channel.caps().frame_bytes_max, 0);
        let answer = match result {
            // The call was cancelled.
            Err(Aborted) => return,
            Ok(Ok(body)) if body.len() <= bytes_max => Response { call, kind: Kind::Answer, body },
            Ok(Ok(body)) => refusal(
                call,
                &format!("the response has {} bytes, {bytes_max} are allowed", body.len()),
            ),
            Ok(Err(CallRefused(reason))) => refusal(call, &reason),
        };
        self.outbox.push(answer);
    }
}

fn refusal(call: u64, reason: &str) -> Response {
    let body = Bytes::copy_from_slice(cut(reason, caps::REASON_BYTES_MAX).as_bytes());
    Response { call, kind: Kind::Refusal, body }
}

/// A request being handled.
struct Running {
    call: u64,
    handling: Abortable<BoxFuture<'static, Result<Bytes, CallRefused>>>,
}

impl Future for Running {
    type Output = (u64, Result<Result<Bytes, CallRefused>, Aborted>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.handling).poll(context));
        Poll::Ready((self.call, result))
    }
}
