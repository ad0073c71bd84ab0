//! Admission: whether a request is granted now, and which waiter goes next.
//!
//! Every acquire, whether plain, pooled or queued, passes the same three steps:
//!
//! 1. [`terms`] adapts it to one resource. A load of `{input: 800}` becomes `{input_tokens: 800}` if
//!    that is what the limits count, and the TTL and the wait are capped.
//! 2. [`turn`] decides whether it is next: nothing of its priority or a higher one waits, or its lane
//!    has the lowest virtual time.
//! 3. [`fit`] decides whether the limits have space for it. A fast grant needs no such test, because
//!    its block has reserved the space.
//!
//! A request that fails step 2 or 3 waits, and passes them again whenever its resource advances.
//! [`estimate`] tells it why, and for about how long. Two tests reject it instead: a [`budget`] is
//! checked on arrival and again before the grant, and [`early_rejection`] rejects a request that cannot
//! be granted within its wait.
//!
//! # Invariants
//!
//! - A grant charges all limits or none.
//! - A waiter is overtaken only by a higher priority, by another lane's turn, by a reserve, by an
//!   underserved lane that can [`borrow`] the headroom, or by a request that may [`bypass`] an outage.
//! - The next waiter never waits while it fits, unless the entry's work allowance is spent.

pub(crate) mod borrow;
pub(crate) mod budget;
pub(crate) mod bypass;
pub(crate) mod early_rejection;
pub(crate) mod estimate;
pub(crate) mod fit;
pub(crate) mod terms;
pub(crate) mod turn;
mod uncounted;

use crate::model::ids::LeaseSeq;
use crate::model::load::Load;
use crate::model::name::LaneName;

/// A new request or a waiter, as one resource sees it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub load: &'a Load,
    pub priority: u8,
    pub lane: &'a LaneName,
    /// The number of its lease, or [`LeaseSeq::NEW`].
    pub seq: LeaseSeq,
    pub tries_in_outage: bool,
}
