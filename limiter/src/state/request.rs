//! A request for a lease, as the rules of admission see it.

use crate::model::load::Load;
use crate::model::name::LaneName;

/// A new request or a waiter, as one resource sees it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub load: &'a Load,
    pub priority: u8,
    pub lane: &'a LaneName,
    /// The number of its lease, or [`NEW`].
    pub seq: u64,
}

/// The lease number of a request that has none yet. It sorts after every waiter.
pub(crate) const NEW: u64 = u64::MAX;
