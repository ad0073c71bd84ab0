//! Brings one copy up to date with a view, and moves its amounts into a report.

use std::sync::Arc;

use crate::caps;
use crate::limit::{Counter, HeldCost, Usage};
use crate::model::copies::{Amount, BudgetReport, BudgetView, LimitView};
use crate::model::level::Level;
use crate::model::renames::old_name;
use crate::model::spec::{LimitSpec, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::copies::{BudgetCopy, Tally};
use crate::state::feedback::pause::{INDEFINITE, PauseState};
use crate::state::resource::{ResourceRecord, Role};

impl ResourceRecord {
    pub(crate) fn copy(&self) -> Option<&BudgetCopy> {
        if let Role::Copy(copy) = &self.sharing.as_ref()?.role { Some(copy) } else { None }
    }

    pub(crate) fn copy_mut(&mut self) -> Option<&mut BudgetCopy> {
        if let Role::Copy(copy) = &mut self.sharing.as_mut()?.role { Some(copy) } else { None }
    }

    /// Borrows the counters of a copy and its reporting state together.
    fn split_copy(&mut self) -> Option<(&mut [Counter], &mut BudgetCopy)> {
        let Role::Copy(copy) = &mut self.sharing.as_mut()?.role else { return None };
        Some((&mut self.counters, copy))
    }

    /// Loads a view into a copy. Returns true if that can affect a decision or a report.
    pub(crate) fn follow(&mut self, view: &BudgetView, now: LogTime, level: Level) -> bool {
        let Some(copy) = self.copy_mut() else { return false };
        let is_current = view.index >= copy.index;
        let mut has_changed = is_current && self.follow_terms(view, now, level);

        let own = self.spec.clone();
        let Some((counters, copy)) = self.split_copy() else { return has_changed };
        let viewed = || view.spec.iter().flat_map(|spec| &spec.limits).zip(&view.limits);
        let limits = own.limits.iter().zip(counters.iter_mut().zip(&mut copy.tallies));
        for ((name, spec), (counter, tally)) in limits {
            // An older view can have other limits.
            let found = viewed().find(|((other, of), _)| *other == name && counts_alike(of, spec));
            // A replica that is partitioned stays at its index, but must still end a period.
            if let Some((_, limit)) = found
                && (is_current || limit.is_predicted)
            {
                let ends_at = now.after_us(limit.ends_at.since_us(view.at));
                let is_early = |(_, end)| end > now.after_ms(caps::CLOCK_SKEW_MS);
                let may_return = level.restores_periods() && counter.period().is_some_and(is_early);
                has_changed |= tally.follow(counter, limit, ends_at, may_return);
            }
        }
        has_changed
    }

    /// Takes the spec and the pause of a view. Returns true if they differ.
    fn follow_terms(&mut self, view: &BudgetView, now: LogTime, level: Level) -> bool {
        let new_spec = view.spec.as_ref().filter(|spec| **spec != self.spec);
        if let Some(spec) = new_spec {
            self.respec_copy(spec, now, level);
        }
        let Some(copy) = self.copy_mut() else { return false };
        let before = (copy.is_gone, copy.paused_until);
        (copy.index, copy.is_gone) = (view.index, view.spec.is_none());
        copy.paused_until = view.paused_until;
        if before == (copy.is_gone, copy.paused_until) {
            return new_spec.is_some();
        }

        self.pause = (view.paused_until > view.at).then(|| {
            let mut pause = Box::<PauseState>::default();
            pause.manual_until = match view.paused_until {
                INDEFINITE => INDEFINITE,
                until => now.after_us(until.since_us(view.at)),
            };
            pause
        });
        true
    }

    /// Keeps the limits that count the same thing as before, and starts the others anew.
    fn respec_copy(&mut self, spec: &Arc<ResourceSpec>, now: LogTime, level: Level) {
        let renamed = self.spec.renamed_at(spec, level);
        let tallies = self.copy().into_iter().flat_map(|copy| &copy.tallies);
        let before: Vec<_> = self.limits().zip(tallies).collect();
        let mut made = self.limits_made;
        let limits = spec.limits.iter().map(|(name, limit)| {
            let name = old_name(&renamed, name);
            let kept = before
                .iter()
                .find(|(old, _)| Some(old.name) == name && counts_alike(old.spec, limit));
            kept.map(|(old, tally)| (old.counter.clone(), **tally)).unwrap_or_else(|| {
                made += 1;
                (Counter::new(made, limit, now, |_| HeldCost(0)), Tally::default())
            })
        });
        let (counters, tallies): (Vec<_>, Vec<_>) = limits.unzip();
        (self.spec, self.counters, self.limits_made) = (spec.clone(), counters.into(), made);
        if let Some(copy) = self.copy_mut() {
            copy.tallies = tallies.into();
        }
    }

    /// Returns true if a copy has amounts or rejections that no report contains.
    pub(crate) fn has_unreported(&self) -> bool {
        self.copy().is_some_and(|copy| {
            let mut limits = self.counters.iter().zip(&copy.tallies);
            copy.rejected > 0 || limits.any(|(counter, tally)| tally.unreported(counter) != 0)
        })
    }

    /// Moves the unreported amounts and rejections of a copy into the open report.
    pub(crate) fn enter_report(&mut self) {
        let Some((counters, copy)) = self.split_copy() else { return };
        copy.in_report = Some(std::mem::take(&mut copy.rejected));
        for (counter, tally) in counters.iter().zip(&mut copy.tallies) {
            // No view will confirm the period of a budget that is gone.
            if let (Usage::Fixed(fixed), true) =
                (&counter.usage, !tally.is_predicted || copy.is_gone)
            {
                (tally.sent, tally.reported) = (tally.unreported(counter), fixed.used);
            }
        }
    }

    /// Takes a copy out of the open report, which a replica at this index has applied.
    pub(crate) fn leave_report(&mut self, index: u64) {
        let Some(copy) = self.copy_mut() else { return };
        (copy.in_report, copy.index) = (None, copy.index.max(index));
        copy.tallies.iter_mut().for_each(|tally| tally.sent = 0);
    }

    /// A copy's part of the open report, unless it is empty.
    pub(crate) fn report(&self) -> Option<BudgetReport> {
        let copy = self.copy()?;
        let sent = self.limits().zip(&copy.tallies).filter(|(_, tally)| tally.sent != 0);
        let amounts = sent.filter_map(|(limit, tally)| {
            Some(Amount {
                limit: limit.name.clone(),
                cost: limit.spec.cost.clone(),
                calendar: limit.spec.calendar()?,
                period: tally.period,
                units: tally.sent,
            })
        });
        let (amounts, rejected): (Vec<_>, _) = (amounts.collect(), copy.in_report?);
        let name = self.name.clone();
        (rejected > 0 || !amounts.is_empty()).then_some(BudgetReport { name, amounts, rejected })
    }
}

impl Tally {
    fn unreported(&self, counter: &Counter) -> i128 {
        let Usage::Fixed(fixed) = &counter.usage else { return 0 };
        i128::from(fixed.used) - i128::from(self.reported)
    }

    /// Takes the period and the usage of a view. Returns true if either differs. `may_return` is true
    /// if the present period has time left, so that a later one may come from a wrong clock.
    fn follow(
        &mut self,
        counter: &mut Counter,
        view: &LimitView,
        ends_at: LogTime,
        may_return: bool,
    ) -> bool {
        let before = *self;
        if self.period.is_some() && view.period > self.period {
            if may_return && self.sent != 0 && !view.is_predicted {
                // The open report must keep its period. Its confirmation brings another view.
                return false;
            }
            // The amounts of a period that is over no longer matter, unless it can return.
            let kept = if may_return { add_signed(0, self.unreported(counter)) } else { 0 };
            *self = Self::default();
            if let Usage::Fixed(fixed) = &mut counter.usage {
                (fixed.generation, fixed.used) = (fixed.generation + 1, kept);
            }
        } else if self.period.is_some()
            && (view.is_predicted || (self.is_predicted && view.period < self.period))
        {
            // The replica is still partitioned, or has yet to catch up.
            return false;
        }

        // An earlier period comes from a corrected clock, and resets nothing, as in the global group.
        (self.period, self.is_predicted) = (view.period, view.is_predicted);
        let unreported = self.unreported(counter);
        if let Usage::Fixed(fixed) = &mut counter.usage {
            fixed.ends_at = ends_at;
            if self.sent == 0 {
                (fixed.used, self.reported) = (add_signed(view.used, unreported), view.used);
            }
        }
        *self != before
    }
}

/// Returns true if usage under one limit is also usage under the other.
pub(super) fn counts_alike(one: &LimitSpec, other: &LimitSpec) -> bool {
    one.cost == other.cost && one.calendar() == other.calendar()
}

/// Adds an amount to a usage, which stops at zero.
pub(crate) fn add_signed(used: u64, units: i128) -> u64 {
    u64::try_from(units.saturating_add(used.into()).max(0)).unwrap_or(u64::MAX)
}
