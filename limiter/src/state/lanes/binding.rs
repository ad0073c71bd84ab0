//! Finds the limit that binds.
//!
//! Every other limit is some time behind it, and replaces it on catching up. A limit gains the time
//! for which it blocks the head of the queue. A sliding window, however, blocks only when it is full,
//! and then for long. So those of the same length as the binding one are compared by the share of
//! their quotas that the grants take. If sharing either of two limits would exhaust the other, they
//! alternate, and both are used.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::Limit;
use crate::model::load::Load;
use crate::model::numbers::scale;
use crate::model::spec::Cost;
use crate::model::time::{LogTime, us};

/// The limit that binds, and how close the others are. Limits are known by the id of their counter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    /// `None` until a limit has blocked the queue.
    pub limit: Option<u32>,
    /// A limit that is missing has the default.
    places: Vec<Place>,
    /// The limit that blocks the head now, and the time from which that has yet to be counted.
    blocker: Option<(u32, LogTime)>,
}

/// The place of one limit in the race.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    id: u32,
    behind_us: u64,
    /// The time that the limit needs for the loads of the latest reports, and for their usage.
    asked_us: u64,
    used_us: u64,
}

/// The latest report counts as one in this many.
const REPORTS: u64 = 32;

impl Binding {
    pub fn is_blocked(&self) -> bool {
        self.blocker.is_some()
    }

    /// Returns true if a limit binds, or is not known to be far from it.
    pub fn is_close(&self, limit: &Limit<'_>) -> bool {
        self.place(limit).behind_us < slack_us(limit) / 2
    }

    fn place(&self, limit: &Limit<'_>) -> Place {
        let id = limit.counter.id;
        self.places
            .iter()
            .copied()
            .find(|place| place.id == id)
            .unwrap_or(Place { id, ..Place::default() })
    }

    fn among<'a>(&self, mut limits: impl Iterator<Item = Limit<'a>>) -> Option<Limit<'a>> {
        limits.find(|limit| Some(limit.counter.id) == self.limit)
    }

    /// Records the limit that blocks the head from now on, if any.
    pub fn note_blocker<'a>(
        &mut self,
        blocker: Option<u32>,
        now: LogTime,
        limits: impl Iterator<Item = Limit<'a>> + Clone,
    ) {
        let ended = std::mem::replace(&mut self.blocker, blocker.map(|id| (id, now)));
        let Some(binding) = self.among(limits.clone()) else {
            self.limit = blocker;
            self.places.iter_mut().for_each(|place| place.behind_us = 0);
            return;
        };
        let Some((id, since)) = ended.filter(|(_, since)| *since < now) else { return };
        let has_gained = |limit: &Limit<'_>| {
            limit.counter.id == id || (id == binding.counter.id && are_comparable(limit, &binding))
        };
        self.advance(limits, |limit, _| if has_gained(limit) { now.since_us(since) } else { 0 });
    }

    /// Records a grant, which is expected to use as much of its load as the latest ones did.
    pub fn note_grant<'a>(&mut self, load: &Load, limits: impl Iterator<Item = Limit<'a>> + Clone) {
        let Some(binding) = self.among(limits.clone()).filter(Limit::is_windowed) else { return };
        self.advance(limits, |limit, all| {
            let limit = if are_comparable(limit, &binding) { limit } else { &binding };
            let (Place { asked_us, used_us, .. }, time_us) =
                (all.place(limit), time_us(limit, limit.cost(load)));
            if asked_us == 0 { time_us } else { scale(time_us, used_us, asked_us) }
        });
    }

    /// Records the final usage of a load under each cost, as far as it was reported.
    pub fn note_report<'a>(
        &mut self,
        load: &Load,
        used: impl Fn(&Cost) -> Option<u64>,
        limits: impl Iterator<Item = Limit<'a>>,
    ) {
        let place = |limit: Limit<'_>| {
            let (place, asked) = (self.place(&limit), limit.cost(load));
            let add = |sum: u64, units| sum - sum / REPORTS + time_us(&limit, units);
            let used_us = add(place.used_us, used(&limit.spec.cost).unwrap_or(asked));
            Place { asked_us: add(place.asked_us, asked), used_us, ..place }
        };
        self.places = limits.map(place).collect();
    }

    /// Moves every limit ahead by its gain, and makes the foremost the binding one.
    fn advance<'a>(
        &mut self,
        limits: impl Iterator<Item = Limit<'a>> + Clone,
        gain_us: impl Fn(&Limit<'_>, &Self) -> u64,
    ) {
        let ahead_us = |limit: &Limit<'_>| {
            i128::from(gain_us(limit, self)) - i128::from(self.place(limit).behind_us)
        };
        let rank = |limit: Limit<'_>| {
            (ahead_us(&limit), Some(limit.counter.id) == self.limit, limit.counter.id)
        };
        let Some((front_us, _, id)) = limits.clone().map(rank).max() else { return };
        let place = |limit: Limit<'_>| {
            let behind_us = u64::try_from(front_us - ahead_us(&limit)).unwrap_or(u64::MAX);
            Place { behind_us: behind_us.min(slack_us(&limit)), ..self.place(&limit) }
        };
        (self.places, self.limit) = (limits.map(place).collect(), Some(id));
    }
}

/// The time that a limit needs for some units, up to a whole quota.
fn time_us(limit: &Limit<'_>, units: u64) -> u64 {
    scale(us(horizon_ms(limit)), units.min(limit.pace()), limit.pace())
}

/// The time in which a limit is assumed to admit its quota. It is at most a minute, so that a stride
/// under a daily limit is no large debt once another limit binds.
pub(crate) fn horizon_ms(limit: &Limit<'_>) -> u64 {
    let window_ms = limit.spec.rule.window_ms().unwrap_or(caps::LANE_SLOT_MS);
    window_ms.min(caps::LANE_HORIZON_MS_MAX)
}

/// The most by which a limit can be behind.
fn slack_us(limit: &Limit<'_>) -> u64 {
    us(horizon_ms(limit)) / caps::LANE_SLACK_DIVISOR
}

fn are_comparable(one: &Limit<'_>, other: &Limit<'_>) -> bool {
    one.is_windowed()
        && other.is_windowed()
        && one.spec.rule.window_ms() == other.spec.rule.window_ms()
}
