//! The registry of all schemas that are stored or sent.
//!
//! **An ordinal is never reused and never changes its meaning.** A new version of a record is a new
//! [`Schema`] with the next free ordinal. The old one stays for as long as it can be read.

use crate::caps;
use crate::envelope::ENVELOPE_BYTES;

/// One version of one record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schema {
    /// The number in the envelope. Unique across all records and versions.
    pub ordinal: u8,
    /// The name used in error messages.
    pub name: &'static str,
    /// Version of the record, counted from 1.
    pub version: u8,
    /// The largest payload in bytes, without the envelope.
    pub bytes_max: usize,
}

const RECORD_MAX: usize = caps::SMALL_RECORD_BYTES_MAX - ENVELOPE_BYTES;
/// The bound of a record that contains a definition.
const LARGE_RECORD_MAX: usize = caps::RECORD_BYTES_MAX - ENVELOPE_BYTES;

/// The header of a checkpoint.
pub const CHECKPOINT: Schema = schema(1, "checkpoint", 1, RECORD_MAX);
/// A group's time and counters.
pub const META: Schema = schema(2, "meta", 1, RECORD_MAX);
/// A resource.
pub const RESOURCE: Schema = schema(3, "resource", 1, LARGE_RECORD_MAX);
/// A lease.
pub const LEASE: Schema = schema(4, "lease", 1, RECORD_MAX);
/// An idempotency record.
pub const REMEMBERED: Schema = schema(5, "remembered request", 1, LARGE_RECORD_MAX);
/// The payload of a log entry.
pub const LOG_ENTRY: Schema =
    schema(6, "log entry", 1, caps::LOG_PAYLOAD_BYTES_MAX - ENVELOPE_BYTES);
/// A group's membership.
pub const MEMBERSHIP: Schema =
    schema(7, "membership", 1, caps::MEMBERSHIP_BYTES_MAX - ENVELOPE_BYTES);
/// The header of a snapshot that is streamed to another node.
pub const SNAPSHOT: Schema = schema(8, "snapshot", 1, RECORD_MAX);
/// A log's mark: the minimum that it must contain.
pub const LOG_MARK: Schema = schema(9, "log mark", 1, caps::LOG_MARK_BYTES_MAX);
/// A request forwarded to a group's leader. Never stored.
pub const FORWARD_QUESTION: Schema = schema(10, "forwarded question", 1, caps::FORWARD_BYTES_MAX);
/// The leader's response. Never stored.
pub const FORWARD_ANSWER: Schema = schema(11, "forwarded answer", 1, caps::FORWARD_BYTES_MAX);

/// The catalog's counters.
pub const CATALOG: Schema = schema(12, "catalog", 1, RECORD_MAX);
/// A name reservation.
pub const CLAIM: Schema = schema(13, "claim", 1, RECORD_MAX);
/// A node-level peer request. Never stored.
pub const NODE_CALL: Schema = schema(14, "call to a node", 1, caps::NODE_CALL_BYTES_MAX);
/// The response to a node-level request. Never stored.
pub const NODE_ANSWER: Schema = schema(15, "answer of a node", 1, caps::NODE_ANSWER_BYTES_MAX);

/// A group's feature level.
pub const FEATURES: Schema = schema(16, "features", 1, RECORD_MAX);
/// An API key.
pub const API_KEY: Schema = schema(17, "api key", 1, RECORD_MAX);
/// A lane.
pub const LANE: Schema = schema(18, "lane", 1, RECORD_MAX);
/// A template change that instances have yet to follow.
pub const TEMPLATE_CHANGE: Schema = schema(19, "template change", 1, LARGE_RECORD_MAX);
/// A group's current calendar periods.
pub const CALENDARS: Schema = schema(20, "calendars", 1, RECORD_MAX);
/// A block of fast grants.
pub const BLOCK: Schema = schema(21, "block", 1, RECORD_MAX);
/// A row of daily usage.
pub const USAGE: Schema = schema(22, "usage", 1, RECORD_MAX);

/// Every schema that this version can read, by ordinal.
pub const SCHEMAS: [Schema; 22] = [
    CHECKPOINT,
    META,
    RESOURCE,
    LEASE,
    REMEMBERED,
    LOG_ENTRY,
    MEMBERSHIP,
    SNAPSHOT,
    LOG_MARK,
    FORWARD_QUESTION,
    FORWARD_ANSWER,
    CATALOG,
    CLAIM,
    NODE_CALL,
    NODE_ANSWER,
    FEATURES,
    API_KEY,
    LANE,
    TEMPLATE_CHANGE,
    CALENDARS,
    BLOCK,
    USAGE,
];

const fn schema(ordinal: u8, name: &'static str, version: u8, bytes_max: usize) -> Schema {
    Schema { ordinal, name, version, bytes_max }
}

/// Returns the schema with this ordinal, or `None` if it belongs to a newer version.
pub fn schema_of(ordinal: u8) -> Option<Schema> {
    SCHEMAS.into_iter().find(|schema| schema.ordinal == ordinal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinals_are_unique_and_in_order() {
        let ordinals: Vec<u8> = SCHEMAS.iter().map(|schema| schema.ordinal).collect();
        assert_eq!(ordinals, (1..=22).collect::<Vec<u8>>());
        assert_eq!(schema_of(4), Some(LEASE));
        assert_eq!(schema_of(0), None);
        assert_eq!(schema_of(23), None);
    }
}
