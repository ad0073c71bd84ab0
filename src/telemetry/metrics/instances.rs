//! Chooses the instances of templates that have their own series: the busiest and the fullest.
//!
//! Reading the usage of every instance would multiply the cost of a scrape. A scrape therefore
//! examines the instances that were listed last time, the busiest ones, and the next 5 % of all
//! instances in name order. That also finds a full budget that has been idle since a restart.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use ratequeue_limiter::{LimitUsage, NamePattern, ResourceName};
use ratequeue_raft::Group;

use crate::telemetry::stats::{CHUNK, LISTED_FACTOR, Stats};

/// Maximum number of instances per group that are listed as the busiest, and likewise as the fullest.
const RANKED_MAX: usize = 100;
/// Number of scrapes in which a sweep examines all instances.
const SWEEP_SCRAPES: usize = 20;
/// Minimum number of instances that a scrape examines.
const SWEPT_MIN: usize = 1_000;
/// The shortest window that the budget alert covers.
const BUDGET_WINDOW_MS: u64 = 86_400_000;
/// The utilization at which the budget alert fires, in millionths.
const BUDGET_LOW: u32 = 800_000;

/// The choice of a group's last scrape.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub names: BTreeSet<ResourceName>,
    /// The name after which the sweep continues.
    cursor: Option<ResourceName>,
}

/// The instances that one scrape examines.
#[derive(Debug)]
pub(super) struct Sweep {
    last: Listing,
    swept: Vec<(ResourceName, NamePattern)>,
    swept_max: usize,
}

impl Sweep {
    pub fn new(group: &Group, last: Listing) -> Self {
        let share = group.read(|state| state.resources_len() / SWEEP_SCRAPES + 1);
        Self { last, swept: Vec::new(), swept_max: share.max(SWEPT_MIN) }
    }

    /// Keeps an instance if it is due. The caller offers all instances in name order.
    pub fn offer(&mut self, name: &ResourceName, pattern: &NamePattern) {
        if self.swept.len() < self.swept_max && Some(name) > self.last.cursor.as_ref() {
            self.swept.push((name.clone(), pattern.clone()));
        }
    }

    /// Chooses the instances to list, except those in `plain`, which have all series already.
    pub fn choose(self, stats: &Stats, group: &Group, plain: &BTreeSet<ResourceName>) -> Listing {
        let Self { last, mut swept, swept_max } = self;
        let cursor = swept.get(swept_max - 1).map(|(name, _)| name.clone());

        let active = stats.busy_instances(group.name());
        let mut busiest = Ranking::default();
        for (name, pattern, score) in &active {
            let factor = if last.names.contains(name) { LISTED_FACTOR } else { 1 };
            busiest.add(name, pattern, score.saturating_mul(factor));
        }
        let mut names = busiest.top();

        let unswept: Vec<_> = (last.names.union(&names))
            .filter(|name| swept.binary_search_by(|(other, _)| other.cmp(name)).is_err())
            .filter_map(|name| Some((name.clone(), pattern_of(group, name)?)))
            .collect();
        swept.extend(unswept);
        names.extend(fullest(group, &swept));
        names.retain(|name| !plain.contains(name) && group.read(|state| state.is_instance(name)));
        Listing { names, cursor }
    }
}

fn pattern_of(group: &Group, name: &ResourceName) -> Option<NamePattern> {
    group.read(|state| state.template_of(name)?.pattern)
}

fn fullest(group: &Group, instances: &[(ResourceName, NamePattern)]) -> BTreeSet<ResourceName> {
    let mut ranking = Ranking::default();
    for chunk in instances.chunks(CHUNK) {
        let usages: Vec<_> = group
            .read_now(|state, now| chunk.iter().map(|(name, _)| state.usage(name, now)).collect());
        for ((name, pattern), usage) in chunk.iter().zip(usages) {
            if let Some(usage) = usage {
                ranking.add(name, pattern, fullness(&usage.limits));
            }
        }
    }
    ranking.top()
}

/// Returns the utilization of the fullest limit, in millionths. A budget that is running out gets a
/// bonus, so that tenants at their rate limit do not displace it.
fn fullness(limits: &[LimitUsage]) -> u64 {
    let scores = limits.iter().map(|limit| {
        let used = u128::from(limit.used) * 1_000_000 / u128::from(limit.capacity.max(1));
        let used = u32::try_from(used).unwrap_or(u32::MAX);
        let is_running_out = limit.window_ms >= Some(BUDGET_WINDOW_MS) && used >= BUDGET_LOW;
        u64::from(used) + if is_running_out { u64::from(u32::MAX) } else { 0 }
    });
    scores.max().unwrap_or_default()
}

/// The highest scores of each template. Ties go to the first name, so that series do not flap.
#[derive(Debug, Default)]
struct Ranking<'a>(BTreeMap<&'a str, BinaryHeap<(Reverse<u64>, &'a ResourceName)>>);

impl<'a> Ranking<'a> {
    fn add(&mut self, name: &'a ResourceName, pattern: &'a NamePattern, score: u64) {
        let (best, rank) = (self.0.entry(pattern.as_str()).or_default(), (Reverse(score), name));
        if best.len() < RANKED_MAX {
            best.push(rank);
        } else if let Some(mut worst) = best.peek_mut().filter(|worst| rank < **worst) {
            *worst = rank;
        }
    }

    /// Takes the best instances from the templates in turn, so that a template with many users does
    /// not displace one with a few models.
    fn top(self) -> BTreeSet<ResourceName> {
        let by_template = self.0.into_values().map(BinaryHeap::into_sorted_vec);
        let mut all: Vec<_> = by_template.flat_map(|best| best.into_iter().enumerate()).collect();
        all.sort_unstable();
        all.into_iter().take(RANKED_MAX).map(|(_, (_, name))| name.clone()).collect()
    }
}
