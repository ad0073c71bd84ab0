//! The registry of all file names and record keys. See [`ratequeue_codec::schema`] for the values.
//!
//! # Files in the data directory
//!
//! | path | content |
//! |---|---|
//! | `lock` | advisory lock, and the id of the process that holds it |
//! | `identity.json` | the node's [`crate::Identity`] |
//! | `founding.json` | the bootstrap configuration; absent on a node that joined later |
//! | `log/<group>/wal/` | chunk files of the log |
//! | `log/<group>/mark` | the minimum that the log must contain |
//! | `state/slots/<group>.<slot>/` | the sled database of one checkpoint slot |
//! | `state/slots/lock` | advisory lock of the checkpoints |
//! | `state/` | the sled database that all slots share in [`crate::Layout::Shared`] |
//! | `state.damaged-<n>/` | a corrupt database, quarantined |
//! | `history/` | the time series, which are disposable |
//! | `restored.rqb` | a backup that has not been applied yet |
//! | `lost-days.json` | the days whose usage that backup lacks, until the cluster has recorded them |
//! | `region.rqb` | the same, for the restore of one region |
//! | `region.rqb.applied` | that backup, until the region has rejoined its cluster |
//!
//! # Trees and keys in sled
//!
//! In either layout, a slot is the tree `<group>/<slot>` ([`tree_name`]):
//!
//! | key | value |
//! |---|---|
//! | `[0]` | the checkpoint record: [`ratequeue_codec::schema::CHECKPOINT`] |
//! | `[kind u8][id u64 big-endian]` | a record of that kind; ids are numbers that are never reused |

use crate::Slot;
use crate::group::GroupName;

/// Name of the lock file.
pub const FILE_LOCK: &str = "lock";
/// Name of the identity file.
pub const FILE_IDENTITY: &str = "identity.json";
/// Name of the bootstrap configuration file.
pub const FILE_FOUNDING: &str = "founding.json";
/// Directory of all logs.
pub const DIR_LOG: &str = "log";
/// Directory of a log's chunk files, inside the group's directory.
pub const DIR_WAL: &str = "wal";
/// Name of a log's mark file, inside the group's directory.
pub const FILE_MARK: &str = "mark";
/// Directory of the checkpoints.
pub const DIR_STATE: &str = "state";
/// The directory of the time series, which the server writes. It is disposable.
pub const DIR_HISTORY: &str = "history";
/// Directory of the separate databases, inside [`DIR_STATE`].
pub const DIR_SLOTS: &str = "slots";
/// Name of a backup that has not been applied yet.
pub const FILE_RESTORED: &str = "restored.rqb";
/// Name of the file with the days whose usage a restored backup lacks.
pub const FILE_LOST_DAYS: &str = "lost-days.json";
/// Name of a backup from which the node's region is to be restored.
pub const FILE_REGION: &str = "region.rqb";
/// Its name from when it is applied until the region has rejoined its cluster.
pub const FILE_REGION_APPLIED: &str = "region.rqb.applied";
/// Prefix of a quarantined checkpoint directory.
pub const DIR_STATE_DAMAGED: &str = "state.damaged-";

/// Record kind 0: the checkpoint header. Its key is one byte, without an id.
pub const KIND_CHECKPOINT: u8 = 0;
/// Record kind 1: the group's log time and counters.
pub const KIND_META: u8 = 1;
/// Record kind 2: a resource.
pub const KIND_RESOURCE: u8 = 2;
/// Record kind 3: a lease.
pub const KIND_LEASE: u8 = 3;
/// Record kind 4: an idempotency record.
pub const KIND_REMEMBERED: u8 = 4;
/// Record kind 5: the counters of the catalog.
pub const KIND_CATALOG: u8 = 5;
/// Record kind 6: a name reservation in the catalog.
pub const KIND_CLAIM: u8 = 6;

/// Record kind 7: the feature level of the group.
pub const KIND_FEATURES: u8 = 7;
/// Record kind 8: an API key.
pub const KIND_API_KEY: u8 = 8;
/// Record kind 9: a lane.
pub const KIND_LANE: u8 = 9;
/// Record kind 10: a template change that instances have yet to follow.
pub const KIND_TEMPLATE_CHANGE: u8 = 10;
/// Record kind 11: the current calendar periods.
pub const KIND_CALENDARS: u8 = 11;
/// Record kind 12: a block of fast grants.
pub const KIND_BLOCK: u8 = 12;
/// Record kind 13: a row of daily usage.
pub const KIND_USAGE: u8 = 13;

/// Length of a record key.
pub const RECORD_KEY_BYTES: usize = 9;

/// Returns true if `kind` is valid in a record key.
pub fn is_record_kind(kind: u8) -> bool {
    (KIND_META..=KIND_USAGE).contains(&kind)
}

/// Returns the key of a slot's header.
pub fn checkpoint_key() -> [u8; 1] {
    [KIND_CHECKPOINT]
}

/// Returns the key of a record.
pub fn record_key(kind: u8, id: u64) -> [u8; RECORD_KEY_BYTES] {
    let [a, b, c, d, e, f, g, h] = id.to_be_bytes();
    [kind, a, b, c, d, e, f, g, h]
}

/// Parses a record key into kind and id.
pub fn parse_record_key(key: &[u8]) -> Option<(u8, u64)> {
    let (&kind, id) = key.split_first()?;
    let id = u64::from_be_bytes(id.try_into().ok()?);
    is_record_kind(kind).then_some((kind, id))
}

/// Returns the name of a slot's tree.
pub fn tree_name(group: &GroupName, slot: Slot) -> String {
    format!("{group}/{slot}")
}

/// Returns the name of the directory of a slot's separate database.
pub fn slot_dir_name(group: &GroupName, slot: Slot) -> String {
    format!("{group}.{slot}")
}

/// Parses the result of [`tree_name`].
pub(crate) fn parse_tree_name(name: &str) -> Option<(GroupName, Slot)> {
    parse_slot(name.split_once('/')?)
}

/// Parses the result of [`slot_dir_name`].
pub(crate) fn parse_slot_dir_name(name: &str) -> Option<(GroupName, Slot)> {
    parse_slot(name.split_once('.')?)
}

fn parse_slot((group, number): (&str, &str)) -> Option<(GroupName, Slot)> {
    let slot = Slot::ALL.into_iter().find(|slot| slot.to_string() == number)?;
    Some((GroupName::new(group).ok()?, slot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_kind_then_id_and_read_back() {
        let keys = [
            record_key(KIND_META, u64::MAX),
            record_key(KIND_RESOURCE, 0),
            record_key(KIND_RESOURCE, 255),
            record_key(KIND_RESOURCE, 256),
            record_key(KIND_LEASE, 1),
        ];
        assert!(keys.is_sorted());
        assert!(checkpoint_key().as_slice() < record_key(KIND_META, 0).as_slice());
        assert_eq!(parse_record_key(&record_key(3, 77)), Some((3, 77)));
        assert_eq!(parse_record_key(&record_key(99, 77)), None);
        assert_eq!(parse_record_key(&[0]), None);
        assert_eq!(parse_record_key(&[1, 2]), None);
        assert_eq!(parse_record_key(&[]), None);
    }
}
