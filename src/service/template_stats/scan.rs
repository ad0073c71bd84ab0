//! Examines the instances of a template, a few under each lock of the state.

use std::cmp::{Ordering, Reverse};
use std::ops::Bound;
use std::time::Instant;

use ratequeue_api::Pause;
use ratequeue_limiter::{
    LimitUsage, LogTime, NamePattern, ResourceFilter, ResourceName, ResourceView, State,
};
use ratequeue_raft::Group;

use crate::node::slow_reads::PIECE;
use crate::service::first::First;
use crate::service::wire_pause;
use crate::telemetry::metrics::Fullness;
use crate::telemetry::stats::ratio;

/// Maximum number of entries in each ranked list of a scan.
const RANKED_MAX: usize = 10_000;
/// Number of names under one lock of the state. Each is read twice.
const CHUNK: usize = PIECE / 2;

/// An instance or an override, with its fullest limit.
#[derive(Debug, Clone)]
pub struct Examined {
    pub name: ResourceName,
    pub is_override: bool,
    pub is_adaptive: bool,
    pub limit: LimitUsage,
    pub paused: Option<Pause>,
    fullness: Fullness,
}

impl Examined {
    pub fn utilization(&self) -> f64 {
        ratio(self.limit.used, self.limit.capacity)
    }
}

/// The result of a scan. Each list has its first [`RANKED_MAX`] entries.
#[derive(Debug)]
pub struct Scan {
    pub id: u64,
    pub scanned: u64,
    pub nearly_exhausted: u64,
    pub paused_count: u64,
    pub ended: Instant,
    /// The length of the longer list, before it was cut.
    longest: usize,
    fullest: Vec<Examined>,
    paused: Vec<Examined>,
}

/// One page of both lists.
#[derive(Debug, Default)]
pub struct Lists {
    pub fullest: Vec<Examined>,
    pub paused: Vec<Examined>,
}

impl Scan {
    /// Returns up to `max` entries of each list from `offset` on, and the offset of the next page.
    /// `None` if the scan has not kept them all.
    pub fn page(&self, offset: usize, max: usize) -> Option<(Lists, Option<usize>)> {
        let end = offset.saturating_add(max).min(self.longest);
        let part = |list: &[Examined]| list.iter().take(end).skip(offset).cloned().collect();
        let lists = || Lists { fullest: part(&self.fullest), paused: part(&self.paused) };
        (end <= RANKED_MAX).then(|| (lists(), (end < self.longest).then_some(end)))
    }
}

/// The instances and the overrides of a template.
#[derive(Debug, Clone)]
pub struct Instances {
    pub group: Group,
    pub template: ResourceName,
    pub pattern: NamePattern,
    /// The lowest utilization in the list of the fullest.
    pub min_utilization: f64,
}

impl Instances {
    /// Counts and ranks them all.
    pub fn scan(&self) -> Scan {
        let mut fullest = First::new(by_fullness, RANKED_MAX);
        let mut paused = First::new(by_pause, RANKED_MAX);
        let (mut scanned, mut nearly_exhausted) = (0, 0);
        for one in self.after(None) {
            scanned += 1;
            nearly_exhausted += u64::from(one.fullness.is_nearly_exhausted());
            if one.paused.is_some() {
                paused.add(one.clone());
            }
            if self.is_full(&one) {
                fullest.add(one);
            }
        }
        Scan {
            id: rand::random(),
            scanned,
            nearly_exhausted,
            paused_count: paused.added as u64,
            longest: fullest.added.max(paused.added),
            fullest: fullest.into_sorted(),
            paused: paused.into_sorted(),
            ended: Instant::now(),
        }
    }

    /// Lists them in name order until one list has `max` entries, and then returns the last name too.
    pub fn by_name(
        &self,
        after: Option<ResourceName>,
        max: usize,
    ) -> (Lists, Option<ResourceName>) {
        let mut lists = Lists::default();
        for one in self.after(after) {
            lists.paused.extend(one.paused.is_some().then(|| one.clone()));
            lists.fullest.extend(self.is_full(&one).then(|| one.clone()));
            if lists.fullest.len().max(lists.paused.len()) >= max {
                return (lists, Some(one.name));
            }
        }
        (lists, None)
    }

    fn is_full(&self, one: &Examined) -> bool {
        one.limit.used > 0 && one.utilization() >= self.min_utilization
    }

    /// Iterates over them in name order.
    fn after(&self, name: Option<ResourceName>) -> impl Iterator<Item = Examined> {
        let prefix = self.pattern.prefix().to_owned();
        let filter = ResourceFilter { prefix, ..Default::default() };
        let mut from = Some(name.map_or(Bound::Unbounded, Bound::Excluded));
        let chunks = std::iter::from_fn(move || {
            let start = from.take()?;
            Some(self.group.read_now(|state, now| {
                let (views, last) = state.resources_matching(&filter, start.as_ref(), CHUNK, now);
                from = last.map(Bound::Excluded);
                let own = views.into_iter().filter(|view| belongs_to(&self.template, view, state));
                own.filter_map(|view| examine(view, state, now)).collect::<Vec<_>>()
            }))
        });
        chunks.flatten()
    }
}

/// Returns true for an instance of the template, for an override that would become one, and for a
/// resource that has it as its plan.
fn belongs_to(template: &ResourceName, view: &ResourceView, state: &State) -> bool {
    match &view.template {
        _ if view.plan() == Some(template) => true,
        Some(own) => own == template,
        None => state.template_of(&view.name).is_some_and(|above| above.name == *template),
    }
}

fn examine(view: ResourceView, state: &State, now: LogTime) -> Option<Examined> {
    let usage = state.usage(&view.name, now)?;
    let limits = usage.limits.into_iter().map(|limit| (Fullness::of(&limit), limit));
    let (fullness, limit) = limits.max_by_key(|(fullness, _)| *fullness)?;
    let (is_override, is_adaptive) = (view.template.is_none(), view.spec.feedback.adaptive);
    let paused = usage.paused.as_ref().map(wire_pause);
    Some(Examined { name: view.name, is_override, is_adaptive, limit, paused, fullness })
}

fn by_fullness(one: &Examined, other: &Examined) -> Ordering {
    (Reverse(one.fullness), &one.name).cmp(&(Reverse(other.fullness), &other.name))
}

/// Puts manual pauses first, because those of a provider end by themselves.
fn by_pause(one: &Examined, other: &Examined) -> Ordering {
    let is_manual = |it: &Examined| it.paused.as_ref().is_some_and(|pause| pause.cause == "manual");
    (!is_manual(one), &one.name).cmp(&(!is_manual(other), &other.name))
}
