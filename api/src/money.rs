//! Deserializers for prices and billed usage.

use std::collections::BTreeMap;

use ratequeue_input::money;
use ratequeue_limiter::caps::{DIMENSIONS_PER_LOAD_MAX, LOAD_MAX};
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::Value;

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

/// Reads a field such as `billed`, which has the names and bounds of a load with dimensions.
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

/// Reads an amount in millionths, or as currency.
pub(crate) fn amount<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u64>, D::Error> {
    const EXPECTED: &str = "expected millionths, such as 250000, or currency, such as \"0.25\"";
    let Some(value) = Option::<Value>::deserialize(d)? else { return Ok(None) };
    // Without a decimal point, the text could be either.
    match value.as_str().filter(|text| text.contains('.')) {
        Some(text) => money::parse(text).map(Some).map_err(D::Error::custom),
        None => value.as_u64().map(Some).ok_or_else(|| D::Error::custom(EXPECTED)),
    }
}
