//! Backup and restore: the state of all groups of a cluster in one file.
//!
//! The groups are copied one after another, the global group last, so the file is not a single
//! point in time. A region's copy may hold a resource that was deleted and recreated elsewhere a
//! moment later, so a restore deletes the resources that the catalog does not place in that region.
//! The running cluster later releases any name reservation that has no resource.

mod catalog;
mod file;
pub mod region;
mod restore;

pub use catalog::{placements, reconcile};
pub use file::{
    BackupFile, CopyError, Manifest, Mark, Splitter, checksum_of, copy, framed, manifest_of,
};
pub use restore::{Definition, RestoreError, begin, read, valid_keys};
