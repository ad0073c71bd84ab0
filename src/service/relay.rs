//! Relays API requests to another region, and serves the RPCs of other nodes.
//!
//! A request is relayed at most once: the receiving node decides it or replies with
//! [`Verdict::WrongRegion`]. It carries an idempotency key, so it can be retried at another node of
//! that region. When the client disconnects, the link cancels the handler on the other node too.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ratequeue_api::caps::HOLD_MS_MAX;
use ratequeue_api::path::segment;
use ratequeue_api::{ErrorCode, Problem};
use ratequeue_limiter::ResourceName;
use ratequeue_raft::{CallRefused, Calls, NodeId};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::RequestContext;
use crate::node::Node;
use crate::node::peer_calls::{
    ApiCall, ApiReply, Lost, NODES_TRIED_MAX, PeerAnswer, PeerCall, Verdict,
};
use crate::node::regions::Regions;

/// Timeout for a relayed request: the longest poll plus a margin.
pub const REPLY_TIMEOUT: Duration = Duration::from_millis(HOLD_MS_MAX + 15_000);

/// A grant that took this much longer than a round trip to get here is confirmed again. It equals
/// the smallest margin after which the limiter treats a grant as late.
const LATE_AFTER: Duration = Duration::from_millis(250);

/// Converts a delay to milliseconds, rounding up so that the time left is never overstated.
pub fn whole_ms(delay: Duration) -> u64 {
    u64::try_from(delay.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// Another region's reply to a relayed request.
#[derive(Debug)]
pub struct RelayReply {
    pub verdict: Verdict,
    pub reply: ApiReply,
    /// The time that request and reply spent in transit.
    transit: Duration,
    received: Instant,
    lease: Option<LeaseTimes>,
}

/// The fields of a relayed lease that this node needs.
#[derive(Debug)]
struct LeaseTimes {
    id: String,
    resource: Option<String>,
    expires_in_ms: Option<Number>,
    granted_ago_ms: Option<Number>,
}

/// A number in a JSON body, and the bytes that spell it.
#[derive(Debug)]
struct Number {
    value: u64,
    span: Range<usize>,
}

impl LeaseTimes {
    fn parse(body: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            id: String,
            resource: Option<String>,
            #[serde(borrow)]
            expires_in_ms: Option<&'a RawValue>,
            #[serde(borrow)]
            granted_ago_ms: Option<&'a RawValue>,
        }
        let number = |raw: Option<&RawValue>| {
            // The text is borrowed from the body.
            let text = raw?.get();
            let start = text.as_ptr().addr().checked_sub(body.as_ptr().addr())?;
            Some(Number { value: text.parse().ok()?, span: start..start + text.len() })
        };
        let Fields { id, resource, expires_in_ms: left, granted_ago_ms: ago } =
            serde_json::from_slice(body).ok()?;
        Some(Self { id, resource, expires_in_ms: number(left), granted_ago_ms: number(ago) })
    }
}

impl RelayReply {
    fn new(verdict: Verdict, reply: ApiReply, transit: Duration) -> Self {
        let lease = (verdict == Verdict::Done).then(|| LeaseTimes::parse(&reply.body));
        Self { verdict, reply, transit, received: Instant::now(), lease: lease.flatten() }
    }

    /// Returns true if the other node runs a version without the request's route.
    fn is_unknown_route(&self) -> bool {
        let problem = || serde_json::from_slice::<Problem>(&self.reply.body);
        self.reply.status == 404 && problem().is_ok_and(|it| it.code == ErrorCode::NotFound)
    }

    /// Returns an upper bound on the age of the reply.
    fn age(&self) -> Duration {
        self.transit + self.received.elapsed()
    }

    /// Returns true for a grant that was delayed after the other region checked it, so that its
    /// rate charges may be out of date.
    pub fn is_late(&self, node: &Node) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.granted_ago_ms.is_some())
            && self.age() > LATE_AFTER + node.options.cluster.round_trip()
    }

    /// Returns whether the reply to an acquire has a waiting lease, or `None` if nothing was decided.
    pub fn is_waiting(&self) -> Option<bool> {
        let is_decided = !matches!(self.verdict, Verdict::Unavailable { .. });
        is_decided.then(|| self.lease.as_ref().is_some_and(|lease| lease.expires_in_ms.is_none()))
    }

    /// Returns the resource of the lease in the reply, if the lease is held.
    pub fn granted_resource(&self) -> Option<ResourceName> {
        let lease = self.lease.as_ref().filter(|lease| lease.expires_in_ms.is_some())?;
        ResourceName::new(lease.resource.as_deref()?).ok()
    }

    /// Returns true for a grant that has no time left after waiting on this node for `delay`.
    pub fn has_expired_here(&self, delay: Duration) -> bool {
        let left = self.lease.as_ref().and_then(|lease| Some(lease.expires_in_ms.as_ref()?.value));
        self.received.elapsed() >= delay && left.is_some_and(|left| left <= whole_ms(self.age()))
    }

    /// Returns the reply, with the times of a held lease brought up to date.
    pub fn into_current(mut self) -> ApiReply {
        let age_ms = whole_ms(self.age());
        let Some(LeaseTimes { expires_in_ms: Some(left), granted_ago_ms, .. }) = self.lease else {
            return self.reply;
        };
        let mut edits = vec![(left.span, left.value.saturating_sub(age_ms))];
        edits.extend(granted_ago_ms.map(|ago| (ago.span, ago.value.saturating_add(age_ms))));
        // Replace the last number first, so that the other one stays in place.
        edits.sort_by_key(|(span, _)| Reverse(span.start));
        for (span, value) in edits {
            self.reply.body.splice(span, value.to_string().into_bytes());
        }
        self.reply
    }
}

/// Releases a lease of another region when dropped before [`RemoteLeaseGuard::commit`]. It covers a
/// client without an idempotency key, which cannot come back for the lease.
pub struct RemoteLeaseGuard(Option<(Arc<Node>, String, RequestContext)>);

impl RemoteLeaseGuard {
    /// Guards the lease in a reply to an acquire, if it has one.
    pub fn new(node: &Arc<Node>, reply: &RelayReply, context: &RequestContext) -> Option<Self> {
        let id = reply.lease.as_ref()?.id.clone();
        Some(Self(Some((Arc::clone(node), id, context.clone()))))
    }

    /// Disarms the guard because the response is being sent.
    pub fn commit(mut self) {
        self.0 = None;
    }
}

impl Drop for RemoteLeaseGuard {
    fn drop(&mut self) {
        // Without a runtime the process is exiting.
        let (Some((node, id, context)), Ok(runtime)) = (self.0.take(), Handle::try_current())
        else {
            return;
        };
        runtime.spawn(async move {
            let (Some(member), Some((region, _))) = (node.member(), id.rsplit_once('.')) else {
                return;
            };
            let path = format!("/v1/leases/{}/release", segment(&id));
            let release = ApiCall { path, body: Vec::new(), ..(context.to_bytes)() };
            if let Err(error) = relay(&member.regions, region, release, None).await {
                tracing::debug!(lease = id, ?error, "failed to release after a disconnect");
            }
        });
    }
}

/// The reason why a relayed request got no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayError {
    /// No node of the region is reachable. The request had no effect.
    Unreachable,
    /// A node failed before it replied. The outcome is unknown.
    Unknown,
    /// The region does not own the resource. The request had no effect.
    WrongRegion,
}

/// Relays a request to the nodes of a region in turn, until one replies. Once a node has reported that it
/// is unavailable, the others have only until `answer_by`.
///
/// # Errors
/// [`RelayError`] tells whether it may have taken effect.
pub async fn relay(
    regions: &Regions,
    region: &str,
    call: ApiCall,
    answer_by: Option<Instant>,
) -> Result<RelayReply, RelayError> {
    if !regions.is_reachable(region).await {
        return Err(RelayError::Unreachable);
    }
    let Ok(frame) = PeerCall::Relay(call).encode() else { return Err(RelayError::Unreachable) };

    let mut lost = RelayError::Unreachable;
    let mut refused = None;
    for node in regions.nodes_of(region).into_iter().take(NODES_TRIED_MAX) {
        let sent = Instant::now();
        let timeout = answer_by.filter(|_| refused.is_some()).map_or(REPLY_TIMEOUT, |by| by - sent);
        if timeout.is_zero() {
            break;
        }
        let answer = match regions.exchange(&node, frame.clone(), timeout).await {
            Ok(PeerAnswer::Relayed(answer)) => answer,
            Err(Lost::Unreachable) => continue,
            Ok(_) | Err(Lost::Unknown) => {
                lost = RelayError::Unknown;
                continue;
            }
        };

        let transit = sent.elapsed().saturating_sub(Duration::from_micros(answer.handled_us));
        let reply = RelayReply::new(answer.verdict, answer.reply, transit);
        match answer.verdict {
            Verdict::WrongRegion if lost == RelayError::Unreachable => {
                return Err(RelayError::WrongRegion);
            }
            Verdict::WrongRegion => {}
            // Another node may succeed. An unknown outcome stays unknown if it does not.
            Verdict::Unavailable { no_effect } => {
                if !no_effect {
                    lost = RelayError::Unknown;
                }
                refused = Some(reply);
            }
            // During an upgrade, another node may have the route already.
            Verdict::Refused if reply.is_unknown_route() => refused = Some(reply),
            Verdict::Done | Verdict::NotFound | Verdict::Refused | Verdict::StorageFull => {
                return Ok(reply);
            }
        }
    }
    match refused {
        Some(reply) if lost == RelayError::Unreachable => Ok(reply),
        Some(_) | None => Err(lost),
    }
}

/// Serves peer RPCs.
pub trait PeerHandler: Send + Sync + 'static {
    /// The future is dropped when the peer cancels the request.
    fn handle(&self, call: PeerCall) -> BoxFuture<'static, PeerAnswer>;
}

/// Runs each peer RPC as a task on the client runtime, to keep the link's threads free.
pub struct RelayService {
    handler: Arc<dyn PeerHandler>,
    runtime: Handle,
}

impl RelayService {
    /// Must be called on the runtime that will serve the requests.
    pub fn new(handler: Arc<dyn PeerHandler>) -> Self {
        Self { handler, runtime: Handle::current() }
    }
}

impl Calls for RelayService {
    fn handle(
        &self,
        _from: NodeId,
        frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, CallRefused>> {
        let handler = Arc::clone(&self.handler);
        let handling = self.runtime.spawn(async move {
            let call = PeerCall::decode(&frame).map_err(|error| CallRefused(error.to_string()))?;
            let answer = handler.handle(call).await;

            answer.encode().or_else(|error| {
                tracing::warn!(%error, "failed to encode a reply to a peer");
                failed()
            })
        });
        let handling = AbortOnDropHandle::new(handling);

        async move {
            match handling.await {
                Ok(answer) => answer,
                // A link-level rejection would claim that nothing happened.
                Err(error) => {
                    tracing::error!(%error, "a peer request panicked");
                    failed()
                }
            }
        }
        .boxed()
    }
}

/// Encodes the reply to a request that failed with an unknown outcome.
fn failed() -> Result<Bytes, CallRefused> {
    PeerAnswer::Failed.encode().map_err(|error| CallRefused(error.to_string()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::{Barrier, mpsc};

    use futures::future::join;
    use serde_json::Value;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Handles every call with this function.
    struct With<F>(F);

    impl<F, A> PeerHandler for With<F>
    where
        F: Fn() -> A + Send + Sync + 'static,
        A: Future<Output = PeerAnswer> + Send + 'static,
    {
        fn handle(&self, _call: PeerCall) -> BoxFuture<'static, PeerAnswer> {
            (self.0)().boxed()
        }
    }

    fn service<F, A>(handle: F) -> RelayService
    where
        F: Fn() -> A + Send + Sync + 'static,
        A: Future<Output = PeerAnswer> + Send + 'static,
    {
        RelayService::new(Arc::new(With(handle)))
    }

    #[test]
    fn a_relayed_lease_ages_by_its_transit_and_keeps_unknown_fields() {
        let current = |body: &str| {
            let reply = ApiReply { status: 200, headers: Vec::new(), body: body.into() };
            RelayReply::new(Verdict::Done, reply, Duration::from_millis(400)).into_current().body
        };
        let lease = current(r#"{"id":"a.1","expires_in_ms":9000,"granted_ago_ms":5,"future":1}"#);
        let lease: Value = serde_json::from_slice(&lease).unwrap();
        let (left, ago) = (lease["expires_in_ms"].as_u64(), lease["granted_ago_ms"].as_u64());
        assert!(ago >= Some(405), "{lease}");
        assert_eq!((left.unwrap() + ago.unwrap(), lease["future"].as_u64()), (9005, Some(1)));
        assert_eq!(current("alive"), b"alive");
    }

    fn frame() -> Bytes {
        PeerCall::View.encode().unwrap()
    }

    fn answer_of(frame: Result<Bytes, CallRefused>) -> PeerAnswer {
        PeerAnswer::decode(&frame.unwrap()).unwrap()
    }

    /// One task polls both requests, as the link does. Each request blocks its thread until the
    /// other request has started too.
    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn a_request_that_blocks_its_thread_does_not_block_another() {
        let barrier = Arc::new(Barrier::new(2));
        let service = service(move || {
            let (met, meets) = mpsc::channel();
            let barrier = Arc::clone(&barrier);
            std::thread::spawn(move || (barrier.wait(), met.send(())));
            let has_met = meets.recv_timeout(TIMEOUT).is_ok();
            async move { PeerAnswer::Exists(has_met) }
        });
        let (one, two) = join(service.handle(1, frame()), service.handle(1, frame())).await;
        assert_eq!(
            [answer_of(one), answer_of(two)],
            [PeerAnswer::Exists(true), PeerAnswer::Exists(true)]
        );
    }

    #[tokio::test]
    async fn a_panic_fails_one_request_with_an_unknown_outcome() {
        let dies = std::sync::atomic::AtomicBool::new(true);
        let service = service(move || {
            let dies = dies.swap(false, std::sync::atomic::Ordering::Relaxed);
            async move {
                assert!(!dies, "it dies");
                PeerAnswer::GivenBack
            }
        });
        assert_eq!(answer_of(service.handle(1, frame()).await), PeerAnswer::Failed);
        assert_eq!(answer_of(service.handle(1, frame()).await), PeerAnswer::GivenBack);
        assert!(service.handle(1, Bytes::from_static(b"no call")).await.is_err());
    }

    #[tokio::test]
    async fn a_request_is_cancelled_when_its_client_disconnects() {
        let (dropped, is_dropped) = tokio::sync::oneshot::channel::<()>();
        let dropped = Arc::new(parking_lot::Mutex::new(Some(dropped)));
        let (begun, mut begins) = tokio::sync::mpsc::channel(1);

        let service = service(move || {
            let (guard, begun) = (dropped.lock().take(), begun.clone());
            async move {
                begun.send(()).await.unwrap();
                std::future::pending::<()>().await;
                drop(guard);
                PeerAnswer::GivenBack
            }
        });

        let handling = service.handle(1, frame());
        let leaving = async { begins.recv().await.unwrap() };
        tokio::select! {
            _ = handling => panic!("it does not end"),
            () = leaving => {}
        }

        assert!(tokio::time::timeout(TIMEOUT, is_dropped).await.unwrap().is_err());
    }
}
