//! Handles consensus requests from other nodes.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult, VoteRequest,
};
use openraft::type_config::TypeConfigExt;
use ratequeue_storage::LogStore;

use crate::caps;
use crate::checkpoint::slots::Slots;
use crate::consensus::error::SnapshotError;
use crate::consensus::fetch;
use crate::consensus::holdoff::VoteHoldoff;
use crate::consensus::snapshot::{self, SnapshotData};
use crate::consensus::state_machine;
use crate::consensus::state_machine::Raft;
use crate::consensus::transfer::NewestLeader;
use crate::format::types::{Snapshot, Types, without_later_commit};
use crate::format::wire::{Request, Response};
use crate::replica::Replica;

const JUST_STARTED: &str = "this node has just started and does not vote yet";

/// Handles a single request.
pub(crate) async fn one(
    raft: &Raft,
    replica: &Arc<Replica>,
    slots: &Arc<Slots>,
    holdoff: VoteHoldoff,
    newest_leader: &NewestLeader,
    frame: Bytes,
) -> Bytes {
    let answered = match Request::decode(frame) {
        Ok(Request::Page(asked)) => {
            fetch::answer(replica, slots, asked).await.map(Response::Page).map_err(text)
        }
        Ok(Request::Vote(request)) => vote(raft, holdoff, newest_leader, request).await,
        Ok(Request::PreVote(_)) if holdoff.left().is_some() => Err(JUST_STARTED.to_owned()),
        Ok(Request::PreVote(request)) => {
            raft.pre_vote(request).await.map(Response::Vote).map_err(text)
        }
        Ok(Request::Append(request)) => append(raft, request).await.map(Response::Append),
        Ok(Request::TransferLeader(request)) => {
            raft.handle_transfer_leader(request).await.map(Response::of_transfer).map_err(text)
        }
        Err(error) => Err(text(error)),
    };
    let response = answered.unwrap_or_else(Response::Refused);
    note_leader(replica, &response);
    response.encode()
}

/// An accepted append can only come from the current leader.
fn note_leader(replica: &Replica, response: &Response) {
    if matches!(response, Response::Append(Ok(_))) {
        replica.leader_contact.record_contact();
    }
}

fn text(error: impl std::error::Error) -> String {
    error.to_string()
}

async fn vote(
    raft: &Raft,
    holdoff: VoteHoldoff,
    newest_leader: &NewestLeader,
    mut request: VoteRequest<Types>,
) -> Result<Response, String> {
    request.leadership_transfer &= newest_leader.allows_transfer(&request);
    if holdoff.left().is_some() && !request.leadership_transfer {
        return Err(JUST_STARTED.to_owned());
    }
    let response = raft.vote(request.clone()).await.map_err(text)?;

    // Another leader may have been acknowledged since the first check. The vote is cast by now, but
    // the candidate cannot count a response that it never gets.
    if request.leadership_transfer && !newest_leader.allows_transfer(&request) {
        return Err("a later leader has superseded this leadership transfer".to_owned());
    }
    Ok(Response::Vote(response))
}

async fn append(
    raft: &Raft,
    request: AppendEntriesRequest<Types>,
) -> Result<StreamAppendResult<Types>, String> {
    let (vote, prev, received) = (request.vote, request.prev_log_id, Types::now());
    let last = request.entries.last().map(|entry| entry.log_id).or(prev);

    // openraft acknowledges a request only after all earlier entries are synced, so a slow disk
    // would look like a lost quorum. An acknowledgement promises less: the vote and the log up to
    // `last` are durable, and the leader's lease was renewed after the request arrived.
    let is_acknowledged = async {
        tokio::time::sleep(caps::HEARTBEAT_FSYNC_WAIT).await;
        let renewed = raft.with_raft_state(move |state| {
            *state.vote_ref() == vote && state.vote_last_modified() >= Some(received)
        });
        renewed.await.unwrap_or(false)
            && (raft.watch_log_progress().get())
                .is_some_and(|synced| synced.vote == vote && synced.last_log_id >= last)
    };
    let is_heartbeat = request.entries.is_empty();
    let response = tokio::select! {
        biased;
        response = raft.append_entries(without_later_commit(request)) => response.map_err(text)?,
        true = is_acknowledged, if is_heartbeat => AppendEntriesResponse::Success,
    };

    Ok(match response {
        AppendEntriesResponse::Success => Ok(last),
        AppendEntriesResponse::PartialSuccess(matching) => Ok(matching),
        AppendEntriesResponse::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote)),
        AppendEntriesResponse::Conflict => {
            Err(StreamAppendError::Conflict(prev.ok_or("conflict at the start of the log")?))
        }
    })
}

/// Handles a stream of appends in order. Ends at the first frame that is not an append or that
/// fails.
pub(crate) fn appends(
    raft: &Raft,
    replica: Arc<Replica>,
    frames: BoxStream<'static, Bytes>,
) -> BoxStream<'static, Bytes> {
    let appends = frames
        .map(to_append)
        .take_while(|append| std::future::ready(append.is_some()))
        .filter_map(std::future::ready);
    // Polling openraft's stream again after its end would panic.
    let results = raft.stream_append(appends).fuse();
    Box::pin(results.map(move |result| {
        let response = to_response(result);
        note_leader(&replica, &response);
        response.encode()
    }))
}

fn to_append(frame: Bytes) -> Option<AppendEntriesRequest<Types>> {
    match Request::decode(frame) {
        Ok(Request::Append(append)) => Some(without_later_commit(append)),
        Ok(
            Request::Vote(_) | Request::PreVote(_) | Request::TransferLeader(_) | Request::Page(_),
        ) => None,
        Err(error) => {
            tracing::warn!(%error, "invalid frame in an append stream");
            None
        }
    }
}

fn to_response(result: Result<StreamAppendResult<Types>, impl ToString>) -> Response {
    result.map_or_else(|error| Response::Refused(error.to_string()), Response::Append)
}

/// Receives a snapshot, and responds once it is installed or rejected.
pub(crate) fn snapshot(
    raft: Raft,
    log: LogStore,
    slots: Arc<Slots>,
    frames: BoxStream<'static, Bytes>,
) -> BoxStream<'static, Bytes> {
    let answer = async move {
        let response = install(&raft, log, slots, frames).await.unwrap_or_else(|error| {
            tracing::warn!(why = %error, "rejected a snapshot");
            Response::Refused(error.to_string())
        });
        response.encode()
    };
    Box::pin(futures::stream::once(answer))
}

async fn install(
    raft: &Raft,
    log: LogStore,
    slots: Arc<Slots>,
    frames: BoxStream<'static, Bytes>,
) -> Result<Response, SnapshotError> {
    let arrived = snapshot::receive(slots, frames).await?;
    let meta = state_machine::snapshot_meta(&arrived.header)?;
    let data = SnapshotData::Received(Box::new(arrived.received));
    let installed =
        raft.install_full_snapshot(arrived.vote, Snapshot { meta, snapshot: data }).await;
    let installed = installed.map_err(|error| SnapshotError::NotInstalled(error.to_string()))?;

    // openraft responds at once to a snapshot that committed entries already cover, although they
    // may not be synced yet. The leader counts the response as a durable copy of them.
    tokio::task::spawn_blocking(move || log.sync()).await?.map_err(std::io::Error::from)?;
    Ok(Response::Snapshot(installed.vote))
}
