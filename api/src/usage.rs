//! Reading and correcting the usage of limits and lanes.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::caps::LOAD_MAX;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::number::bounded;
use crate::object;
use crate::watch::LimitStats;

/// The usage of a resource's limits, and of one lane's parts of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Usage {
    /// Usage by limit name, over all lanes.
    pub limits: BTreeMap<String, LimitStats>,
    /// Milliseconds until each fixed window resets, by limit name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resets_in_ms: BTreeMap<String, u64>,
    /// The ceilings and reserves of the lane, if the request names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane: Option<LaneLimits>,
    /// The usage includes what the regions have reported of their copies. Absent when false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub regional_copies: bool,
    /// The global group is unreachable, so this is the usage that this region enforces. It lacks the
    /// recent grants of other regions. Absent when false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// After a change: caveats, such as a region that cannot learn of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The usage of a lane's ceilings and reserves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LaneLimits {
    /// The ceilings, by limit name.
    pub max: BTreeMap<String, LaneLimit>,
    /// The reserves, by limit name.
    pub reserve: BTreeMap<String, LaneLimit>,
}

/// The usage of one ceiling or reserve.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LaneLimit {
    /// The units per window, or held at once. A reserve is scaled to the pace.
    pub quota: u64,
    /// The lane's part of a token bucket's burst, otherwise the quota.
    pub capacity: u64,
    /// Units of the capacity in use, rounded up.
    pub used: u64,
    /// Units of the capacity that are free, rounded down.
    pub remaining: u64,
}

/// Replaces the usage of rate limits, or of a lane's ceilings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, remote = "Self")]
#[non_exhaustive]
pub struct UsageUpdate {
    /// The units that count as granted now, by limit name. Only spend can exceed the quota.
    /// Spend may also be currency, such as `"2.50"`.
    #[serde(deserialize_with = "units")]
    pub used: BTreeMap<String, u64>,
    /// The lane whose ceilings are set. Without it, the limits themselves are set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane: Option<String>,
    /// The paths of the amounts to send as [currency](crate::currency), such as `used.balance`.
    #[serde(skip)]
    pub currency: BTreeSet<String>,
}

fn units<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<String, u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Units(#[serde(deserialize_with = "bounded::<_, 0, LOAD_MAX>")] u64);

    Ok(object::unique(d)?.into_iter().map(|(limit, Units(n))| (limit, n)).collect())
}
