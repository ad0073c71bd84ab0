//! The script arguments for lanes, templates, calendar windows and pools.

use std::collections::BTreeMap;

use goldenscript::{Argument, ArgumentConsumer};
use ratequeue_limiter::{
    BeginPeriod, Calendar, CalendarPeriod, LaneKey, LaneName, LanePatch, LimitName, NamePattern,
    Patch, ResourceName, ResourcePatch, ZoneName,
};

use super::{Result, number, parse_patch, take, time_ms};

pub fn period(text: &str) -> Result<CalendarPeriod> {
    use CalendarPeriod::{Day, Hour, Minute, Month, Week};
    let found = [Minute, Hour, Day, Week, Month].into_iter().find(|period| period.as_str() == text);
    Ok(found.ok_or("no such period")?)
}

pub fn zone(text: &str) -> Result<ZoneName> {
    Ok(ZoneName::new(text)?)
}

/// Parses the arguments of `period PERIOD NUMBER left=T [zone=ZONE]`.
pub fn begin_period(args: &mut ArgumentConsumer<'_>) -> Result<BeginPeriod> {
    let period = period(&args.next_pos().ok_or("missing period")?.value)?;
    Ok(BeginPeriod {
        calendar: Calendar { period, zone: zone(take(args, "zone").unwrap_or("UTC"))? },
        number: args.next_pos().ok_or("missing period number")?.parse()?,
        remaining_ms: time_ms(take(args, "left").ok_or("missing argument: left")?)?,
    })
}

/// Parses `match=PATTERN`, the names that a template covers.
pub fn pattern(args: &mut ArgumentConsumer<'_>) -> Result<Option<NamePattern>> {
    Ok(take(args, "match").map(NamePattern::new).transpose()?)
}

pub fn lane(args: &mut ArgumentConsumer<'_>) -> Result<Option<LaneName>> {
    Ok(take(args, "lane").map(LaneName::new).transpose()?)
}

/// Parses `or=NAME/NAME`, the other resources of a pool.
pub fn alternatives(args: &mut ArgumentConsumer<'_>) -> Result<Vec<ResourceName>> {
    let names = take(args, "or").into_iter().flat_map(|names| names.split('/'));
    names.map(|name| Ok(ResourceName::new(name)?)).collect()
}

/// Adds an argument `lane.LANE=SETTINGS` to a patch. Returns false for any other argument.
pub fn add_lane(arg: &Argument, patch: &mut ResourcePatch) -> Result<bool> {
    let Some(key) = arg.key.as_deref().and_then(|key| key.strip_prefix("lane.")) else {
        return Ok(false);
    };
    let settings = (arg.value != "null").then(|| lane_patch(&arg.value)).transpose()?;
    insert(&mut patch.lanes, LaneKey::new(key)?, settings);
    Ok(true)
}

/// Parses the settings of a lane, such as `weight.3/max.tpm.10/reserve.tpm.null`.
fn lane_patch(text: &str) -> Result<LanePatch> {
    let mut patch = LanePatch::default();
    let units = |text: &str| (text != "null").then(|| number(text)).transpose();
    for part in text.split('/') {
        match part.split('.').collect::<Vec<_>>()[..] {
            ["weight", value] => patch.weight = parse_patch(value, number)?,
            ["max_waiting", value] => patch.max_waiting = parse_patch(value, number)?,
            ["max", limit, value] => insert(&mut patch.max, LimitName::new(limit)?, units(value)?),
            ["reserve", limit, value] => {
                insert(&mut patch.reserve, LimitName::new(limit)?, units(value)?)
            }
            _ => return Err(format!("unknown lane setting: {part}").into()),
        }
    }
    Ok(patch)
}

/// Adds an entry to the map that a patch sets, and creates that map if necessary.
fn insert<K: Ord, V>(patch: &mut Patch<BTreeMap<K, V>>, key: K, value: V) {
    match patch {
        Patch::Set(map) => _ = map.insert(key, value),
        Patch::Keep | Patch::Reset => *patch = Patch::Set([(key, value)].into()),
    }
}
