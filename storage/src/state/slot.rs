//! Checkpoint slots, headers and records.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::SlotError;
use crate::log::LogId;

/// One of a group's two checkpoint slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Slot {
    /// Tree `<group>/0`.
    Zero,
    /// Tree `<group>/1`.
    One,
}

impl Slot {
    /// Both slots, in order.
    pub const ALL: [Self; 2] = [Self::Zero, Self::One];

    /// Returns the other slot.
    pub fn other(self) -> Self {
        match self {
            Self::Zero => Self::One,
            Self::One => Self::Zero,
        }
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Zero => "0",
            Self::One => "1",
        })
    }
}

/// The header of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The last log entry included, if any.
    pub applied: Option<LogId>,
    /// The opaque membership at that entry, at most [`ratequeue_codec::caps::MEMBERSHIP_BYTES_MAX`]
    /// bytes.
    pub membership: Vec<u8>,
    /// Number of records, excluding the header.
    pub records: u64,
    /// Digest of the records, as the caller computes it.
    pub digest: u64,
    /// The checkpoint's sequence number within its group, from 1.
    pub sequence: u64,
    /// True for a snapshot from another node, which this node's log need not reach.
    pub received: bool,
}

/// Kind and id of a record.
pub type RecordKey = (u8, u64);

/// A stored record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its kind, see [`crate::keys`].
    pub kind: u8,
    /// Its id.
    pub id: u64,
    /// Its value, with the envelope of [`ratequeue_codec`].
    pub value: Vec<u8>,
}

/// Consumes the records of a slot and computes their digest.
pub trait RecordSink {
    /// Accepts one record. Records arrive in key order, with verified envelopes.
    ///
    /// # Errors
    /// [`SlotError::Sink`] if the record is unusable, which ends the read.
    fn record(&mut self, kind: u8, id: u64, value: &[u8]) -> Result<(), SlotError>;

    /// Returns the digest of all records so far.
    fn digest(&mut self) -> u64;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use ratequeue_codec::{decode, encode, schema};

    use super::*;

    #[test]
    fn a_header_has_its_golden_bytes() {
        let header = Header {
            applied: Some(LogId { term: 3, node: 2, index: 1_000 }),
            membership: vec![1, 2, 3],
            records: 4_711,
            digest: 0xdead_beef_0bad_cafe,
            sequence: 7,
            received: false,
        };
        let bytes = encode(schema::CHECKPOINT, &header).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        // The same as in `crates/codec/tests/golden`.
        assert_eq!(hex, "52510101180000000064b808010302fbe80303010203fb6712fdfecaad0befbeadde0700");
        assert_eq!(decode::<Header>(schema::CHECKPOINT, &bytes).unwrap(), header);
    }
}
