//! Stored forms of records that differ from their layout in memory. `model/stored.rs` explains how
//! to add a field.

pub(crate) mod lease;
pub(crate) mod reservation;
pub(crate) mod resource;
