//! Timed work, which runs at the start of every entry. A tick is an entry that does nothing else.

use crate::caps;
use crate::state::{Entry, State};

impl State {
    /// Runs due and leftover work with up to half of the entry's work allowance. The commands get the rest.
    pub(crate) fn run_due_work(&mut self, entry: &mut Entry) {
        if !self.level().shares_work() {
            // At level 1, leftover work is scheduled at time 0.
            self.run_timed(entry, caps::DUE_WORK_PER_ENTRY_MAX);
            return;
        }

        let share = entry.work_left / 2;
        // Due and leftover work split the share, so that neither starves the other.
        let is_done = self.indexes.left_over.is_empty() && !self.is_sweeping();
        let for_timed = if is_done { share } else { share / 2 };
        let for_resources = self.run_block_timers(entry, for_timed);
        let timed = for_timed - self.run_timed(entry, for_resources);
        let mut left = self.finish_left_over(entry, share - timed);
        left = self.sweep_resets(entry, left);
        left = self.sweep_templates(entry, left);
        left = self.evict_instances(entry, left);
        left = self.sweep_daily_usage(left);
        entry.work_left = entry.work_left - share + left;
    }

    /// Advances due resources in time order. Returns the steps left.
    fn run_timed(&mut self, entry: &mut Entry, mut steps: usize) -> usize {
        while let Some((at, id)) = self.indexes.due.first().copied() {
            if at > entry.now || steps == 0 {
                break;
            }
            // Every visit is charged, which bounds the loop even if a resource has nothing to do.
            steps = self.visit(entry, id, steps).saturating_sub(1);
        }
        steps
    }

    /// Continues leftover work, dividing the steps among several resources. Returns what remains.
    fn finish_left_over(&mut self, entry: &mut Entry, mut steps: usize) -> usize {
        let parts = self.indexes.left_over.len().clamp(1, caps::LEFT_OVER_SHARED_MAX);
        let part = steps.div_ceil(parts);
        for _ in 0..parts {
            let mut next = self.indexes.left_over.first().copied();
            while let Some(id) = next.filter(|_| steps > 0) {
                let given = part.min(steps);
                steps = (steps - given + self.visit(entry, id, given)).saturating_sub(1);
                next = self.indexes.left_over.range(id.next()..).next().copied();
            }
        }
        steps
    }
}
