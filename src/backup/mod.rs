//! Backups: the state of all groups of a cluster in one file, and nodes that begin with it.
//!
//! ```text
//!   file.rs      the file: one line of JSON, the copy of each group, a checksum
//!   restore.rs   writes what a node of a new cluster begins with
//! ```
//! Each group is copied as of a moment of its own, the global one last. So the copy of a region may
//! have a resource that was deleted, and created elsewhere, a moment later: what the global group
//! does not know as its own is deleted by the restore. A name that is claimed and has no resource
//! is given back by the running cluster, as after any creation that broke off.

mod file;
mod restore;

pub use file::{BackupFile, Manifest, Splitter, checksum_of, framed};
pub use restore::{NotRestored, begin, read, valid_keys};
