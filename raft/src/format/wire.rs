//! The wire format of consensus messages, and its mapping to openraft's types.
//!
//! ```text
//! 0       1         2      3        7
//! | magic | version | kind | crc32c | body
//! ```
//! Numbers are little endian. The checksum covers version, kind and body. An optional value follows
//! a byte that is 0 or 1, and a byte string follows its length (u32). A new field needs a new kind,
//! or a new version once all nodes support it.
//!
//! | kind | body |
//! |---|---|
//! | 1 vote, 2 pre-vote | vote, optional last log id, leadership transfer flag |
//! | 3 append | vote, optional previous and committed log ids, count (u32), entries: log id, payload |
//! | 4 transfer leadership | the old leader's vote, the new leader, optional last log id |
//! | 5 snapshot start | vote, header (separate schema) |
//! | 6 snapshot chunk | chunk number from 0, count (u32), records: kind, id, value |
//! | 7 snapshot end | number of chunks |
//! | 8 page request | sequence or 0, required index, optional previous record: kind, id |
//! | 16 vote response | vote, granted flag, optional last log id |
//! | 17 append accepted | optional last matching log id |
//! | 18 append conflict | the missing log id |
//! | 19 higher vote | vote |
//! | 20 transfer accepted | empty |
//! | 21 snapshot installed | vote |
//! | 22 rejected | reason, as text |
//! | 23 page | sequence, header (separate schema), count (u32), records: kind, id, value |

#[cfg(test)]
mod tests;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};
use ratequeue_storage::{Entry, Record};

use crate::format::bytes::{FrameReader, FrameWriter, WireError, open};
use crate::format::entry;
use crate::format::page::{Page, PageRequest};
use crate::format::types::{RaftVote, Types, raft_id, stored_id};

/// A request to another node.
#[derive(Debug)]
pub(crate) enum Request {
    Vote(VoteRequest<Types>),
    PreVote(VoteRequest<Types>),
    Append(AppendEntriesRequest<Types>),
    TransferLeader(TransferLeaderRequest<Types>),
    Page(PageRequest),
}

/// One frame of a snapshot.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SnapshotFrame {
    Begin { vote: RaftVote, header: Bytes },
    Chunk { number: u64, records: Vec<Record> },
    End { chunks: u64 },
}

/// The target's reason for rejecting a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TransferRejected(pub String);

/// A response from another node.
#[derive(Debug)]
pub(crate) enum Response {
    Vote(VoteResponse<Types>),
    Append(AppendResult<Types>),
    TransferLeader(Result<(), TransferRejected>),
    Snapshot(RaftVote),
    Refused(String),
    Page(Page),
}

impl Response {
    pub fn of_transfer(result: Result<(), TransferLeaderError<Types>>) -> Self {
        Self::TransferLeader(result.map_err(|error| TransferRejected(error.to_string())))
    }
}

impl Request {
    pub fn encode(&self) -> std::io::Result<Bytes> {
        match self {
            Self::Vote(vote) => Ok(encode_vote(1, vote)),
            Self::PreVote(vote) => Ok(encode_vote(2, vote)),
            Self::Append(append) => encode_append(append),
            Self::TransferLeader(transfer) => {
                let mut out = FrameWriter::new(4);
                out.vote(transfer.from_leader());
                out.u64(*transfer.to_node_id());
                out.option_id(transfer.last_log_id());
                Ok(out.finish())
            }
            Self::Page(asked) => {
                let mut out = FrameWriter::new(8);
                out.u64(asked.sequence);
                out.u64(asked.reach);
                out.u8(u8::from(asked.after.is_some()));
                if let Some((kind, id)) = asked.after {
                    out.u8(kind);
                    out.u64(id);
                }
                Ok(out.finish())
            }
        }
    }

    pub fn decode(frame: Bytes) -> Result<Self, WireError> {
        let (kind, mut body) = open(frame)?;
        let request = match kind {
            1 => Self::Vote(decode_vote(&mut body)?),
            2 => Self::PreVote(decode_vote(&mut body)?),
            3 => Self::Append(decode_append(&mut body)?),
            4 => {
                let (from, to, last) = (body.vote()?, body.u64()?, body.option_id()?);
                Self::TransferLeader(TransferLeaderRequest::new(from, to, last))
            }
            8 => {
                let (sequence, reach) = (body.u64()?, body.u64()?);
                let after = if body.flag()? { Some((body.u8()?, body.u64()?)) } else { None };
                Self::Page(PageRequest { sequence, reach, after })
            }
            kind => return Err(WireError::Kind(kind)),
        };

        body.end()?;
        Ok(request)
    }
}

impl SnapshotFrame {
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Begin { vote, header } => {
                let mut out = FrameWriter::new(5);
                out.vote(vote);
                out.bytes(header);
                out.finish()
            }
            Self::Chunk { number, records } => {
                let mut out = FrameWriter::new(6);
                out.u64(*number);
                out.records(records);
                out.finish()
            }
            Self::End { chunks } => {
                let mut out = FrameWriter::new(7);
                out.u64(*chunks);
                out.finish()
            }
        }
    }

    pub fn decode(frame: Bytes) -> Result<Self, WireError> {
        let (kind, mut body) = open(frame)?;
        let piece = match kind {
            5 => Self::Begin { vote: body.vote()?, header: body.bytes()? },
            6 => {
                let number = body.u64()?;
                Self::Chunk { number, records: body.records()? }
            }
            7 => Self::End { chunks: body.u64()? },
            kind => return Err(WireError::Kind(kind)),
        };
        body.end()?;
        Ok(piece)
    }
}

impl Response {
    pub fn encode(&self) -> Bytes {
        let mut out;
        match self {
            Self::Vote(vote) => {
                out = FrameWriter::new(16);
                out.vote(&vote.vote);
                out.u8(u8::from(vote.vote_granted));
                out.option_id(vote.last_log_id.as_ref());
            }
            Self::Append(Ok(matching)) => {
                out = FrameWriter::new(17);
                out.option_id(matching.as_ref());
            }
            Self::Append(Err(AppendError::Conflict { log_id, hint: _ })) => {
                out = FrameWriter::new(18);
                out.id(log_id);
            }
            Self::Append(Err(AppendError::HigherVote(vote))) => {
                out = FrameWriter::new(19);
                out.vote(vote);
            }
            Self::TransferLeader(Ok(())) => out = FrameWriter::new(20),
            Self::Snapshot(vote) => {
                out = FrameWriter::new(21);
                out.vote(vote);
            }
            Self::TransferLeader(Err(TransferRejected(why))) | Self::Refused(why) => {
                out = FrameWriter::new(22);
                out.bytes(why.as_bytes());
            }
            Self::Page(page) => {
                out = FrameWriter::new(23);
                out.u64(page.sequence);
                out.bytes(&page.header);
                out.records(&page.records);
            }
        }

        out.finish()
    }

    pub fn decode(frame: Bytes) -> Result<Self, WireError> {
        let (kind, mut body) = open(frame)?;
        let response = match kind {
            16 => {
                let (vote, granted, last) = (body.vote()?, body.flag()?, body.option_id()?);
                Self::Vote(VoteResponse { vote, vote_granted: granted, last_log_id: last })
            }
            17 => Self::Append(Ok(body.option_id()?)),
            18 => Self::Append(Err(AppendError::Conflict { log_id: body.id()?, hint: None })),
            19 => Self::Append(Err(AppendError::HigherVote(body.vote()?))),
            20 => Self::TransferLeader(Ok(())),
            21 => Self::Snapshot(body.vote()?),
            22 => Self::Refused(String::from_utf8_lossy(&body.bytes()?).into_owned()),
            23 => Self::Page(Page {
                sequence: body.u64()?,
                header: body.bytes()?,
                records: body.records()?,
            }),
            kind => return Err(WireError::Kind(kind)),
        };

        body.end()?;
        Ok(response)
    }
}

fn encode_vote(kind: u8, vote: &VoteRequest<Types>) -> Bytes {
    let mut out = FrameWriter::new(kind);
    out.vote(&vote.vote);
    out.option_id(vote.last_log_id.as_ref());
    out.u8(u8::from(vote.leadership_transfer_from.is_some()));
    out.finish()
}

/// A leadership transfer overrides only the lease of the leader that started it. The frame does not
/// name that leader, but its last log id does: the target campaigns only once it has that leader's
/// whole log, and a leader's log ends with an entry of its own.
fn decode_vote(body: &mut FrameReader) -> Result<VoteRequest<Types>, WireError> {
    let (vote, last_log_id, is_transfer) = (body.vote()?, body.option_id()?, body.flag()?);
    let leader = last_log_id.filter(|_| is_transfer).map(|id| id.leader_id);
    let leadership_transfer_from = leader.map(|leader_id| RaftVote { leader_id, committed: true });
    Ok(VoteRequest { vote, last_log_id, leadership_transfer_from })
}

fn encode_append(append: &AppendEntriesRequest<Types>) -> std::io::Result<Bytes> {
    let mut out = FrameWriter::new(3);
    out.vote(&append.vote);
    out.option_id(append.prev_log_id.as_ref());
    out.option_id(append.leader_commit.as_ref());
    out.u32(append.entries.len());
    for entry in &append.entries {
        let Entry { id, payload } = entry::to_stored(entry)?;
        out.id(&raft_id(id));
        out.bytes(&payload);
    }
    Ok(out.finish())
}

fn decode_append(body: &mut FrameReader) -> Result<AppendEntriesRequest<Types>, WireError> {
    let (vote, prev_log_id, leader_commit) = (body.vote()?, body.option_id()?, body.option_id()?);
    let count = body.u32()?;
    let mut entries = Vec::new();
    for _ in 0..count {
        let entry = Entry { id: stored_id(&body.id()?), payload: body.bytes()? };
        entries.push(entry::to_raft(entry).map_err(|error| WireError::Entry(error.to_string()))?);
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}
