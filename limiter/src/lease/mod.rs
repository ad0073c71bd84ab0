//! The lifecycle of a lease: it waits in a queue, is held, and ends.
//!
//! For example, a release opens its resource through [`access`]. [`release`] corrects the lease's
//! charges and has [`transitions`] end it. [`advance`] then grants the waiters that now fit.
//!
//! | Module | Subject |
//! |---|---|
//! | [`access`] | Opening a resource for a command |
//! | [`transitions`] | Queuing, granting and ending a lease |
//! | [`advance`], [`overdue`] | Granting the waiters that fit; ending leases whose timer has fired |
//! | [`client`] | Clients that disconnect and return |
//! | [`release`], [`usage`] | Releases, and the true-up of rate charges |
//! | [`feedback`] | Reports of the provider's response |
//! | [`late`] | Reports that arrive after the expiry |
//! | [`recharge`] | Grants that are delivered late |
//! | [`retention`] | Retaining ended leases for retries |
//! | [`lanes`], [`pool`] | The lane of a lease, and its places in the queues of a pool |
//! | [`budgets`], [`billing`] | Charging budgets at the grant; correcting the bill to a report |
//! | [`measure`], [`daily`] | Measured and estimated spend; daily usage |
//! | [`change`], [`instance`] | Creating, changing and deleting a resource, or an instance of a template |
//!
//! # Invariants
//!
//! - Only [`transitions`] changes the stage of a lease.

pub(crate) mod access;
pub(crate) mod advance;
pub(crate) mod billing;
pub(crate) mod budgets;
pub(crate) mod change;
pub(crate) mod client;
pub(crate) mod daily;
pub(crate) mod feedback;
pub(crate) mod instance;
pub(crate) mod lanes;
pub(crate) mod late;
pub(crate) mod measure;
pub(crate) mod overdue;
pub(crate) mod pool;
pub(crate) mod recharge;
pub(crate) mod release;
pub(crate) mod retention;
pub(crate) mod transitions;
pub(crate) mod usage;
