//! Batches commands into log entries, and returns their outcomes.

pub(crate) mod gather;
pub(crate) mod level;
pub(crate) mod proposal;
pub(crate) mod proposer;
pub(crate) mod space;
