//! Tests of one follower against requests that arrive late.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use ratequeue_limiter::LEVEL_MAX;
use ratequeue_storage::{StateOptions, StateStore};
use tempfile::TempDir;

use crate::format::types::{LeaderId, RaftEntry, RaftLogId, RaftMembership, RaftVote};
use crate::format::wire::{Request, Response};
use crate::{Address, CheckpointPolicy, Group, GroupOptions, Lane, NoTransport, Timing};

const FIRST: LeaderId = LeaderId { term: 1, node_id: 4 };

/// Returns node 1 of five, following [`FIRST`] with entries 0 and 1. Its leases outlast the test.
async fn follower() -> (TempDir, Group) {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = StateStore::open(dir.path().join("state"), StateOptions::default()).unwrap();
    let options = GroupOptions {
        name: "test".to_owned(),
        node: 1,
        log_dir: dir.path().join("log"),
        store,
        timing: Timing::for_round_trip(Duration::from_secs(60)),
        level_max: LEVEL_MAX,
        level_ceiling: tokio::sync::watch::channel(Some(LEVEL_MAX)).1,
        checkpoint: CheckpointPolicy::default(),
        transport: Arc::new(NoTransport),
        others: Vec::new(),
        may_lead: false,
        is_store_replaceable: false,
    };
    let group = Group::open(options).await.unwrap();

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

fn heartbeat(leader: LeaderId, leader_commit: Option<RaftLogId>) -> Request {
    Request::Append(AppendEntriesRequest {
        vote: RaftVote { leader_id: leader, committed: true },
        prev_log_id: Some(RaftLogId::new(FIRST, 1)),
        entries: Vec::new(),
        leader_commit,
    })
}

/// Requests a vote for node 3, to which [`FIRST`] has transferred leadership.
async fn grants_transfer(group: &Group) -> bool {
    let mut request = VoteRequest::new(RaftVote::new(2, 3), Some(RaftLogId::new(FIRST, 1)));
    request.leadership_transfer = true;
    matches!(send(group, &Request::Vote(request)).await, Response::Vote(vote) if vote.vote_granted)
}

#[tokio::test]
async fn a_transfer_overrides_the_lease_of_the_leader_that_started_it() {
    let (_dir, group) = follower().await;
    assert!(grants_transfer(&group).await);
}

#[tokio::test]
async fn a_late_transfer_does_not_override_the_lease_of_another_leader() {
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
    let stale = heartbeat(FIRST, Some(RaftLogId::new(LeaderId { term: 3, node_id: 4 }, 2)));
    send(&group, &stale).await;
    let frames = futures::stream::iter([stale.encode().unwrap()]).boxed();
    group.receive_stream(Lane::Log, frames).next().await.unwrap();
    assert_eq!(committed().await, None);

    let own = Some(RaftLogId::new(FIRST, 1));
    send(&group, &heartbeat(FIRST, own)).await;
    assert_eq!(committed().await, own);
}
