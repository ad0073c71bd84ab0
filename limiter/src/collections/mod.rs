//! Containers, which contain no rules about limits or leases.

pub(crate) mod ended;
pub(crate) mod flagged_waiters;
pub(crate) mod id_schedule;
pub(crate) mod index;
pub(crate) mod lanes;
pub(crate) mod live;
pub(crate) mod paged;
pub(crate) mod past;
pub(crate) mod prefixes;
pub(crate) mod queue;
pub(crate) mod shared;
pub(crate) mod sums;
