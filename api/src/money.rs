//! Deserializers for prices and billed usage.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{DIMENSIONS_PER_LOAD_MAX, LOAD_MAX};
use serde::de::{Deserialize, Deserializer, Error};

use crate::lane::{PatchedEntries, patched_entries};
use crate::lease::Load;
use crate::number::bounded;
use crate::object;

struct Price(u64);

impl<'de> Deserialize<'de> for Price {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        bounded::<D, 0, LOAD_MAX>(d).map(Self).map_err(|error| {
            D::Error::custom(format!(
                "{error}. A price is millionths, such as 2500000, or currency, such as \"2.50\""
            ))
        })
    }
}

pub(crate) fn prices<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<BTreeMap<String, u64>>, D::Error> {
    Ok(Some(object::unique(d)?.into_iter().map(|(key, Price(n))| (key, n)).collect()))
}

pub(crate) fn patched_prices<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<PatchedEntries<u64>, D::Error> {
    patched_entries(d, |Price(n)| n)
}

/// Reads `billed`, which has the names and bounds of a load with dimensions.
pub(crate) fn billed<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<BTreeMap<String, u64>>, D::Error> {
    match Option::deserialize(d)? {
        None => Ok(None),
        Some(object::Object(Load::Map(units))) if !units.is_empty() => Ok(Some(units)),
        Some(_) => {
            Err(D::Error::custom(format!("expected 1 to {DIMENSIONS_PER_LOAD_MAX} dimensions")))
        }
    }
}
