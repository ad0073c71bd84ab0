//! Fuzz targets for the decoders of peer messages and stored data.

use bytes::{Buf, Bytes};
use ratequeue_storage::{Entry, LogId, RecordSink};

use crate::format::record::StateSink;
use crate::format::wire::{Request, Response, SnapshotFrame};
use crate::format::{batch, entry};

/// Decodes a consensus message.
pub fn messages(bytes: &[u8]) {
    let frame = Bytes::copy_from_slice(bytes);
    let _ = (
        Request::decode(frame.clone()),
        SnapshotFrame::decode(frame.clone()),
        Response::decode(frame),
    );
}

/// Decodes a log entry and its commands.
pub fn log_records(bytes: &[u8]) {
    let id = LogId { term: 1, node: 1, index: 1 };
    let payload = Bytes::copy_from_slice(bytes);
    let _ = (entry::to_raft(Entry { id, payload }), batch::stamp(bytes), batch::decode(bytes));
}

/// Decodes snapshot records (kind, id, length, value) and builds a state from them.
pub fn snapshots(mut bytes: &[u8]) {
    let mut sink = StateSink::default();
    while let (Ok(kind), Ok(id), Ok(len)) =
        (bytes.try_get_u8(), bytes.try_get_u8(), bytes.try_get_u16_le())
    {
        let (value, rest) = bytes.split_at(bytes.len().min(len.into()));
        bytes = rest;
        if sink.record(kind, id.into(), value).is_err() {
            return;
        }
    }
    let _ = sink.digest();
    let _ = sink.finish();
}
