//! The random steps for lanes, templates, calendar windows and pools. A feature that is off draws
//! no random number, which keeps the steps of the earlier levels as they were.

use rand::RngExt;
use ratequeue_limiter::{LEVEL_FAST, LEVEL_PACE, LEVEL_SHARING};

use super::dice::{Dice, LIMITS};
use super::{
    Change, Command, Condition, Kind, LANES, Lane, LaneChange, Limit, NAMES, Spec, TEMPLATES,
};

/// The calendars, as (period in milliseconds, time zone). A repeated entry is picked more often.
const CALENDARS: [(u64, &str); 4] =
    [(60_000, "UTC"), (60_000, "UTC"), (60_000, "Asia/Tokyo"), (3_600_000, "UTC")];

/// The features that a sequence uses.
#[derive(Debug, Clone, Copy)]
pub struct Features {
    pub lanes: bool,
    pub templates: bool,
    pub calendars: bool,
    pub pools: bool,
    pub fast: bool,
    /// Adaptive resources, whose behavior the naive model cannot predict.
    pub adaptive: bool,
    /// Budgets, prices and daily usage.
    pub billing: bool,
    /// The billing of level 10, which `terms.rs` generates.
    pub terms: bool,
    pub fail_fast: bool,
}

impl Features {
    /// Derives the features from a seed. Every combination of lanes, templates, calendars and pools
    /// occurs, and about a third of the seeds have none of these four.
    pub fn of(level: u32, seed: u64) -> Self {
        // Values below 16 are a bit mask of the four features. The values 0 and 16 to 22 select
        // none, which is 8 of 23.
        let bits = seed / 14 % 23;
        let has = |bit: u64| level >= LEVEL_SHARING && bits < 16 && bits & bit != 0;
        let fast = level >= LEVEL_FAST && seed % 11 < 4;
        let (lanes, templates, calendars, pools) = (has(1), has(2), has(4), has(8));
        Self {
            lanes,
            templates,
            calendars,
            pools,
            fast,
            adaptive: false,
            billing: false,
            terms: false,
            fail_fast: false,
        }
    }
}

impl Dice {
    /// Occasionally generates a command that is specific to calendars, templates or lanes.
    pub fn sharing_command(&mut self) -> Option<Command> {
        if self.features.calendars && self.one_in(12) {
            let (period_ms, zone) = self.pick(&CALENDARS);
            let number = self.rng.random_range(0..8);
            let is_new = self.level >= LEVEL_PACE && self.one_in(2);
            let remaining_ms = if is_new { period_ms } else { 20_000 };
            return Some(Command::BeginPeriod { period_ms, zone, number, remaining_ms });
        }
        if self.features.templates && self.one_in(14) {
            let (resource, _) = self.pick(&TEMPLATES[..2]);
            return Some(match self.rng.random_range(0..8) {
                0..3 => self.put(resource, Condition::Any),
                3..7 => self.patch(resource),
                _ => Command::Delete { request: self.request(), resource, force: self.one_in(2) },
            });
        }
        (self.features.lanes && self.one_in(16)).then(|| self.patch_lane())
    }

    fn patch_lane(&mut self) -> Command {
        let resource = if self.features.templates && self.one_in(2) { "*all" } else { "x" };
        let units = (!self.one_in(4)).then(|| self.rng.random_range(1..5));
        let change = match self.rng.random_range(0..8) {
            0..2 => LaneChange::Weight(self.rng.random_range(1..5)),
            2..5 => LaneChange::Max(units),
            5..7 => LaneChange::Reserve(units),
            _ => LaneChange::Remove,
        };
        let limits: Vec<_> = self.puts[resource].limits.keys().copied().collect();
        let limit = if self.one_in(8) { self.pick(&LIMITS) } else { self.pick(&limits) };
        let change = Change::Lane(self.pick(&["default", "a", "b", "*"]), change);
        let (request, condition) = (self.request(), Condition::Any);
        Command::Patch { request, resource, limit, change, condition }
    }

    /// In a sequence with templates, usually picks the name of an instance instead of `resource`.
    pub fn instance_or(&mut self, resource: &'static str) -> &'static str {
        if self.features.templates && !self.one_in(3) { self.pick(&NAMES[2..]) } else { resource }
    }

    pub fn lane(&mut self) -> &'static str {
        if self.features.lanes { self.pick(&LANES) } else { LANES[0] }
    }

    /// Picks the other members of a pool that starts with `first`, or none for a plain acquire.
    pub fn alternatives(&mut self, first: &str) -> Vec<&'static str> {
        if !self.features.pools || self.one_in(2) {
            return Vec::new();
        }
        let names = if self.features.templates { &NAMES[..] } else { &NAMES[..2] };
        let mut others: Vec<_> = names.iter().copied().filter(|name| *name != first).collect();
        let (start, len) = (self.rng.random_range(0..others.len()), self.rng.random_range(1..4));
        others.rotate_left(start);
        others.truncate(len);
        others
    }

    /// In a sequence with calendars, turns half of the limits into calendar windows.
    pub fn calendar_or(&mut self, limit: Limit) -> Limit {
        if !self.features.calendars || self.one_in(2) {
            return limit;
        }
        let (window_ms, zone) = self.pick(&CALENDARS);
        Limit { kind: Kind::Fixed(zone), window_ms, burst: None, overdraft: false, ..limit }
    }

    /// Adds valid lane settings to a spec. Lanes and pools matter only when requests wait, so most
    /// specs also get a long queue.
    pub fn with_lanes(&mut self, mut spec: Spec) -> Spec {
        if (self.features.lanes || self.features.pools) && !self.one_in(4) {
            (spec.max_waiting, spec.max_wait_ms) = (100, self.pick(&[5_000, 30_000]));
        }
        if !self.features.lanes || self.one_in(4) {
            return spec;
        }
        for name in ["default", "a", "b", "*"] {
            let mut lane = Lane {
                weight: self.rng.random_range(1..5),
                max_waiting: self.one_in(5).then(|| self.rng.random_range(0..3)),
                ..Lane::UNCONFIGURED
            };
            for (limit, Limit { quota, .. }) in &spec.limits {
                if self.one_in(3) {
                    lane.max.insert(limit, self.rng.random_range(quota / 2..quota + 2));
                }
                if self.one_in(3) {
                    lane.reserve.insert(limit, self.rng.random_range(1..=quota / 2));
                }
            }
            spec.lanes.insert(name, lane);
            if !spec.has_valid_lanes() || self.one_in(3) {
                spec.lanes.remove(name);
            }
        }
        spec
    }
}
