//! Counts the requests that were over a budget, by its unexpanded entry.

use ratequeue_limiter::{BudgetEntry, caps};

/// Maximum number of entries that are kept apart. It leaves space for some that were removed.
const ENTRIES_MAX: usize = 4 * caps::BUDGETS_MAX;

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
