//! The encoding of every frame, and the detection of corrupt frames.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use ratequeue_limiter::{Command, LogTime};
use ratequeue_storage::LogId;

use super::*;
use crate::format::types::{Data, LeaderId, RaftEntry, RaftLogId, RaftMembership};
use crate::node::Address;

fn vote(committed: bool) -> RaftVote {
    RaftVote { leader_id: LeaderId { term: 3, node_id: 2 }, committed }
}

fn id(index: u64) -> RaftLogId {
    raft_id(LogId { term: 3, node: 2, index })
}

fn entries() -> Vec<RaftEntry> {
    let bytes = crate::format::batch::encode(LogTime(9), &[Command::Tick]).unwrap();
    let nodes = BTreeMap::from([(1, Address::from("a:1"))]);
    let membership = RaftMembership::new(vec![BTreeSet::from([1])], nodes).unwrap();
    vec![
        RaftEntry { log_id: id(7), payload: EntryPayload::Blank },
        RaftEntry { log_id: id(8), payload: EntryPayload::Normal(Data { bytes, own: true }) },
        RaftEntry { log_id: id(9), payload: EntryPayload::Membership(membership) },
    ]
}

/// Returns a named example of every kind of frame.
fn frames() -> Vec<(&'static str, Bytes)> {
    let mut transfer = VoteRequest::new(vote(false), None);
    transfer.leadership_transfer_from = Some(vote(true));
    let append = AppendEntriesRequest {
        vote: vote(true),
        prev_log_id: Some(id(6)),
        entries: entries(),
        leader_commit: None,
    };

    let transfer_leadership = TransferLeaderRequest::new(vote(true), 5, Some(id(9)));
    let records = vec![Record { kind: 2, id: 4, value: vec![1, 2, 3] }];
    let page_request = PageRequest { sequence: 1, reach: 9, after: Some((2, 4)) };
    let page = Page { sequence: 1, header: Bytes::from_static(b"head"), records: records.clone() };
    let conflict = AppendError::Conflict { log_id: id(6), hint: None };
    let vote_response =
        VoteResponse { vote: vote(true), vote_granted: true, last_log_id: Some(id(1)) };

    vec![
        ("vote", Request::Vote(VoteRequest::new(vote(false), Some(id(9)))).encode().unwrap()),
        ("pre-vote", Request::PreVote(transfer).encode().unwrap()),
        ("append", Request::Append(append).encode().unwrap()),
        ("hand over", Request::TransferLeader(transfer_leadership).encode().unwrap()),
        (
            "snapshot begins",
            SnapshotFrame::Begin { vote: vote(true), header: Bytes::from_static(b"head") }.encode(),
        ),
        ("snapshot goes on", SnapshotFrame::Chunk { number: 1, records }.encode()),
        ("snapshot ends", SnapshotFrame::End { chunks: 2 }.encode()),
        ("vote answered", Response::Vote(vote_response).encode()),
        ("append done", Response::Append(Ok(Some(id(9)))).encode()),
        ("append conflicts", Response::Append(Err(conflict)).encode()),
        ("higher vote", Response::Append(Err(AppendError::HigherVote(vote(false)))).encode()),
        ("handed over", Response::TransferLeader(Ok(())).encode()),
        ("snapshot installed", Response::Snapshot(vote(true)).encode()),
        ("refused", Response::Refused("why".to_owned()).encode()),
        ("page request", Request::Page(page_request).encode().unwrap()),
        ("page", Response::Page(page).encode()),
    ]
}

/// Decodes a frame with the decoder for its kind, and returns its debug representation.
fn decode_to_debug(frame: &Bytes) -> Result<String, WireError> {
    // The third byte of a frame is its kind.
    match frame[2] {
        1..=4 | 8 => Request::decode(frame.clone()).map(|request| format!("{request:?}")),
        5..=7 => SnapshotFrame::decode(frame.clone()).map(|piece| format!("{piece:?}")),
        _ => Response::decode(frame.clone()).map(|response| format!("{response:?}")),
    }
}

/// The expected hex encoding of each frame.
/// Change these bytes only together with a new frame kind or version.
const GOLDEN: &str = include_str!("golden");

#[test]
fn frames_have_their_golden_bytes() {
    let text: String = frames()
        .iter()
        .map(|(name, frame)| {
            let hex: String = frame.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{name}: {hex}\n")
        })
        .collect();
    assert_eq!(text, GOLDEN, "\n{text}");
}

#[test]
fn frames_read_back() {
    let decoded: BTreeMap<&str, String> =
        frames().iter().map(|(name, frame)| (*name, decode_to_debug(frame).unwrap())).collect();
    assert!(decoded["append"].contains("membership"), "{}", decoded["append"]);
    assert!(decoded["refused"].contains("why"));
    // The third example is the append.
    let Request::Append(append) = Request::decode(frames()[2].1.clone()).unwrap() else {
        panic!("not an append")
    };

    let received: Vec<Entry> =
        append.entries.iter().map(|entry| entry::to_stored(entry).unwrap()).collect();
    let sent: Vec<Entry> = entries().iter().map(|entry| entry::to_stored(entry).unwrap()).collect();

    assert_eq!(received, sent);
    // An entry received from a peer is never marked as timestamped by this process.
    assert!(
        append
            .entries
            .iter()
            .all(|entry| !matches!(&entry.payload, EntryPayload::Normal(data) if data.own))
    );
}

#[test]
fn a_vote_request_reads_back_with_the_leader_that_started_its_transfer() {
    for leadership_transfer_from in [None, Some(vote(true))] {
        let (vote, last_log_id) = (RaftVote::new(4, 5), Some(id(9)));
        let sent = VoteRequest { vote, last_log_id, leadership_transfer_from };
        let received = Request::decode(Request::Vote(sent.clone()).encode().unwrap()).unwrap();
        assert!(matches!(&received, Request::Vote(vote) if *vote == sent), "{received:?}");
    }
}

#[test]
fn every_flipped_bit_and_truncation_is_detected() {
    for (name, frame) in frames() {
        for bit in 0..frame.len() * 8 {
            let mut bytes = frame.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_to_debug(&Bytes::from(bytes)).is_err(), "{name}, bit {bit}");
        }
        // `decode_to_debug` needs the first three bytes to choose a decoder.
        for len in 3..frame.len() {
            assert!(decode_to_debug(&frame.slice(..len)).is_err(), "{name}, {len} bytes");
        }
    }
}

#[test]
fn an_invalid_length_and_an_unknown_kind_are_rejected() {
    // An append (kind 3) that announces a huge number of entries, and contains none.
    let mut out = FrameWriter::new(3);
    out.vote(&vote(true));
    out.option_id(None);
    out.option_id(None);
    out.u32(usize::MAX);
    assert_eq!(Request::decode(out.finish()).unwrap_err(), WireError::Truncated);
    // No frame has kind 99.
    let mut out = FrameWriter::new(99);
    out.u8(0);
    assert_eq!(Request::decode(out.finish()).unwrap_err(), WireError::Kind(99));
}
