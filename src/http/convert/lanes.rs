//! Conversions of lane names and lane settings.

use std::collections::BTreeMap;

use ratequeue_api::lane::{AmountsUpdate, LaneConfig, LaneDetail, LaneUpdate, LanesUpdate};
use ratequeue_api::usage;
use ratequeue_limiter::{
    LaneAmounts, LaneKey, LaneLimits, LaneName, LanePatch, LaneSpec, LimitName, LimitUsage, Patch,
};

use super::{existing_name, patch, saturating_u32, try_patch};
use crate::http::problem::Failure;

/// Precedes the name of a limit where a lane's ceiling in it is meant.
pub const CEILING: &str = "lane:";

/// Parses the lane of an acquire. The default lane is `None`.
pub fn name(lane: Option<&str>) -> Result<Option<LaneName>, Failure> {
    Ok(named(lane)?.filter(|lane| !lane.is_default()))
}

/// Parses an optional lane, which may be the default one.
pub fn named(lane: Option<&str>) -> Result<Option<LaneName>, Failure> {
    let lane = lane.map(LaneName::new).transpose();
    lane.map_err(|bad| Failure::bad_request(format!("lane: {bad}.")))
}

fn key(lane: &str) -> Result<LaneKey, Failure> {
    LaneKey::new(lane).map_err(|bad| Failure::bad_request(format!("lanes.{lane}: {bad}.")))
}

/// Parses the limit names in the `max` or `reserve` of a lane.
fn by_limit<T: Copy>(
    lane: &str,
    field: &str,
    amounts: &BTreeMap<String, T>,
) -> Result<BTreeMap<LimitName, T>, Failure> {
    let entry = |(limit, amount): (&String, &T)| {
        let bad = |bad| Failure::bad_request(format!("lanes.{lane}.{field}.{limit}: {bad}."));
        Ok((existing_name(limit).map_err(bad)?, *amount))
    };
    amounts.iter().map(entry).collect()
}

pub fn specs(lanes: &BTreeMap<String, LaneConfig>) -> Result<BTreeMap<LaneKey, LaneSpec>, Failure> {
    let spec = |(name, lane): (&String, &LaneConfig)| {
        let spec = LaneSpec {
            weight: lane.weight.unwrap_or(LaneSpec::default().weight),
            max: by_limit(name, "max", &lane.max)?,
            reserve: by_limit(name, "reserve", &lane.reserve)?,
            max_waiting: lane.max_waiting.map(saturating_u32),
        };
        Ok((key(name)?, spec))
    };
    lanes.iter().map(spec).collect()
}

pub fn patches(lanes: &LanesUpdate) -> Result<BTreeMap<LaneKey, Option<LanePatch>>, Failure> {
    let entry = |(name, lane): (&String, &Option<LaneUpdate>)| {
        Ok((key(name)?, lane.as_ref().map(|lane| lane_patch(name, lane)).transpose()?))
    };
    lanes.iter().map(entry).collect()
}

fn lane_patch(name: &str, lane: &LaneUpdate) -> Result<LanePatch, Failure> {
    let amounts = |field, amounts: &Option<Option<AmountsUpdate>>| -> Result<Patch<_>, Failure> {
        try_patch(amounts, |amounts| by_limit(name, field, amounts))
    };
    Ok(LanePatch {
        weight: patch(lane.weight, |n| n),
        max: amounts("max", &lane.max)?,
        reserve: amounts("reserve", &lane.reserve)?,
        max_waiting: patch(lane.max_waiting, saturating_u32),
    })
}

pub fn details(lanes: &BTreeMap<LaneKey, LaneSpec>) -> BTreeMap<String, LaneDetail> {
    let amounts =
        |amounts: &LaneAmounts| amounts.iter().map(|(name, n)| (name.to_string(), *n)).collect();
    let detail = |spec: &LaneSpec| {
        let mut lane = LaneDetail::default();
        lane.weight = spec.weight;
        lane.max = amounts(&spec.max);
        lane.reserve = amounts(&spec.reserve);
        lane.max_waiting = spec.max_waiting.map(u64::from);
        lane
    };
    lanes.iter().map(|(name, spec)| (name.to_string(), detail(spec))).collect()
}

pub fn limits(LaneLimits { ceilings, reserves }: &LaneLimits) -> usage::LaneLimits {
    let entry = |part: &LimitUsage| {
        let mut limit = usage::LaneLimit::default();
        (limit.quota, limit.capacity) = (part.quota, part.capacity);
        (limit.used, limit.remaining) = (part.used, part.remaining);
        (part.name.to_string(), limit)
    };
    let mut limits = usage::LaneLimits::default();
    limits.max = ceilings.iter().map(entry).collect();
    limits.reserve = reserves.iter().map(entry).collect();
    limits
}

/// Names an exhausted ceiling in `violated`.
pub fn ceiling(limit: &LimitName) -> String {
    format!("{CEILING}{limit}")
}
