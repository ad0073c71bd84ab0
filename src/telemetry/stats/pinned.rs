//! Resources that always have their own metric series.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use ratequeue_limiter::ResourceName;

/// Maximum number of pinned resources.
pub const PINNED_MAX: usize = 100;

/// Resources that the metrics always list: at most 100.
#[derive(Debug, Default, Clone)]
pub struct Pinned(Arc<BTreeSet<ResourceName>>);

/// The error for too many pinned resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} resources are pinned: at most {PINNED_MAX} may be")]
pub struct TooManyPinned(usize);

impl Pinned {
    /// Pins these resources, which need not exist yet. Duplicates count once.
    ///
    /// # Errors
    /// There are more than `PINNED_MAX`.
    pub fn new(names: Vec<ResourceName>) -> Result<Self, TooManyPinned> {
        let names: BTreeSet<ResourceName> = names.into_iter().collect();
        if names.len() > PINNED_MAX {
            Err(TooManyPinned(names.len()))
        } else {
            Ok(Self(names.into()))
        }
    }
}

impl Deref for Pinned {
    type Target = BTreeSet<ResourceName>;
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
