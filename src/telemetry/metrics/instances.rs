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
/// The utilization from which a budget counts as exhausted. Its last units rarely fit a request.
const BUDGET_EXHAUSTED: u32 = 990_000;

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
        let mut busiest = Ranking::new(&last.names);
        for (name, pattern, score) in &active {
            let factor = if last.names.contains(name) { LISTED_FACTOR } else { 1 };
            busiest.add(name, pattern, Class::InUse, score.saturating_mul(factor));
        }
        let mut names = busiest.top();

        let unswept: Vec<_> = (last.names.union(&names))
            .filter(|name| swept.binary_search_by(|(other, _)| other.cmp(name)).is_err())
            .filter_map(|name| Some((name.clone(), pattern_of(group, name)?)))
            .collect();
        swept.extend(unswept);
        let is_active = |name: &ResourceName| active.binary_search_by(|of| of.0.cmp(name)).is_ok();
        names.extend(fullest(group, &swept, &last.names, is_active));
        names.retain(|name| !plain.contains(name) && group.read(|state| state.is_instance(name)));
        Listing { names, cursor }
    }
}

fn pattern_of(group: &Group, name: &ResourceName) -> Option<NamePattern> {
    group.read(|state| state.template_of(name)?.pattern)
}

fn fullest(
    group: &Group,
    instances: &[(ResourceName, NamePattern)],
    listed: &BTreeSet<ResourceName>,
    is_active: impl Fn(&ResourceName) -> bool,
) -> BTreeSet<ResourceName> {
    let mut ranking = Ranking::new(listed);
    for chunk in instances.chunks(CHUNK) {
        let usages: Vec<_> = group
            .read_now(|state, now| chunk.iter().map(|(name, _)| state.usage(name, now)).collect());
        for ((name, pattern), usage) in chunk.iter().zip(usages) {
            let Some(usage) = usage else { continue };
            let (class, used) = usage.limits.iter().map(fullness).max().unwrap_or((Class::Idle, 0));
            // Budgets that filled up days ago must not hide the one that is filling up now.
            let bonus = if class >= Class::Low && is_active(name) { u32::MAX } else { 0 };
            ranking.add(name, pattern, class, u64::from(used) + u64::from(bonus));
        }
    }
    ranking.top()
}

/// The state of an instance's fullest limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Idle,
    InUse,
    /// A budget that is running out.
    Low,
    /// A budget that has run out.
    Exhausted,
}

impl Class {
    /// Returns the order in which classes get places. Low and exhausted budgets share the first.
    fn tier(self) -> u8 {
        match self {
            Self::Low | Self::Exhausted => 0,
            Self::InUse => 1,
            Self::Idle => 2,
        }
    }
}

/// Returns the class of a limit, and its utilization in millionths.
fn fullness(limit: &LimitUsage) -> (Class, u32) {
    let used = u128::from(limit.used) * 1_000_000 / u128::from(limit.capacity.max(1));
    let used = u32::try_from(used).unwrap_or(u32::MAX);
    let is_budget = limit.window_ms >= Some(BUDGET_WINDOW_MS);
    let class = match used {
        BUDGET_EXHAUSTED.. if is_budget => Class::Exhausted,
        BUDGET_LOW.. if is_budget => Class::Low,
        _ if limit.used > 0 => Class::InUse,
        _ => Class::Idle,
    };
    (class, used)
}

/// Orders limits by their need for attention: budgets that are running out, and then by utilization.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fullness(Class, u32);

impl Fullness {
    pub fn of(limit: &LimitUsage) -> Self {
        let (class, used) = fullness(limit);
        Self(class, used)
    }

    /// Returns true from the utilization at which the budget alert fires.
    pub fn is_nearly_exhausted(self) -> bool {
        self.0 >= Class::Low
    }
}

/// The sort key of an instance. A listed instance wins a tie, so that series do not flap.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    score: Reverse<u64>,
    is_new: bool,
    name: &'a ResourceName,
}

/// The highest scores of each template in each class.
#[derive(Debug)]
struct Ranking<'a> {
    best: BTreeMap<(Class, &'a str), BinaryHeap<Rank<'a>>>,
    /// The instances of the last scrape.
    listed: &'a BTreeSet<ResourceName>,
}

impl<'a> Ranking<'a> {
    fn new(listed: &'a BTreeSet<ResourceName>) -> Self {
        Self { best: BTreeMap::new(), listed }
    }

    fn add(&mut self, name: &'a ResourceName, pattern: &'a NamePattern, class: Class, score: u64) {
        let best = self.best.entry((class, pattern.as_str())).or_default();
        let rank = Rank { score: Reverse(score), is_new: !self.listed.contains(name), name };
        if best.len() < RANKED_MAX {
            best.push(rank);
        } else if let Some(mut worst) = best.peek_mut().filter(|worst| rank < **worst) {
            *worst = rank;
        }
    }

    /// Takes the best instances tier by tier. Within a tier, the templates and classes take turns, so
    /// that a template with many users does not displace one with a few models.
    fn top(self) -> BTreeSet<ResourceName> {
        let mut all = Vec::new();
        for ((class, _), best) in self.best {
            let turns = best.into_sorted_vec().into_iter().enumerate();
            all.extend(turns.map(|(turn, rank)| (class.tier(), turn, rank)));
        }
        all.sort_unstable();
        all.into_iter().take(RANKED_MAX).map(|(_, _, rank)| rank.name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_instance_wins_a_tie_and_loses_to_a_higher_score() {
        let pattern = NamePattern::new("u*").unwrap();
        let names = (0..2 * RANKED_MAX).map(|n| ResourceName::new(&format!("u{n:03}")).unwrap());
        let names: Vec<_> = names.collect();
        let listed: BTreeSet<_> = names[RANKED_MAX..].iter().cloned().collect();
        let mut ranking = Ranking::new(&listed);
        for (n, name) in names.iter().enumerate() {
            ranking.add(name, &pattern, Class::InUse, if n == 7 { 6 } else { 5 });
        }
        assert!(ranking.top().difference(&listed).eq([&names[7]]));
    }
}
