//! The prices of a resource. Money is a number of millionths of a currency that is not named.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::name::PriceKey;

/// The dimension under which budgets see the price of a lease.
pub const SPEND: &str = "spend";

/// Prices per million units. Usually empty. A lease shares those of its grant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prices(Option<Arc<BTreeMap<PriceKey, u64>>>);

static NO_PRICES: BTreeMap<PriceKey, u64> = BTreeMap::new();

impl From<BTreeMap<PriceKey, u64>> for Prices {
    fn from(prices: BTreeMap<PriceKey, u64>) -> Self {
        Self((!prices.is_empty()).then(|| Arc::new(prices)))
    }
}

impl Deref for Prices {
    type Target = BTreeMap<PriceKey, u64>;
    fn deref(&self) -> &Self::Target {
        self.0.as_deref().unwrap_or(&NO_PRICES)
    }
}
