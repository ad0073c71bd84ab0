//! Tests of one node against messages that arrive late.
//!
//! A *lease* here is Raft's leader lease: after a follower hears from its leader, it rejects vote
//! requests for a while. A leadership transfer overrides that lease. The leader relies on the same
//! promise to serve reads locally, which is its *read lease*.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use ratequeue_limiter::{Command, LEVEL_MAX, State};
use ratequeue_storage::{GroupName, Header, Record, StateOptions, StateStore};
use ratequeue_test_clock::simulate;
use tempfile::TempDir;

use crate::consensus::snapshot;
use crate::format::types::{
    LeaderId, RaftEntry, RaftLogId, RaftMembership, RaftVote, StoredMembership, stored_id,
};
use crate::format::wire::{Request, Response, SnapshotFrame};
use crate::format::{membership, record};
use crate::transport::{Responses, Target, Transport, TransportError};
use crate::{
    Address, Channel, CheckpointPolicy, Group, GroupOptions, NoTransport, NodeId, SubmitError,
    Timing,
};

/// The leader of the first term.
const FIRST: LeaderId = LeaderId { term: 1, node_id: 4 };

/// Opens node 1 with an empty log.
async fn open(timing: Timing, transport: Arc<dyn Transport>, may_lead: bool) -> (TempDir, Group) {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = StateStore::open(dir.path().join("state"), StateOptions::default()).unwrap();
    let options = GroupOptions {
        name: "test".to_owned(),
        node: 1,
        log_dir: dir.path().join("log"),
        store,
        timing,
        may_delay_notices: true,
        level_max: LEVEL_MAX,
        level_ceiling: tokio::sync::watch::channel(Some(LEVEL_MAX)).1,
        checkpoint: CheckpointPolicy::default(),
        transport,
        others: Vec::new(),
        may_lead,
        is_store_replaceable: false,
    };
    (dir, Group::open(options).await.unwrap())
}

/// Returns node 1 of five, as a follower of [`FIRST`] with entries 0 and 1. Its timeouts are so
/// long that the leader's lease does not expire during a test.
async fn follower() -> (TempDir, Group) {
    let timing = Timing::for_round_trip(Duration::from_secs(60));
    let (dir, group) = open(timing, Arc::new(NoTransport), false).await;

    let nodes: BTreeMap<_, _> = (1..=5).map(|id| (id, Address::default())).collect();
    let members = RaftMembership::new(vec![(1..=5).collect()], nodes).unwrap();
    let entries = vec![
        RaftEntry { log_id: RaftLogId::new(FIRST, 0), payload: EntryPayload::Membership(members) },
        RaftEntry { log_id: RaftLogId::new(FIRST, 1), payload: EntryPayload::Blank },
    ];
    let request = AppendEntriesRequest {
        vote: RaftVote { leader_id: FIRST, committed: true },
        prev_log_id: None,
        entries,
        leader_commit: None,
    };
    assert!(matches!(send(&group, &Request::Append(request)).await, Response::Append(Ok(_))));
    (dir, group)
}

async fn send(group: &Group, request: &Request) -> Response {
    Response::decode(group.receive(request.encode().unwrap()).await).unwrap()
}

/// Returns an empty append from `leader` that follows entry 1.
fn heartbeat(leader: LeaderId, leader_commit: Option<RaftLogId>) -> Request {
    Request::Append(AppendEntriesRequest {
        vote: RaftVote { leader_id: leader, committed: true },
        prev_log_id: Some(RaftLogId::new(FIRST, 1)),
        entries: Vec::new(),
        leader_commit,
    })
}

/// Requests a vote for node 3, to which [`FIRST`] has transferred leadership. Returns true if the
/// vote is granted.
async fn grants_transfer(group: &Group) -> bool {
    let mut request = VoteRequest::new(RaftVote::new(2, 3), Some(RaftLogId::new(FIRST, 1)));
    request.leadership_transfer_from = Some(RaftVote { leader_id: FIRST, committed: true });
    matches!(send(group, &Request::Vote(request)).await, Response::Vote(vote) if vote.vote_granted)
}

#[tokio::test]
async fn a_transfer_overrides_the_lease_of_the_leader_that_started_it() {
    let (_dir, group) = follower().await;
    assert!(grants_transfer(&group).await);
}

#[tokio::test]
async fn a_late_transfer_does_not_override_the_lease_of_another_leader() {
    // Leaders are ordered by term and then by node id, so both of these supersede `FIRST`.
    for later in [LeaderId { term: 1, node_id: 5 }, LeaderId { term: 2, node_id: 2 }] {
        let (_dir, group) = follower().await;
        assert!(matches!(send(&group, &heartbeat(later, None)).await, Response::Append(Ok(_))));
        assert!(!grants_transfer(&group).await, "{later}");
        let still_leads = send(&group, &heartbeat(later, None)).await;
        assert!(matches!(still_leads, Response::Append(Ok(_))), "{still_leads:?}");
    }
}

#[tokio::test]
async fn a_commit_index_of_a_later_term_commits_nothing() {
    let (_dir, group) = follower().await;
    let committed = async || {
        let committed = group.raft().with_raft_state(|state| state.local_committed().copied());
        committed.await.unwrap()
    };
    // The leader of term 1 claims that an entry of term 3 is committed. Send that heartbeat both as
    // a single request and on a stream.
    let stale = heartbeat(FIRST, Some(RaftLogId::new(LeaderId { term: 3, node_id: 4 }, 2)));
    send(&group, &stale).await;
    let frames = futures::stream::iter([stale.encode().unwrap()]).boxed();
    group.receive_stream(Channel::Log, frames).next().await.unwrap();
    assert_eq!(committed().await, None);

    // A commit index of the leader's own term is accepted.
    let same_term = Some(RaftLogId::new(FIRST, 1));
    send(&group, &heartbeat(FIRST, same_term)).await;
    assert_eq!(committed().await, same_term);
}

/// Returns the frames of a snapshot of an empty state that ends at `applied`.
fn empty_snapshot(vote: RaftVote, applied: RaftLogId) -> BoxStream<'static, Bytes> {
    let mut state = State::new();
    let header = Header {
        applied: Some(stored_id(&applied)),
        membership: membership::encode_stored(&StoredMembership::default()).unwrap(),
        records: state.records(),
        digest: state.digest(),
        sequence: 0,
        received: true,
    };
    let header = snapshot::encode_header(&GroupName::new("test").unwrap(), &header).unwrap();
    let records = state.to_records().map(|(key, record)| {
        let (kind, id) = record::stored_key(key);
        Record { kind, id, value: record::encode(&record).unwrap() }
    });
    let frames = [
        SnapshotFrame::Begin { vote, header },
        SnapshotFrame::Chunk { number: 0, records: records.collect() },
        SnapshotFrame::End { chunks: 1 },
    ];
    futures::stream::iter(frames.map(|frame| frame.encode())).boxed()
}

#[tokio::test]
async fn a_redundant_snapshot_is_acknowledged_only_after_the_log_is_synced() {
    simulate!();
    let (_dir, group) = follower().await;
    // Callbacks run on the log's flush thread, so this one stalls all later syncs.
    let (resume, stalled) = std::sync::mpsc::channel::<()>();
    group.log().append(Vec::new(), Box::new(move |_| _ = stalled.recv())).unwrap();

    let (vote, last) = (RaftVote { leader_id: FIRST, committed: true }, RaftLogId::new(FIRST, 2));
    let append = Request::Append(AppendEntriesRequest {
        vote,
        prev_log_id: Some(RaftLogId::new(FIRST, 1)),
        entries: vec![RaftEntry { log_id: last, payload: EntryPayload::Blank }],
        leader_commit: Some(last),
    });
    let follower = group.clone();
    let appending = tokio::spawn(async move { send(&follower, &append).await });
    let is_committed = async {
        let committed = || group.raft().with_raft_state(|state| state.local_committed().copied());
        while committed().await.unwrap() != Some(last) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), is_committed).await.unwrap();

    // The snapshot ends at entry 2, which the follower has committed but not yet synced.
    let mut responses = group.receive_stream(Channel::Bulk, empty_snapshot(vote, last));
    let early = tokio::time::timeout(Duration::from_secs(1), responses.next()).await;
    drop(resume);
    assert!(early.is_err(), "{early:?}");
    let response = Response::decode(responses.next().await.unwrap()).unwrap();
    assert!(matches!(response, Response::Snapshot(seen) if seen == vote), "{response:?}");
    assert!(matches!(appending.await.unwrap(), Response::Append(Ok(_))));
}

/// Simulated followers that accept every request. Once the flag is set, each follower receives one
/// more entry, acknowledges it after a delay, and is then partitioned from the leader.
#[derive(Debug, Default)]
struct FailingFollowers(Arc<AtomicBool>);

/// Returns the response of a follower that grants every vote and accepts every append.
fn accept(request: Request) -> Bytes {
    let response = match request {
        Request::Vote(vote) | Request::PreVote(vote) => {
            Response::Vote(VoteResponse::new(vote.vote, None, true))
        }
        Request::Append(append) => Response::Append(Ok(append
            .entries
            .last()
            .map(|last| last.log_id)
            .or(append.prev_log_id))),
        Request::TransferLeader(_) | Request::Page(_) => Response::Refused("unexpected".to_owned()),
    };
    response.encode()
}

impl Transport for FailingFollowers {
    fn feature_level(&self, _: NodeId) -> Option<u32> {
        Some(LEVEL_MAX)
    }

    fn call(
        &self,
        _: &Target,
        _: Channel,
        frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        if self.0.load(Ordering::SeqCst) {
            return Box::pin(std::future::pending());
        }
        Box::pin(std::future::ready(Ok(accept(Request::decode(frame).unwrap()))))
    }

    fn stream(
        &self,
        to: &Target,
        _: Channel,
        frames: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<Responses, TransportError>> {
        // Node 2 responds after 200 ms, which commits the entry. Node 3 responds after 250 ms, when
        // the leader has already sent the new commit index.
        let delay = Duration::from_millis(100 + 50 * to.node);
        let (is_failing, mut is_partitioned) = (Arc::clone(&self.0), false);
        let responses = frames.then(move |frame| {
            let (request, is_lost) = (Request::decode(frame).unwrap(), is_partitioned);
            let has_entries =
                matches!(&request, Request::Append(append) if !append.entries.is_empty());
            let is_late = has_entries && is_failing.load(Ordering::SeqCst);
            is_partitioned |= is_late;
            async move {
                if is_lost {
                    std::future::pending::<()>().await;
                } else if is_late {
                    tokio::time::sleep(delay).await;
                }
                Ok(accept(request))
            }
        });
        Box::pin(std::future::ready(Ok(responses.boxed())))
    }
}

#[tokio::test]
async fn a_commit_notice_that_no_follower_received_does_not_extend_the_read_lease() {
    simulate!();
    let is_failing = Arc::new(AtomicBool::new(false));
    let followers = Arc::new(FailingFollowers(Arc::clone(&is_failing)));
    let (_dir, group) = open(Timing::default(), followers, true).await;
    group.form((1..=3).map(|node| (node, Address::default())).collect()).await.unwrap();
    let leads = async {
        while group.submit_local(Command::Tick).await.is_err() || group.level() < LEVEL_MAX {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), leads).await.unwrap();

    is_failing.store(true, Ordering::SeqCst);
    // The result of this command depends on the machine's load, so it is ignored. It returns at
    // least 200 ms after the followers received the entry. They promised not to vote for another
    // node for 300 ms, so the read lease must have expired after 100 ms more.
    let _ = group.submit_local(Command::Tick).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(matches!(group.read_barrier_local().await, Err(SubmitError::NoQuorum)));
}
