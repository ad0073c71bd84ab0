//! Handles consensus requests from other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::Instant;

use crate::checkpoint::slots::Slots;
use crate::consensus::campaign::Campaigns;
use crate::consensus::error::SnapshotError;
use crate::consensus::fetch;
use crate::consensus::snapshot::{self, SnapshotData};
use crate::consensus::state_machine;
use crate::consensus::state_machine::Raft;
use crate::format::types::{RaftVote, Snapshot, Types};
use crate::format::wire::{Request, Response};
use crate::replica::Replica;
use crate::replica::role::Role;

/// Handles a single request.
pub(crate) async fn one(
    raft: &Raft,
    replica: &Arc<Replica>,
    slots: &Arc<Slots>,
    campaigns: &Campaigns,
    frame: Bytes,
) -> Bytes {
    let answered = match Request::decode(frame) {
        Ok(Request::Page(asked)) => {
            fetch::answer(replica, slots, asked).await.map(Response::Page).map_err(text)
        }
        Ok(Request::Vote(request)) => raft.vote(request).await.map(Response::Vote).map_err(text),
        // Only the old leader knows how long a slow target needs. That target sends no pre-vote.
        Ok(Request::PreVote(_)) if campaigns.awaits_target(Instant::now()) => {
            Err("leadership is being transferred".to_owned())
        }
        Ok(Request::PreVote(request)) => {
            raft.pre_vote(request).await.map(Response::Vote).map_err(text)
        }
        Ok(Request::Append(request)) => {
            note_successor(replica, &request.vote);
            let request = without_later_commit(request);
            raft.append_entries(request).await.map(Response::Append).map_err(text)
        }
        Ok(Request::TransferLeader(request)) => {
            campaigns.record_transfer(Duration::ZERO, Instant::now());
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

/// Ends this node's leadership when a later leader contacts it. openraft reports that only once it
/// has synced the new vote, which a hung disk never does.
fn note_successor(replica: &Replica, vote: &RaftVote) {
    if vote.committed && replica.roles.get().leading.is_some_and(|own| own < vote.leader_id) {
        replica.set_role(Role { leading: None, leader: Some(vote.leader_id.node_id) });
    }
}

fn text(error: impl std::error::Error) -> String {
    error.to_string()
}

/// Removes a commit index that belongs to a later term than the request.
///
/// A faulty leader could combine an old term's entries with a new term's commit
/// index, if its replication task is descheduled while it loses and regains leadership. A follower
/// still in the old term would then apply entries that were never committed.
fn without_later_commit(mut request: AppendEntriesRequest<Types>) -> AppendEntriesRequest<Types> {
    request.leader_commit.take_if(|commit| commit.leader_id > request.vote.leader_id);
    request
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

fn to_response(result: Result<AppendResult<Types>, impl ToString>) -> Response {
    result.map_or_else(|error| Response::Refused(error.to_string()), Response::Append)
}

/// Receives a snapshot, and responds once it is installed or rejected.
pub(crate) fn snapshot(
    raft: Raft,
    slots: Arc<Slots>,
    frames: BoxStream<'static, Bytes>,
) -> BoxStream<'static, Bytes> {
    let answer = async move {
        let response = install(&raft, slots, frames).await.unwrap_or_else(|error| {
            tracing::warn!(why = %error, "rejected a snapshot");
            Response::Refused(error.to_string())
        });
        response.encode()
    };
    Box::pin(futures::stream::once(answer))
}

async fn install(
    raft: &Raft,
    slots: Arc<Slots>,
    frames: BoxStream<'static, Bytes>,
) -> Result<Response, SnapshotError> {
    let arrived = snapshot::receive(slots, frames).await?;
    let meta = state_machine::snapshot_meta(&arrived.header)?;
    let data = SnapshotData::Received(Box::new(arrived.received));
    let installed =
        raft.install_full_snapshot(arrived.vote, Snapshot { meta, snapshot: data }).await;
    let installed = installed.map_err(|error| SnapshotError::NotInstalled(error.to_string()))?;
    Ok(Response::Snapshot(installed.vote))
}
