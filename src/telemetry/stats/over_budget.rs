//! Counts the requests that were over a budget, by its unexpanded entry and by its name.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    BudgetEntry, BudgetEvent, Event, EventKind, NamePattern, ResourceName, caps,
};
use ratequeue_raft::Group;

/// Maximum number of entries that are kept apart. It leaves space for some that were removed.
const ENTRIES_MAX: usize = 4 * caps::BUDGETS_MAX;

/// A budget that rejected requests in one log entry.
pub(super) struct Rejecting {
    pub budget: ResourceName,
    /// The `match` of its template, if it is an instance.
    pub template: Option<NamePattern>,
    pub requests: u64,
}

/// Returns the existing budgets that rejected a request, on its arrival or in the queue. The
/// rejections by a regional copy count in the global group, when they are reported.
pub(super) fn rejecting(group: &Group, events: &[Event]) -> Vec<Rejecting> {
    let mut by_name = BTreeMap::<&str, u64>::new();
    for Event { resource, kind, .. } in events {
        if let EventKind::Budget(BudgetEvent::Synced { rejected: rejected @ 1.., .. }) = kind {
            *by_name.entry(resource.as_str()).or_default() += rejected;
        } else if let Some(name) = kind.rejecting_budget() {
            *by_name.entry(name).or_default() += 1;
        }
    }
    let existing = by_name.into_iter().filter_map(|(name, requests)| {
        let budget = ResourceName::new(name).ok()?;
        group.read(|state| {
            let template =
                if state.is_instance(&budget) { state.template_of(&budget)?.pattern } else { None };
            state.has_resource(&budget).then_some(Rejecting { budget, template, requests })
        })
    });
    existing.collect()
}

/// The counts of one list of budgets.
#[derive(Debug, Default, Clone)]
pub struct OverBudget {
    /// Least recently counted first.
    pub entries: Vec<(BudgetEntry, u64)>,
    /// The sum over all other entries.
    pub others: u64,
}

impl OverBudget {
    /// Counts a request, evicting the least recently counted entry if necessary.
    pub(super) fn count(&mut self, entry: &BudgetEntry) {
        let known = self.entries.iter().position(|(own, _)| own == entry);
        let count = known.map_or(0, |at| self.entries.remove(at).1);
        if self.entries.len() >= ENTRIES_MAX {
            self.others += self.entries.remove(0).1;
        }
        self.entries.push((entry.clone(), count + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_entries_take_bounded_memory_and_lose_no_count() {
        let (mut over, kept) = (OverBudget::default(), BudgetEntry::new("kept").unwrap());
        for n in 0..100 {
            over.count(&BudgetEntry::new(&format!("b{n}")).unwrap());
            over.count(&kept);
        }
        assert_eq!((over.entries.len(), over.entries.last()), (ENTRIES_MAX, Some(&(kept, 100))));
        assert_eq!(over.entries.iter().map(|(_, n)| n).sum::<u64>() + over.others, 200);
    }
}
