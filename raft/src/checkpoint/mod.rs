//! Checkpoints of a group's state, written alternately to two slots.

pub(crate) mod error;
pub(crate) mod load;
pub(crate) mod slots;
pub(crate) mod table;
pub(crate) mod thread;
