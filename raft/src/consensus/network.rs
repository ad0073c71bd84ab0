//! Implements openraft's network on a [`Transport`].

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::Fuse;
use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream as RaftStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::caps;
use crate::consensus::commit_notice::HeldNotice;
use crate::consensus::reversion::Acknowledged;
use crate::consensus::snapshot::{self, SnapshotData};
use crate::failure_streak::FailureStreak;
use crate::format::types::{RaftVote, Snapshot, Types};
use crate::format::wire::{Request, Response};
use crate::node::{Address, NodeId};
use crate::replica::forwarders::Forwarders;
use crate::replica::snapshots_sent::SnapshotsSent;
use crate::timing::Timing;
use crate::transport::{self, Channel, Responses, Target, Transport, TransportError};

type Append = AppendEntriesRequest<Types>;
type AppendItem = Result<AppendResult<Types>, RPCError<Types>>;

/// Creates the clients of one group.
#[derive(Clone)]
pub(crate) struct Network {
    pub group: String,
    pub transport: Arc<dyn Transport>,
    pub timing: Timing,
    /// Returns false while this node must not start an election: see [`super::campaign`].
    pub may_campaign: Arc<dyn Fn() -> bool + Send + Sync>,
    pub forwarders: Arc<Forwarders>,
    /// The longest time for which a commit notice is held back.
    pub notice_delay: Duration,
    pub snapshots_sent: Arc<SnapshotsSent>,
}

/// A client for one other member.
pub(crate) struct Peer {
    target: Target,
    network: Network,
    /// Sends each request separately on the control channel, so that heartbeats bypass entries.
    heartbeats: bool,
    acknowledged: Acknowledged,
    failures: FailureStreak,
}

impl Network {
    fn peer(&self, node: NodeId, address: &Address, heartbeats: bool) -> Peer {
        Peer {
            target: Target { group: self.group.clone(), node, address: address.clone() },
            network: self.clone(),
            heartbeats,
            acknowledged: Acknowledged::default(),
            failures: FailureStreak::default(),
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, node: &Address) -> Peer {
        self.peer(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Address) -> Peer {
        self.peer(target, node, true)
    }
}

fn rpc_error(error: TransportError) -> RPCError<Types> {
    match error {
        TransportError::Unreachable(why) => RPCError::Unreachable(Unreachable::from_string(why)),
        TransportError::Broken(why) => broken(why),
        TransportError::Overloaded => broken("the peer's send queue is full"),
    }
}

fn broken(why: impl ToString) -> RPCError<Types> {
    RPCError::Network(NetworkError::from_string(why))
}

fn unexpected(response: &Response) -> RPCError<Types> {
    match response {
        // The group is not open there, or has stopped. Retry with backoff.
        Response::Refused(why) => RPCError::Unreachable(Unreachable::from_string(why)),
        Response::Vote(_)
        | Response::Append(_)
        | Response::TransferLeader(_)
        | Response::Snapshot(_)
        | Response::Page(_) => broken("unexpected response type"),
    }
}

impl Peer {
    /// Records a failure to send entries or a snapshot, and warns if it persists.
    fn record_failure(&mut self, error: &dyn std::fmt::Display) {
        if let Some(for_s) = self.failures.record(Instant::now()) {
            let Target { group, node, .. } = &self.target;
            tracing::warn!(group, node, for_s, %error, "cannot replicate to a member");
        }
    }

    fn record_append(&mut self, result: &AppendItem) {
        match result {
            Ok(response) => {
                self.failures.reset();
                self.acknowledged.record(&self.target, response);
            }
            Err(error) => self.record_failure(error),
        }
    }

    async fn call(&self, request: Request, limit: Duration) -> Result<Response, RPCError<Types>> {
        let frame = request.encode().map_err(broken)?;
        let answer = self.network.transport.call(&self.target, Channel::Control, frame);
        match tokio::time::timeout(limit, answer).await {
            Ok(Ok(frame)) => Response::decode(frame).map_err(broken),
            Ok(Err(error)) => Err(rpc_error(error)),
            Err(_) => Err(broken(format!("no response within {limit:?}"))),
        }
    }

    async fn call_append(&self, append: Append, limit: Duration) -> AppendItem {
        let response = self.call(Request::Append(append), limit).await?;
        if let Response::Append(result) = response {
            Ok(result)
        } else {
            Err(unexpected(&response))
        }
    }

    async fn call_heartbeat(&self, heartbeat: Append) -> AppendItem {
        // A heartbeat carries the last entry that the follower has acknowledged.
        let mut acknowledged = Acknowledged(heartbeat.prev_log_id);
        // A response renews the leader's lease from the time of the request, so it is useful for
        // the length of that lease.
        let answer = self.call_append(heartbeat, self.network.timing.election_max).await?;
        acknowledged.record(&self.target, &answer);
        Ok(answer)
    }

    async fn call_vote(
        &self,
        request: Request,
        limit: Duration,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.call(request, limit).await?;
        if let Response::Vote(vote) = response { Ok(vote) } else { Err(unexpected(&response)) }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(&mut self, rpc: Append, option: RPCOption) -> AppendItem {
        self.call_append(rpc, option.hard_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<RaftStream<'s, AppendItem>, RPCError<Types>>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats {
            let peer = &*self;
            let answers = input.then(move |append| peer.call_heartbeat(append));
            let answers: RaftStream<'s, AppendItem> = Box::pin(answers);
            return Box::pin(std::future::ready(Ok(answers)));
        }

        Box::pin(async move {
            let timeout = self.network.timing.response_timeout();
            let (frames, taken) = mpsc::channel(caps::APPENDS_WAITING_MAX);
            let opening =
                self.network.transport.stream(&self.target, Channel::Log, transport::frames(taken));
            let responses = tokio::time::timeout(timeout, opening)
                .await
                .unwrap_or_else(|_| Err(TransportError::Unreachable("connection timed out".into())))
                .inspect_err(|error| self.record_failure(error))
                .map_err(rpc_error)?;
            let forwarders = Arc::clone(&self.network.forwarders);
            let exchange = Exchange {
                appends: input.fuse(),
                frames: Some(frames),
                ready: None,
                held: HeldNotice::new(self.target.node, forwarders, self.network.notice_delay),
                responses: Some(responses),
                owed: VecDeque::new(),
                moved: Instant::now(),
                timeout,
                window: self.network.timing.appends_in_flight(),
            };
            let answers = futures::stream::unfold(exchange, Exchange::next)
                .inspect(move |result| self.record_append(result));
            let answers: RaftStream<'s, AppendItem> = Box::pin(answers);
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call_vote(Request::Vote(rpc), self.network.timing.response_timeout()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if !(self.network.may_campaign)() {
            return Err(broken("this node is waiting for an election to finish"));
        }
        // The response needs no sync. A late one would no longer show that the leader is missing.
        self.call_vote(Request::PreVote(rpc), self.network.timing.election_max).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let limit = self.network.timing.response_timeout();
        let response = self.call(Request::TransferLeader(rpc), limit).await?;
        if let Response::TransferLeader(Ok(())) = response {
            Ok(Ok(()))
        } else {
            Err(unexpected(&response))
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let on_progress = |frames| self.network.snapshots_sent.record(self.target.node, frames);
        let sending = snapshot::send(
            vote,
            snapshot.snapshot,
            &self.target,
            &*self.network.transport,
            on_progress,
        );
        // There is no overall timeout, which would cap the snapshot's size on a slow link. Sending
        // fails when it makes no progress.
        let answer = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            answer = sending => answer,
        };
        let error = match answer {
            Ok(Response::Snapshot(vote)) => {
                self.network.snapshots_sent.finish(self.target.node);
                return Ok(SnapshotResponse::new(vote));
            }
            Ok(other) => unexpected(&other),
            // Always back off, because starting a snapshot is expensive.
            Err(why) => RPCError::Unreachable(Unreachable::from_string(why)),
        };
        self.record_failure(&format!("snapshot: {error}"));
        Err(error.into())
    }
}

/// Returns the time that this many bytes take on the slowest supported link.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs(u64::try_from(bytes).unwrap_or(u64::MAX)) / caps::LINK_BYTES_PER_S_MIN
}

/// An append stream and its responses. openraft's request stream holds a lock that openraft needs
/// again once the responses end, so it is owned here and dropped with them, not by the transport.
struct Exchange<S> {
    appends: Fuse<S>,
    /// `None` once all requests are sent.
    frames: Option<mpsc::Sender<Bytes>>,
    ready: Option<Bytes>,
    held: HeldNotice<Append>,
    /// `None` after the last response.
    responses: Option<Responses>,
    /// The sizes of the frames that await a response, oldest first.
    owed: VecDeque<usize>,
    /// The maximum length of `owed`.
    window: usize,
    moved: Instant,
    /// The stream is abandoned if it makes no progress for this long.
    timeout: Duration,
}

enum Step {
    Answer(Option<Result<Bytes, TransportError>>),
    /// The next append from openraft, or the end of its stream.
    Offered(Option<Append>),
    /// An append to send now, or the end of the stream.
    Append(Option<Append>),
    /// A frame was sent, or a notice was held back.
    Continue,
    Stuck,
}

impl<S: Stream<Item = Append> + Unpin> Exchange<S> {
    async fn next(mut self) -> Option<(AppendItem, Self)> {
        loop {
            let mut step = self.step().await?;
            if let Step::Offered(append) = step {
                step = self.pace(append);
            }
            let answer = match step {
                Step::Answer(None) => return None,
                Step::Answer(Some(Ok(frame))) => {
                    self.owed.pop_front();
                    match Response::decode(frame) {
                        Ok(Response::Append(result)) => Ok(result),
                        Ok(other) => Err(unexpected(&other)),
                        Err(error) => Err(broken(error)),
                    }
                }
                Step::Answer(Some(Err(error))) => Err(rpc_error(error)),
                Step::Append(Some(append)) => match Request::Append(append).encode() {
                    Ok(frame) => {
                        self.ready = Some(frame);
                        continue;
                    }
                    Err(error) => Err(broken(error)),
                },
                Step::Append(None) => {
                    self.frames = None;
                    continue;
                }
                Step::Offered(_) | Step::Continue => continue,
                Step::Stuck => Err(broken("the append stream timed out")),
            };

            self.moved = Instant::now();
            if !matches!(answer, Ok(Ok(_))) {
                self.responses = None;
            }

            return Some((answer, self));
        }
    }

    /// Waits for the next event.
    async fn step(&mut self) -> Option<Step> {
        let responses = self.responses.as_mut()?;
        let frames = self.frames.as_ref();
        let has_frame = self.ready.is_some();

        let may_send = self.owed.len() < self.window
            && self.owed.iter().sum::<usize>() < caps::APPEND_WINDOW_BYTES;
        let timeout = self.timeout + transfer_time(self.owed.front().copied().unwrap_or(0));

        let room = async {
            match frames {
                Some(frames) if has_frame && may_send => frames.reserve().await,
                _ => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            answer = responses.next() => Some(Step::Answer(answer)),
            permit = room => {
                match (permit, self.ready.take()) {
                    (Ok(permit), Some(frame)) => {
                        if self.owed.is_empty() {
                            self.moved = Instant::now();
                        }
                        self.owed.push_back(frame.len());
                        permit.send(frame);
                        Some(Step::Continue)
                    }
                    // The transport is closed. Its responses carry the reason.
                    _ => Some(Step::Append(None)),
                }
            }
            append = self.appends.next(), if frames.is_some() && !has_frame => Some(Step::Offered(append)),
            notice = self.held.due() => Some(Step::Append(notice)),
            () = tokio::time::sleep_until(self.moved + timeout), if !self.owed.is_empty() => Some(Step::Stuck),
        }
    }

    /// Holds back an append that only carries the commit index, unless something waits for it.
    fn pace(&mut self, append: Option<Append>) -> Step {
        let Some(append) = append else { return Step::Append(self.held.take()) };
        if !append.entries.is_empty() {
            self.held.record_entries();
            return Step::Append(Some(append));
        }
        self.held.hold(append).map_or(Step::Continue, |append| Step::Append(Some(append)))
    }
}
