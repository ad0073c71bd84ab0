//! Carries the usage of a resource over to a new spec.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::collections::paged::Paged;
use crate::limit::{Counter, HeldCost};
use crate::model::ids::LeaseSeq;
use crate::model::level::Level;
use crate::model::name::LimitName;
use crate::model::renames::old_name;
use crate::model::spec::{Cost, LimitSpec, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::lease::LeaseRecord;
use crate::state::resource::ResourceRecord;
use crate::state::store::changes::Tracked;

impl ResourceRecord {
    /// Converts the counters to a new spec. Returns true if a load may have become impossible.
    pub(crate) fn respec(
        &mut self,
        spec: Arc<ResourceSpec>,
        now: LogTime,
        level: Level,
        held_cost: &impl Fn(&Cost) -> HeldCost,
    ) -> bool {
        let mut is_tightened = !spec.lanes.is_empty()
            || (level.rejects_uncounted_loads() && spec.counts_only_own_dimensions());
        let before = std::mem::replace(&mut self.spec, spec);
        let renamed = before.renamed_at(&self.spec, level);
        let counters = std::mem::take(&mut self.counters);
        let mut known: BTreeMap<_, _> = before
            .limits
            .iter()
            .zip(counters)
            .map(|((name, before), counter)| (name, (before, counter)))
            .collect();

        let mut counter_of = |(name, spec): (&LimitName, &LimitSpec)| {
            // Usage counted under one cost means nothing under another.
            let carried = old_name(&renamed, name).and_then(|name| known.remove(name)).filter(
                |(before, _)| {
                    before.cost == spec.cost || !spec.rule.is_rate() || !level.bounds_carry_over()
                },
            );
            let Some((before, mut counter)) = carried else {
                is_tightened = true;
                self.limits_made += 1;
                return Counter::new(self.limits_made, spec, now, held_cost);
            };
            is_tightened |= spec.max_cost() < before.max_cost() || spec.cost != before.cost;
            counter.respec(before, spec, now, held_cost);
            if level.bounds_carry_over() {
                counter.cap_backlog(spec, level);
            }
            counter
        };
        self.counters = self.spec.limits.iter().map(&mut counter_of).collect();

        let feedback = self.spec.feedback;
        self.limits_mut().for_each(|limit| limit.counter.regate(limit.spec, feedback, now));
        if self.pause.is_some()
            && (before.limits != self.spec.limits || before.feedback != feedback)
        {
            self.pause.iter_mut().for_each(|pause| pause.pacer = None);
            let unchanged = self.limits().filter(|limit| {
                before.feedback == feedback && before.limits.get(limit.name) == Some(limit.spec)
            });
            let unchanged: Vec<_> = unchanged.map(|limit| limit.counter.id).collect();
            self.keep_cuts(&unchanged);
        }
        is_tightened
    }
}

/// Sums the cost of the held leases. O(held), so it is used only when limits change.
pub(crate) fn held_cost(
    held: &BTreeSet<LeaseSeq>,
    leases: &Paged<LeaseSeq, Tracked<LeaseRecord>>,
    cost: &Cost,
    level: Level,
) -> HeldCost {
    let costs = held.iter().filter_map(|seq| leases.get(*seq)).map(|lease| lease.load.cost(cost));
    let sum: u128 = costs.map(u128::from).sum();
    HeldCost(if level.bounds_carry_over() { sum } else { sum.min(u64::MAX.into()) })
}
