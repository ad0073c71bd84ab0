//! The settings of lanes, which share the limits of one resource.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::name::{LaneKey, LaneName, LimitName};
use crate::model::numbers::Bounds;

/// Units by limit.
pub type LaneAmounts = BTreeMap<LimitName, u64>;

/// The settings of one lane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneSpec {
    /// The share of the limit that binds while lanes compete, 1 to 1,000.
    pub weight: u64,
    /// The most that the lane may use of each limit.
    pub max: LaneAmounts,
    /// The part of each limit that other lanes can never take.
    pub reserve: LaneAmounts,
    /// The most leases of the lane that may wait; `None` leaves only the resource's bound.
    pub max_waiting: Option<u32>,
}

static UNCONFIGURED: LaneSpec =
    LaneSpec { weight: 1, max: BTreeMap::new(), reserve: BTreeMap::new(), max_waiting: None };

impl Default for LaneSpec {
    fn default() -> Self {
        UNCONFIGURED.clone()
    }
}

/// The current use of a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneUsage {
    /// The name.
    pub name: LaneName,
    /// The weight.
    pub weight: u64,
    /// Leases in the queue.
    pub queue_depth: u64,
    /// Leases held.
    pub held: u64,
}

/// The settings that apply to a lane or a prefix: its own, or else those of its longest prefix.
pub(crate) fn settings<'a>(lanes: &'a BTreeMap<LaneKey, LaneSpec>, lane: &str) -> &'a LaneSpec {
    let by_prefix = || {
        let matches = |key: &LaneKey| key.prefix().is_some_and(|it| lane.starts_with(it));
        let matching = lanes.iter().filter(|(key, _)| matches(key));
        matching.max_by_key(|(key, _)| key.as_str().len()).map(|(_, settings)| settings)
    };
    lanes.get(lane).or_else(by_prefix).unwrap_or(&UNCONFIGURED)
}

/// Validates lanes against the quotas of their resource. An error is a field and its requirement.
pub(crate) fn validate(
    lanes: &BTreeMap<LaneKey, LaneSpec>,
    quota_of: impl Fn(&LimitName) -> Option<u64>,
) -> Result<(), (String, String)> {
    if lanes.len() - usize::from(lanes.contains_key("*")) > caps::LANES_CONFIGURED_MAX {
        let max = caps::LANES_CONFIGURED_MAX;
        return Err(("lanes".to_owned(), format!("must have at most {max} lanes besides *")));
    }
    let amounts: usize = lanes.values().map(|lane| lane.max.len() + lane.reserve.len()).sum();
    if amounts > caps::LANE_AMOUNTS_MAX {
        let max = caps::LANE_AMOUNTS_MAX;
        return Err(("lanes".to_owned(), format!("must have at most {max} ceilings and reserves")));
    }

    let mut reserved: BTreeMap<&LimitName, u64> = BTreeMap::new();
    for (key, lane) in lanes {
        let bad = |field: &str, allowed: &str| (format!("lanes.{key}.{field}"), allowed.to_owned());
        if !Bounds::WEIGHT.contains(lane.weight) {
            return Err(bad("weight", &format!("must be {}", Bounds::WEIGHT)));
        }
        if !Bounds::MAX_WAITING.contains(lane.max_waiting.map_or(0, u64::from)) {
            return Err(bad("max_waiting", &format!("must be {}", Bounds::MAX_WAITING)));
        }
        if key.lane().is_none() && !lane.reserve.is_empty() {
            return Err(bad("reserve", "is only for a named lane"));
        }
        for (field, amounts) in [("max", &lane.max), ("reserve", &lane.reserve)] {
            for (limit, amount) in amounts {
                let field = format!("{field}.{limit}");
                if quota_of(limit).is_none() {
                    return Err(bad(&field, "names no limit of this resource"));
                }
                if !Bounds::QUOTA.contains(*amount) {
                    return Err(bad(&field, &format!("must be {}", Bounds::QUOTA)));
                }
            }
        }
        for (limit, amount) in &lane.reserve {
            let (field, quota) = (format!("reserve.{limit}"), quota_of(limit).unwrap_or(0));
            let sum = reserved.entry(limit).or_default();
            *sum += amount;
            if *sum > quota {
                let allowed = format!("brings the reserves to {sum}, above the quota of {quota}");
                return Err(bad(&field, &allowed));
            }
            if lane.max.get(limit).is_some_and(|max| max < amount) {
                return Err(bad(&field, "must not exceed the lane's max"));
            }
        }
    }
    Ok(())
}
