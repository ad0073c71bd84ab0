//! Dispatches incoming requests and streams to their groups.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use futures::stream;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use ratequeue_link::CallRefused;
use tokio::sync::{mpsc, oneshot};

use super::{ALONE, END, ITEM, NODE, RETIRED, SESSION_SHIFT, Shared};
use crate::caps;
use crate::group::Group;
use crate::node::NodeId;
use crate::transport::Channel;

/// An incoming stream.
pub(super) struct Incoming {
    number: u64,
    frames: mpsc::Sender<(Bytes, Option<oneshot::Sender<Bytes>>)>,
    answers: Responders,
}

/// The responders of a stream's frames, in order. `None` once the stream has ended.
type Responders = Arc<Mutex<Option<VecDeque<oneshot::Sender<Bytes>>>>>;

/// The link's request handler. It does not keep the groups alive.
pub(super) struct Service(pub Weak<Shared>);

impl ratequeue_link::Service for Service {
    fn handle(
        &self,
        from: NodeId,
        channel: Channel,
        group: &str,
        mut request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, CallRefused>> {
        let refuse = |why: &str| std::future::ready(Err(CallRefused(why.to_owned()))).boxed();
        let Some(shared) = self.0.upgrade() else { return refuse("this node is stopping") };
        if shared.retired.read().contains(&from) {
            return refuse(RETIRED);
        }
        if group == NODE {
            return match (channel, shared.calls.get().and_then(Weak::upgrade)) {
                (Channel::Control, _) => std::future::ready(Ok(shared.pong.read().clone())).boxed(),
                (Channel::Call, Some(calls)) => calls.handle(from, request),
                (Channel::Call | Channel::Log | Channel::Bulk | Channel::Forward, _) => {
                    refuse("this node does not handle such requests")
                }
            };
        }

        let Some(found) = shared.groups.read().get(group).cloned() else {
            return refuse(&format!("group {group} is not open here"));
        };

        let Ok(kind) = request.try_get_u8() else { return refuse("empty request") };
        if kind == ALONE {
            return if channel == Channel::Forward {
                async move { found.receive_forwarded(from, request).await }.boxed()
            } else {
                async move { Ok(found.receive(request).await) }.boxed()
            };
        }

        let Ok(number) = request.try_get_u64_le() else {
            return refuse("missing stream number");
        };

        match kind {
            ITEM => shared.item(from, channel, &found, number, request),
            END => shared.end(from, channel, &found, number),
            _ => refuse("unknown request kind"),
        }
    }
}

impl Shared {
    /// Accepts a frame of a stream, and opens the stream if it is new. The frame is queued in order
    /// before this returns.
    fn item(
        &self,
        from: NodeId,
        channel: Channel,
        group: &Group,
        number: u64,
        frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, CallRefused>> {
        let refuse = |why: &str| std::future::ready(Err(CallRefused(why.to_owned()))).boxed();
        let mut incoming = self.incoming.lock();
        let key = (from, channel, group.name().to_owned());
        let known = incoming.get(&key).map(|stream| stream.number);

        if known.is_some_and(|known| {
            known > number && known >> SESSION_SHIFT == number >> SESSION_SHIFT
        }) {
            return refuse("the stream was replaced by a newer one");
        }

        if known != Some(number) {
            incoming.insert(key.clone(), open(group, channel, number));
        }

        let Some(stream) = incoming.get(&key) else { return refuse("the stream is gone") };
        let (answer, answered) = oneshot::channel();
        let taken = if channel == Channel::Bulk {
            stream.frames.try_send((frame, Some(answer)))
        } else {
            match &mut *stream.answers.lock() {
                Some(answers) => answers.push_back(answer),
                None => return refuse("the stream has ended"),
            }
            stream.frames.try_send((frame, None))
        };

        if taken.is_err() {
            incoming.remove(&key);
            return refuse("the stream has ended, or is too far ahead");
        }

        async move { answered.await.map_err(|_gone| CallRefused("the stream has ended".to_owned())) }.boxed()
    }

    /// Ends a stream. On the bulk channel, returns the group's response.
    fn end(
        &self,
        from: NodeId,
        channel: Channel,
        group: &Group,
        number: u64,
    ) -> BoxFuture<'static, Result<Bytes, CallRefused>> {
        let mut incoming = self.incoming.lock();
        let key = (from, channel, group.name().to_owned());
        if incoming.get(&key).is_none_or(|stream| stream.number != number) {
            return std::future::ready(Ok(Bytes::new())).boxed();
        }

        let Some(stream) = incoming.remove(&key) else {
            return std::future::ready(Ok(Bytes::new())).boxed();
        };

        drop(incoming);
        if channel != Channel::Bulk {
            return std::future::ready(Ok(Bytes::new())).boxed();
        }

        let (answer, answered) = oneshot::channel();
        match &mut *stream.answers.lock() {
            Some(answers) => answers.push_back(answer),
            None => {
                return std::future::ready(Err(CallRefused("the stream has ended".to_owned())))
                    .boxed();
            }
        }

        async move { answered.await.map_err(|_gone| CallRefused("the stream was abandoned".to_owned())) }.boxed()
    }
}

/// Passes a stream to its group, and routes the responses back in order.
fn open(group: &Group, channel: Channel, number: u64) -> Incoming {
    let (frames, coming) =
        mpsc::channel::<(Bytes, Option<oneshot::Sender<Bytes>>)>(caps::STREAM_FRAMES_MAX);
    let coming = stream::unfold(coming, |mut coming| async {
        let (frame, taken) = coming.recv().await?;
        // The sender may have cancelled.
        taken.map(|taken| taken.send(Bytes::new()));
        Some((frame, coming))
    });

    let mut responses = group.receive_stream(channel, coming.boxed());
    let answers: Responders = Arc::new(Mutex::new(Some(VecDeque::new())));
    let waiting = Arc::clone(&answers);

    tokio::spawn(async move {
        while let Some(frame) = responses.next().await {
            let next = waiting.lock().as_mut().and_then(VecDeque::pop_front);
            match next {
                Some(next) => drop(next.send(frame)),
                // A snapshot can be rejected before its end. The sender's next request then fails.
                None => break,
            }
        }
        // Dropping the responders tells the senders that the stream has ended.
        *waiting.lock() = None;
    });
    Incoming { number, frames, answers }
}
