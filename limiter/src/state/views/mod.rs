//! Reads of the state. They never enter the log.
//!
//! A read takes the log time that it is made at, which may be after the last entry. For example, a
//! bucket that was emptied by the last entry, 30 s ago, is shown half refilled.
//!
//! # Invariants
//!
//! - A read changes nothing, so replicas that serve different reads still agree.
//! - A read shows what a command would find: it applies missed template changes and calendar resets
//!   to a copy.

pub(crate) mod blocks;
pub(crate) mod leases;
pub(crate) mod quotas;
pub(crate) mod resources;
