//! Keeps the records of a group, finds them, and hands them to checkpoints.
//!
//! The state is a set of keyed [records]. A grant, for example, creates `Lease(7)` and edits
//! `Resource(1)` and `Meta`. [`changes`] notes those three keys, so the next checkpoint copies three
//! records however large the state is. After a restart, [`load`] reads the records back and rebuilds
//! the [`indexes`].
//!
//! # Invariants
//!
//! - Every edit of a record goes through the change tracker.
//! - Everything that is not a record can be rebuilt from the records.
//! - An id is never reused, not even after a restore ([`epoch`]).

pub(crate) mod changes;
pub(crate) mod epoch;
pub(crate) mod indexes;
pub(crate) mod load;
pub(crate) mod lookup;
pub(crate) mod packed;
pub(crate) mod records;
pub(crate) mod table;
