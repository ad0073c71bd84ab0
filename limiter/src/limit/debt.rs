//! The cap on debt.
//!
//! A wrong usage report must not close a provider's limit for long, so a limit counts at most one
//! quota beyond its capacity. Money is different: a tenant that has spent 6 under a cap of 1 has 4
//! left when the cap rises to 10. A limit on `spend` therefore counts every unit.
//!
//! The gate of such a limit keeps the cap. It only adds to what the counter holds back.

use crate::model::level::Level;
use crate::model::spec::LimitSpec;

/// The usage that a rate limit counts beyond its capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Debt {
    /// At most one quota.
    Capped,
    /// All of it, until the counter saturates at 2^64 - 1.
    Full,
}

impl LimitSpec {
    pub(crate) fn debt(&self, level: Level) -> Debt {
        if self.counts_spend() && level.counts_spend_in_full() { Debt::Full } else { Debt::Capped }
    }
}
