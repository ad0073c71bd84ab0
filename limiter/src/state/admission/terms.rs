//! Adapts a request to one resource.

use crate::model::command::Acquire;
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::numbers::TtlMs;
use crate::model::spec::{LeaseSpec, ResourceSpec};

/// The terms on which one resource considers an acquire.
#[derive(Debug)]
pub(crate) struct Terms {
    /// The load, with its dimensions spelled like those of the limits.
    pub load: Load,
    pub ttl_ms: u64,
    pub wait_ms: u64,
}

impl ResourceSpec {
    pub(crate) fn terms(&self, acquire: &Acquire, level: Level) -> Terms {
        Terms {
            load: match &acquire.load {
                load @ Load::Map(_) if level.aliases_dimensions() => self.spell(load),
                load @ (Load::Map(_) | Load::Scalar(_)) => load.clone(),
            },
            ttl_ms: self.lease.ttl_ms(acquire.ttl_ms.map(TtlMs::get)),
            wait_ms: self.wait_ms(acquire.wait_ms.get()),
        }
    }

    /// Spells the dimensions of a load like those of the limits.
    pub(crate) fn spell(&self, load: &Load) -> Load {
        load.aliased(|name| self.counts(name))
    }
}

impl LeaseSpec {
    /// The TTL of a lease that asks for this one, or for none.
    pub(crate) fn ttl_ms(self, requested: Option<u64>) -> u64 {
        requested.unwrap_or(self.default_ttl_ms).min(self.max_ttl_ms)
    }
}
