//! The settings and statistics of lanes, which share a resource between tenants or kinds of
//! traffic.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{LANE_WEIGHT_MAX, LOAD_MAX, MAX_WAITING_MAX};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::number::{bounded, optional, patched};
use crate::object::{self, Object};

/// The settings of one lane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = Lane)]
#[non_exhaustive]
pub struct LaneConfig {
    /// The lane's share of the granted load while lanes compete. Defaults to 1.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, LANE_WEIGHT_MAX>"
    )]
    #[schema(minimum = 1, maximum = 1000)]
    pub weight: Option<u64>,
    /// The most that the lane may use of each named limit. It adds to the ceilings of shorter
    /// prefixes, unless it is empty, which means none.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "given_amounts")]
    #[schema(nullable = false)]
    pub max: Option<BTreeMap<String, u64>>,
    /// The part of each named limit that other lanes cannot take. Not allowed for a prefix.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "amounts")]
    pub reserve: BTreeMap<String, u64>,
    /// Maximum number of waiting leases in this lane. Defaults to that of the resource.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 0, { MAX_WAITING_MAX as u64 }>"
    )]
    #[schema(minimum = 0, maximum = 1000000)]
    pub max_waiting: Option<u64>,
}

/// A merge patch of amounts by limit name. `None` removes one.
pub type AmountsUpdate = BTreeMap<String, Option<u64>>;

/// A merge patch of the lanes of a resource. `None` removes the settings of one.
pub type LanesUpdate = BTreeMap<String, Option<LaneUpdate>>;

/// A merge patch of one lane. The fields have the same meaning as in a lane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = LanePatch)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are those of LaneConfig")]
pub struct LaneUpdate {
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, LANE_WEIGHT_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 1000)]
    pub weight: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "patched_amounts")]
    #[schema(value_type = Option<BTreeMap<String, Option<u64>>>)]
    pub max: Option<Option<AmountsUpdate>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "patched_amounts")]
    #[schema(value_type = Option<BTreeMap<String, Option<u64>>>)]
    pub reserve: Option<Option<AmountsUpdate>>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, { MAX_WAITING_MAX as u64 }>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 1000000)]
    pub max_waiting: Option<Option<u64>>,
}

/// The settings of a lane in a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are those of LaneConfig")]
pub struct LaneView {
    pub weight: u64,
    #[serde(default)]
    pub max: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reserve: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_waiting: Option<u64>,
}

/// The current state of a lane and its activity in the last 10 s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LaneStats {
    /// The weight in effect.
    pub weight: u64,
    /// Leases in the queue.
    pub queue_depth: u64,
    /// Leases held.
    pub held: u64,
    /// Leases granted in the last 10 s.
    pub granted: u64,
    /// Their total load.
    pub granted_load: u64,
}

/// Units of one limit.
#[derive(Deserialize)]
#[serde(transparent)]
struct Amount(#[serde(deserialize_with = "bounded::<_, 1, LOAD_MAX>")] u64);

/// A JSON object without duplicate keys.
#[derive(Deserialize)]
#[serde(transparent, bound = "T: Deserialize<'de>")]
struct Unique<T>(#[serde(deserialize_with = "object::unique")] BTreeMap<String, T>);

fn amounts<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<String, u64>, D::Error> {
    Ok(object::unique(d)?.into_iter().map(|(limit, Amount(n))| (limit, n)).collect())
}

fn given_amounts<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<BTreeMap<String, u64>>, D::Error> {
    amounts(d).map(Some)
}

fn patched_amounts<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<Option<AmountsUpdate>>, D::Error> {
    patched_entries(d, |Amount(n)| n)
}

pub(crate) fn patched_lanes<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<Option<LanesUpdate>>, D::Error> {
    patched_entries(d, |Object(lane)| lane)
}

pub(crate) type PatchedEntries<T> = Option<Option<BTreeMap<String, Option<T>>>>;

/// Reads a map in a merge patch. Both the map and each of its values may be `null`.
pub(crate) fn patched_entries<'de, D: Deserializer<'de>, T: Deserialize<'de>, U>(
    d: D,
    inner: fn(T) -> U,
) -> Result<PatchedEntries<U>, D::Error> {
    let map: Option<Unique<Option<T>>> = Option::deserialize(d)?;
    let entry = |(name, value): (String, Option<T>)| (name, value.map(inner));
    Ok(Some(map.map(|Unique(map)| map.into_iter().map(entry).collect())))
}
