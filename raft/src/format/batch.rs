//! The content of a log entry: commands, and the log time at which they are decided.

use bytes::Bytes;
use ratequeue_codec::{self as codec, CodecError, schema};
use ratequeue_limiter::{Command, LogTime};
use serde::{Deserialize, Serialize};

/// The content of an entry, for decoding.
#[derive(Debug, Deserialize)]
pub(crate) struct EntryBatch {
    /// The log time, set by the proposing leader.
    pub stamp: LogTime,
    /// Decided in this order.
    pub commands: Vec<Command>,
}

/// The borrowed form of [`EntryBatch`], for encoding.
#[derive(Serialize)]
struct EntryBatchRef<'a> {
    stamp: LogTime,
    commands: &'a [Command],
}

/// Encodes an entry once; the log, replication and apply share the bytes.
pub(crate) fn encode(stamp: LogTime, commands: &[Command]) -> Result<Bytes, CodecError> {
    codec::encode(schema::LOG_ENTRY, &EntryBatchRef { stamp, commands }).map(Bytes::from)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<EntryBatch, CodecError> {
    codec::decode(schema::LOG_ENTRY, bytes)
}

/// Decodes only the timestamp.
pub(crate) fn stamp(bytes: &[u8]) -> Result<LogTime, CodecError> {
    codec::decode_head(schema::LOG_ENTRY, bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Change these bytes only together with a new schema ordinal.
    #[test]
    fn has_its_golden_bytes() {
        let bytes = encode(LogTime(1_000_000), &[Command::Tick]).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "52510106070000009004dafdfc40420f000107");
        let batch = decode(&bytes).unwrap();
        assert_eq!((batch.stamp, batch.commands), (LogTime(1_000_000), vec![Command::Tick]));
        assert_eq!(stamp(&bytes).unwrap(), LogTime(1_000_000));
        assert!(stamp(&bytes[..bytes.len() - 1]).is_err());
    }
}
