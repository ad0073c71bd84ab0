//! The containers for the lanes of one resource. `state/lanes/` explains lanes.

pub(crate) mod order;
pub(crate) mod reserves;
