//! The series of a group, and the choice of the resources that have one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ratequeue_limiter::{NamePattern, ResourceName, ResourceUsage};
use serde::{Deserialize, Serialize};

use super::chunk::Chunk;
use super::series::{Series, Tier};
use crate::telemetry::stats::activity::{Activity, Second};

/// Maximum number of named resources per group with time series, and likewise of instances.
pub const SERIES_MAX: usize = 1_000;
/// Number of places that resources which are gone leave free, so that a new one is recorded at once.
const SPARE: usize = 100;
/// A resource must be this many times busier to displace one that has a series.
const DISPLACING_FACTOR: u64 = 2;

/// The part of one series in a page.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PageEntry {
    /// `None` for the total.
    pub name: Option<ResourceName>,
    pub template: Option<NamePattern>,
    pub chunks: Vec<Chunk>,
}

/// A resource's claim to a series. The lowest wins.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    is_gone: bool,
    score: Reverse<u64>,
    is_new: bool,
    weight: Reverse<usize>,
    name: ResourceName,
}

/// Orders claims so that the busiest resources and those with the most history take turns. Otherwise
/// single requests of new users would erase the history of a batch that runs only at night.
fn interleave(mut claims: Vec<Claim>) -> impl Iterator<Item = Claim> {
    claims.sort_unstable();
    let mut turns: Vec<_> = claims.into_iter().enumerate().collect();
    turns.sort_by_key(|(_, claim)| claim.weight);
    let with_history = turns.iter_mut().take_while(|(_, claim)| claim.weight.0 > 0);
    for (by_weight, (turn, _)) in with_history.enumerate() {
        *turn = by_weight.min(*turn);
    }
    turns.sort_unstable();
    turns.into_iter().map(|(_, claim)| claim)
}

/// The time series of a group. Times are Unix seconds, unless stated otherwise.
#[derive(Debug, Default)]
pub(in crate::telemetry::stats) struct History {
    pub(super) series: BTreeMap<ResourceName, Box<Series>>,
    pub(super) total: Series,
    /// The places that named resources and instances have taken.
    named: usize,
    instances: usize,
}

impl History {
    pub fn contains(&self, name: &ResourceName) -> bool {
        self.series.contains_key(name)
    }

    /// Returns the resources to sample.
    pub fn names(&self) -> Vec<ResourceName> {
        let existing = self.series.iter().filter(|(_, series)| !series.is_gone);
        existing.map(|(name, _)| name.clone()).collect()
    }

    /// Starts or resumes the series of a resource, if it has a place or one is free.
    pub fn admit(&mut self, name: &ResourceName, template: Option<&NamePattern>) {
        let taken = if template.is_some() { &mut self.instances } else { &mut self.named };
        if *taken < SERIES_MAX && !self.series.contains_key(name) {
            *taken += 1;
            self.series.insert(name.clone(), Box::default());
        }
        if let Some(series) = self.series.get_mut(name) {
            (series.template, series.is_gone) = (template.cloned(), false);
        }
    }

    /// Stops recording a resource. Its series stays, because an evicted instance may return.
    pub fn retire(&mut self, name: &ResourceName) {
        if let Some(series) = self.series.get_mut(name) {
            series.is_gone = true;
        }
    }

    /// Adds a finished second to the series of a resource, or without a name to the total.
    pub fn add(
        &mut self,
        name: Option<&ResourceName>,
        second: u64,
        usage: &ResourceUsage,
        happened: Option<&Second>,
    ) {
        if let Some(series) = self.series_mut(name) {
            series.add(second, usage, happened);
        }
    }

    fn series_mut(&mut self, name: Option<&ResourceName>) -> Option<&mut Series> {
        name.map_or(Some(&mut self.total), |name| self.series.get_mut(name).map(Box::as_mut))
    }

    /// Frees everything that is no longer retained.
    pub fn expire(&mut self, now_s: u64) {
        self.total.expire(now_s);
        self.series.retain(|_, series| {
            series.expire(now_s);
            !(series.is_gone && series.is_empty())
        });
    }

    /// Gives the places to the best claims. Templates take turns, so that one with many users
    /// does not displace one with a few models. `uptime_s` is the clock of the activity scores.
    pub fn reassign(&mut self, tracked: &BTreeMap<ResourceName, Activity>, uptime_s: u64) {
        let mut ranked = Vec::new();
        for (template, claims) in self.claims(tracked, uptime_s) {
            ranked.extend(interleave(claims).enumerate().map(|rank| (rank, template.clone())));
        }
        ranked.sort_unstable();

        (self.named, self.instances) = (0, 0);
        for ((_, Claim { is_gone, name, .. }), template) in ranked {
            let taken = if template.is_some() { &mut self.instances } else { &mut self.named };
            if *taken < if is_gone { SERIES_MAX - SPARE } else { SERIES_MAX } {
                *taken += 1;
                self.series.entry(name).or_default().template = template;
            } else {
                self.series.remove(&name);
            }
        }
    }

    /// Returns the claims of the resources that are tracked or have a series, by template.
    fn claims(
        &self,
        tracked: &BTreeMap<ResourceName, Activity>,
        uptime_s: u64,
    ) -> BTreeMap<Option<NamePattern>, Vec<Claim>> {
        let kept =
            self.series.iter().map(|(name, it)| (name, &it.template, Some(it), tracked.get(name)));
        let new = tracked.iter().filter(|(name, _)| !self.contains(name));
        let new = new.map(|(name, activity)| (name, &activity.template, None, Some(activity)));

        let mut claims = BTreeMap::<_, Vec<_>>::new();
        for (name, template, series, activity) in kept.chain(new) {
            let score =
                activity.map_or(0, |it| if it.pinned { u64::MAX } else { it.busy.at(uptime_s) });
            let factor = if series.is_some() { DISPLACING_FACTOR } else { 1 };
            claims.entry(template.clone()).or_default().push(Claim {
                is_gone: series.is_some_and(|series| series.is_gone),
                score: Reverse(score.saturating_mul(factor)),
                is_new: series.is_none(),
                weight: Reverse(series.map_or(0, |series| series.weight())),
                name: name.clone(),
            });
        }
        claims
    }

    /// Copies a page of all series. It is empty if the group has no resource with a series.
    pub(super) fn page(&self, tier: Tier, page: u64) -> Vec<PageEntry> {
        let total = (!self.series.is_empty()).then_some((None, &self.total));
        let all = self.series.iter().map(|(name, series)| (Some(name), &**series)).chain(total);
        let entries = all.map(|(name, series)| PageEntry {
            name: name.cloned(),
            template: series.template.clone(),
            chunks: series.copy(tier, &(page..=page)),
        });
        entries.filter(|entry| !entry.chunks.is_empty()).collect()
    }

    /// Inserts an entry as [`Series::restore`] does, if its resource has a place or one is free.
    pub(super) fn restore(&mut self, tier: Tier, entry: PageEntry, start_s: u64) {
        if let Some(name) = entry.name.as_ref().filter(|name| !self.contains(name)) {
            self.admit(name, entry.template.as_ref());
        }
        if let Some(series) = self.series_mut(entry.name.as_ref()) {
            series.restore(tier, entry.chunks, start_s);
        }
    }
}
