//! The commands that keep global budgets and their regional copies in step. `state/copies/mod.rs`
//! describes the protocol.

use crate::caps;
use crate::limit::Usage;
use crate::model::copies::{Amount, BudgetReport, BudgetView, ChargeBudgets, Receipt, SyncBudgets};
use crate::model::event::{BudgetEvent, EventKind};
use crate::model::hash::stored_of;
use crate::model::ids::ResourceId;
use crate::model::name::LimitName;
use crate::model::outcome::{Outcome, Reply};
use crate::model::spec::LimitSpec;
use crate::state::copies::follow::add_signed;
use crate::state::resource::{ResourceRecord, Role};
use crate::state::store::records::RecordKey;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The region's side.
impl State {
    pub(crate) fn sync_budgets(&mut self, entry: &mut Entry, sync: SyncBudgets) -> Outcome {
        let SyncBudgets { receipt, views } = sync;
        let is_applied = |it: &Receipt| self.open_report().is_some_and(|open| open <= it.number);
        let confirmation = receipt.filter(is_applied);
        if let Some(Receipt { index, .. }) = confirmation {
            let disproves = self.confirmation_disproves(entry.now);
            self.close_report(index)?;
            if disproves {
                self.drop_predictions(&views)?;
            }
        }
        self.load_views(entry, views)?;
        // Only a connected region evicts, so that the floor cannot pass a partitioned replica.
        if confirmation.is_some() {
            self.evict_copies(entry)?;
        }
        if let Some(receipt) = receipt.filter(|_| self.open_report().is_none()) {
            self.start_report(entry, receipt.number)?;
        }
        Ok(Reply::Noted)
    }

    fn drop_predictions(&mut self, views: &[BudgetView]) -> Result<(), InvariantViolation> {
        for view in views {
            let Some(id) = self.find_copy(view.name.as_str()) else { continue };
            self.records.edit_resource(id)?.drop_predictions(view);
        }
        Ok(())
    }

    /// Creates or updates the copy of each view.
    pub(crate) fn load_views(
        &mut self,
        entry: &mut Entry,
        views: Vec<BudgetView>,
    ) -> Result<(), InvariantViolation> {
        let level = self.level();
        for mut view in views {
            let found = self.find_copy(view.name.as_str());
            let Some(id) = found.or_else(|| self.create_copy(entry, &view)) else { continue };
            view.spec = view.spec.map(|spec| self.specs.share(spec));
            let has_changed = self.edit_copy(id, |record| {
                let has_changed = record.follow(&view, entry.now, level);
                record.copy_mut().into_iter().for_each(|copy| copy.renewed = entry.now);
                has_changed
            })?;
            // A new copy causes a report even if it is never charged, because confirmations evict.
            if found.is_none() {
                self.mark_changed(entry, id)?;
            }
            if has_changed {
                self.emit_synced(entry, id, 0)?;
            }
        }
        Ok(())
    }

    fn create_copy(&mut self, entry: &Entry, view: &BudgetView) -> Option<ResourceId> {
        let is_allowed = view.spec.is_some()
            && view.index >= self.records.meta.reports.floor
            && self.has_copy_space()
            && !self.defines(view.name.as_str());
        let create = || self.create_resource(entry, view.name.clone(), Role::Copy(Box::default()));
        is_allowed.then(create)?.ok()
    }

    /// Edits a copy, and keeps it listed.
    fn edit_copy<T>(
        &mut self,
        id: ResourceId,
        change: impl FnOnce(&mut ResourceRecord) -> T,
    ) -> Result<T, InvariantViolation> {
        let (record, index) = (self.records.edit_resource(id)?, &mut self.indexes.copies);
        record.copy().into_iter().for_each(|copy| index.unlist(id, copy));
        let result = change(record);
        record.copy().into_iter().for_each(|copy| index.list(id, copy));
        Ok(result)
    }

    /// Has a budget reported, if it is a copy.
    pub(crate) fn mark_changed(
        &mut self,
        entry: &Entry,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        if self.records.resource(id)?.copy().is_none_or(|copy| copy.changed.is_some()) {
            return Ok(());
        }
        self.edit_copy(id, |record| {
            record.copy_mut().into_iter().for_each(|copy| copy.changed = Some(entry.index));
        })
    }

    /// Counts the requests that copies have rejected in an entry, for their next report.
    pub(crate) fn count_rejections(&mut self, entry: &Entry) -> Result<(), InvariantViolation> {
        if self.indexes.copies.names.is_empty() {
            return Ok(());
        }
        for name in entry.events.iter().filter_map(|event| event.kind.rejecting_budget()) {
            let Some(id) = self.usable_copy(name) else { continue };
            self.records.edit_resource(id)?.copy_mut().into_iter().for_each(|it| it.rejected += 1);
            self.mark_changed(entry, id)?;
        }
        Ok(())
    }

    /// Opens a report with the copies that have waited longest, if there are any.
    fn start_report(&mut self, entry: &Entry, receipt: u64) -> Result<(), InvariantViolation> {
        if self.oldest_unreported().is_none() {
            return Ok(());
        }
        let reports =
            &mut self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).reports;
        // The receipt is ahead after a restore, or if a removed region had the same name.
        reports.number = reports.number.max(receipt).saturating_add(1);
        reports.opened = Some(entry.now);

        let oldest = self.indexes.copies.changed.iter().take(caps::SYNC_BUDGETS_MAX);
        let mut bytes = 0;
        for id in oldest.map(|(_, id)| *id).collect::<Vec<_>>() {
            // A record is larger than its part of the report, and than its view in the confirmation.
            bytes += stored_of(&*self.records.resource(id)?.record).bytes as usize;
            if bytes > caps::SYNC_BYTES_MAX {
                break;
            }
            self.edit_copy(id, |record| {
                record.enter_report();
                let changed = record.has_unreported().then_some(entry.index);
                if let Some(copy) = record.copy_mut() {
                    (copy.changed, copy.renewed) = (changed, entry.now);
                }
            })?;
        }
        Ok(())
    }

    fn close_report(&mut self, index: u64) -> Result<(), InvariantViolation> {
        self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).reports.opened = None;
        for id in self.indexes.copies.in_report.clone() {
            self.edit_copy(id, |record| record.leave_report(index))?;
        }
        Ok(())
    }

    /// Evicts expired copies, twice as many as one report can contain.
    fn evict_copies(&mut self, entry: &Entry) -> Result<(), InvariantViolation> {
        for _ in 0..2 * caps::SYNC_BUDGETS_MAX {
            let first = self.indexes.copies.idle.first();
            let expired = first.filter(|(at, _)| entry.now.since_us(*at) >= caps::COPY_KEPT_US);
            let Some(&(_, id)) = expired else { break };
            if self.indexes.bills.charged.contains(&id) {
                self.edit_copy(id, |record| {
                    record.copy_mut().into_iter().for_each(|copy| copy.renewed = entry.now);
                })?;
                continue;
            }
            let record = self.records.resource(id)?;
            let index = record.copy().map_or(0, |copy| copy.index);
            self.indexes.remove_resource(id, record);
            self.remove_resource(id);
            let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
            meta.reports.floor = meta.reports.floor.max(index);
        }
        Ok(())
    }

    fn emit_synced(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        rejected: u64,
    ) -> Result<(), InvariantViolation> {
        let budget = self.records.resource(id)?;
        let fixed = budget.limits().filter(|limit| limit.counter.period().is_some());
        let used = fixed.map(|it| (it.name.clone(), it.counter.used(it.spec.rule, entry.now)));
        let synced = BudgetEvent::Synced { used: used.collect(), rejected };
        entry.emit(budget, EventKind::Budget(synced));
        if budget.has_waiting() {
            self.touch(id);
        }
        Ok(())
    }
}

/// The global group's side.
impl State {
    pub(crate) fn charge_report(&mut self, entry: &mut Entry, report: ChargeBudgets) -> Outcome {
        let ChargeBudgets { region, number, budgets } = report;
        if number <= self.last_report_of(region.as_str()) {
            return Ok(Reply::Noted);
        }
        let receipts =
            &mut self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).receipts;
        receipts.insert(region, (number, entry.now));
        if receipts.len() > caps::RECEIPTS_MAX {
            let oldest = receipts.iter().min_by_key(|(_, (_, at))| *at);
            oldest.map(|(region, _)| region.clone()).map(|region| receipts.remove(&region));
        }

        for BudgetReport { name, amounts, rejected } in budgets {
            let found = match self.find_resource(&name) {
                Some(id) => self.reach_budget(entry, id)?.then_some(id),
                None => None,
            };
            // A region has admitted the tenant already, so the bound on instances does not apply.
            let Some(id) = found.or_else(|| self.create_instance(entry, &name).ok()) else {
                continue;
            };
            let amounts = self.follow_renames(id, amounts)?;
            for amount in amounts {
                self.add_amount(entry, id, &amount)?;
            }
            self.emit_synced(entry, id, rejected)?;
        }
        Ok(Reply::Noted)
    }

    /// Gives the amounts of renamed limits their new names. A region may report before it learns them.
    fn follow_renames(
        &self,
        id: ResourceId,
        mut amounts: Vec<Amount>,
    ) -> Result<Vec<Amount>, InvariantViolation> {
        if !self.level().keeps_renamed_counters() {
            return Ok(amounts);
        }
        let budget = self.records.resource(id)?;
        let spec = &budget.spec;
        let is_unreported = |(name, limit): &(&LimitName, &LimitSpec)| {
            amounts.iter().all(|it| it.limit != **name || !it.counts_in(limit))
        };
        let mut unreported: Vec<_> = spec.lasting_limits().filter(is_unreported).collect();
        // A renamed limit has an older counter than one that was added since.
        let counter = |name| budget.limits().find(|it| it.name == name).map(|it| it.counter.id);
        unreported.sort_by_key(|(name, _)| counter(*name));
        for amount in &mut amounts {
            if spec.limits.get(&amount.limit).is_none_or(|limit| !amount.counts_in(limit))
                && let Some(nth) = unreported.iter().position(|(_, it)| amount.counts_in(it))
            {
                amount.limit = unreported.remove(nth).0.clone();
            }
        }
        Ok(amounts)
    }

    /// Adds an amount without the cap on debt, because later refunds would otherwise reopen a budget
    /// that is overspent.
    fn add_amount(
        &mut self,
        entry: &Entry,
        id: ResourceId,
        amount: &Amount,
    ) -> Result<(), InvariantViolation> {
        let current = self.periods().get(&amount.calendar);
        let mut earlier = None;
        if let Some((current, own)) = current.zip(amount.period)
            && current.number.is_some_and(|number| number != own)
        {
            // The period is over, unless a wrong clock has ended it, or had begun it.
            let Some(generation) = current.left_counts_from(own, entry.now) else { return Ok(()) };
            earlier =
                current.horizon().filter(|it| generation < it.counts_from).zip(Some(generation));
        }
        let mut limits = self.records.edit_resource(id)?.limits_mut();
        let found =
            limits.find(|limit| *limit.name == amount.limit && amount.counts_in(limit.spec));
        let Some(mut limit) = found else { return Ok(()) };
        if let (Some((horizon, generation)), Usage::Fixed(fixed)) =
            (earlier, &mut limit.counter.usage)
        {
            let units = fixed.earlier_mut(generation, horizon);
            units.into_iter().for_each(|units| *units = add_signed(*units, amount.units));
        } else if let Ok(units) = u64::try_from(amount.units) {
            limit.charge(units, entry.now);
        } else if let Usage::Fixed(fixed) = &mut limit.counter.usage {
            fixed.used = add_signed(fixed.used, amount.units);
        }
        Ok(())
    }
}
