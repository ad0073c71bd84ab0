//! Conversions of lane names and lane settings.

use std::collections::BTreeMap;

use ratequeue_api::lane::{AmountsUpdate, LaneConfig, LaneUpdate, LaneView, LanesUpdate};
use ratequeue_api::usage;
use ratequeue_limiter::{
    Amounts, Entries, LaneAmounts, LaneFields, LaneKey, LaneLimits, LaneName, LanePatch, LaneSpec,
    LimitName, LimitUsage, Patch,
};

use super::definition::given;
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

/// Converts the lanes of a put. In the result of a read, they are spelled out, and inherit nothing.
pub fn fields(
    lanes: &BTreeMap<String, LaneConfig>,
    is_read: bool,
) -> Result<Entries<LaneKey, LaneFields>, Failure> {
    let fields = |(name, lane): (&String, &LaneConfig)| {
        let max = lane.max.as_ref().map(|max| by_limit(name, "max", max)).transpose()?;
        let reserve = Some(by_limit(name, "reserve", &lane.reserve)?).filter(|it| !it.is_empty());
        let max_waiting = lane.max_waiting.map(saturating_u32);
        let fields = LaneFields {
            weight: given(lane.weight),
            max: max
                .map_or_else(Amounts::default, |max| Amounts::of(&max, is_read || max.is_empty())),
            reserve: reserve.as_ref().map(Into::into).unwrap_or_default(),
            max_waiting: if is_read { max_waiting.into() } else { given(max_waiting) },
        };
        Ok((key(name)?, fields))
    };
    Ok(Entries::complete(lanes.iter().map(fields).collect::<Result<Vec<_>, Failure>>()?))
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

pub fn details(lanes: &BTreeMap<LaneKey, LaneSpec>) -> BTreeMap<String, LaneView> {
    let amounts =
        |amounts: &LaneAmounts| amounts.iter().map(|(name, n)| (name.to_string(), *n)).collect();
    let detail = |spec: &LaneSpec| {
        let mut lane = LaneView::default();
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
