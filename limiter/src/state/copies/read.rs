//! The reads from which a node builds views, confirmations and reports.

use std::borrow::Cow;
use std::sync::Arc;

use crate::caps;
use crate::limit::Counter;
use crate::model::budget_entry::BudgetEntry;
use crate::model::calendar::Calendar;
use crate::model::command::Acquire;
use crate::model::copies::{BudgetView, ChargeBudgets, LimitView};
use crate::model::edit::Edit;
use crate::model::hash::stored_of;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::name::{Placement, ResourceName};
use crate::model::outcome::{LimitUsage, ResourceUsage, ResourceView};
use crate::model::payer::Payer;
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::resource::{ResourceRecord, Role};

/// Returns the number and the remaining milliseconds of the period that is current some milliseconds
/// after the end of another. The core knows no dates.
pub type LaterPeriod = fn(&Calendar, i64, u64) -> Option<(i64, u64)>;

/// A position in the queue of a resource, for [`State::waiter_budgets`].
#[derive(Debug, Clone)]
pub struct QueueCursor {
    resource: ResourceId,
    from: (u8, LeaseSeq),
    entries: Vec<BudgetEntry>,
}

/// Reads in the global group.
impl State {
    /// The view of a budget at log time `at`. `index` is the last entry that was applied.
    #[must_use]
    pub fn budget_view(
        &self,
        name: &ResourceName,
        index: u64,
        at: LogTime,
        later: LaterPeriod,
    ) -> BudgetView {
        let found = self.find_current(name).map(|(_, record)| record);
        let template =
            || self.template_for(name.as_str()).filter(|_| self.has_instance_space(name));
        let spec = found.as_ref().map(|record| &record.spec).or_else(|| Some(&template()?.spec));
        let spec = spec.filter(|spec| spec.regional_copies);
        let found = found.as_ref().filter(|_| spec.is_some());

        let limits = spec.iter().flat_map(|spec| spec.limits.values()).enumerate();
        let limits = limits.map(|(nth, limit)| {
            let counter = found.and_then(|record| record.counters.get(nth));
            let used = counter.map_or(0, |counter| counter.used(limit.rule, at));
            let unknown = LimitView { period: None, is_predicted: false, ends_at: at, used };
            let Some(calendar) = limit.calendar() else { return unknown };
            let Some(current) = self.periods().get(&calendar) else { return unknown };
            let overdue_ms = at.since_us(current.ends_at) / 1000;
            let number = current.number.filter(|_| overdue_ms >= caps::PERIOD_OVERDUE_MS);
            match number.and_then(|number| later(&calendar, number, overdue_ms)) {
                Some((number, left_ms)) => LimitView {
                    period: Some(number),
                    is_predicted: true,
                    ends_at: at.after_ms(left_ms),
                    used: 0,
                },
                None => LimitView { period: current.number, ends_at: current.ends_at, ..unknown },
            }
        });
        let paused_until = found.map(|record| record.paused_until()).filter(|until| *until > at);
        BudgetView {
            name: name.clone(),
            index,
            at,
            spec: spec.cloned(),
            paused_until: paused_until.unwrap_or_default(),
            limits: limits.collect(),
        }
    }

    /// The number of a region's last report that has been applied, or 0.
    #[must_use]
    pub fn last_report_of(&self, region: &str) -> u64 {
        self.records.meta.receipts.get(region).map_or(0, |(number, _)| *number)
    }
}

/// Reads in a region.
impl State {
    /// The budgets of an acquire that this group does not define, so that they may be global.
    #[must_use]
    pub fn foreign_budgets(&self, acquire: &Acquire) -> Vec<ResourceName> {
        let mut names = Vec::new();
        for member in acquire.members() {
            let Some(spec) = self.spec_of(member) else { continue };
            for (entry, _) in spec.budget_entries() {
                let name = self.foreign_budget(entry, Payer::of(acquire));
                names.extend(name.filter(|name| !names.contains(name)));
            }
        }
        names
    }

    /// The spec that applies to a name now. An instance may be packed, or may have missed a change, so
    /// its template stands in for it.
    fn spec_of(&self, name: &ResourceName) -> Option<Cow<'_, Arc<ResourceSpec>>> {
        let id = self.find_resource(name);
        match id.and_then(|id| self.records.resources.get(id)).filter(|it| it.instance().is_none())
        {
            Some(found) if self.missed_change(found).is_none() => Some(Cow::Borrowed(&found.spec)),
            Some(_) => Some(Cow::Owned(self.current(id?)?.spec.clone())),
            None => Some(Cow::Borrowed(&self.template_for(name.as_str())?.spec)),
        }
    }

    fn foreign_budget(&self, entry: &BudgetEntry, payer: Payer<'_>) -> Option<ResourceName> {
        let name = payer.budget(entry)?.ok().filter(|name| !self.defines(name))?;
        ResourceName::new(&name).ok()
    }

    /// Returns true if a resource or a template of this group has the name.
    #[must_use]
    pub fn defines(&self, name: &str) -> bool {
        self.find_named(name).is_some() || self.template_for(name).is_some()
    }

    /// The queues of the resources with budgets. O(resources with leases).
    #[must_use]
    pub fn queues_with_budgets(&self) -> Vec<QueueCursor> {
        let busy = self.indexes.due.iter().map(|(_, id)| *id);
        self.queues(busy, |spec| spec.budget_entries().map(|(entry, _)| entry.clone()).collect())
    }

    /// The queues that an edit may give new budgets, with those budgets. It errs toward more budgets,
    /// which cost only a copy.
    #[must_use]
    pub fn queues_edited_by(&self, edit: &Edit) -> Vec<QueueCursor> {
        let name = &edit.resource;
        let pattern = edit.change.pattern().or_else(|| self.template_named(name)?.pattern());
        let own = self.template_named(name).and_then(|record| record.own());
        let plan = edit.change.plan().or(own.and_then(|own| own.plan.as_ref()));
        let above = self.template_above(name, pattern).map(|it| &*it.record);
        let inherited = plan.and_then(|plan| self.template_named(plan)).into_iter().chain(above);
        let mut entries = edit.change.budgets();
        entries.extend(inherited.flat_map(|it| it.spec.budget_entries()).map(|(it, _)| it.clone()));

        let is_reached = |id: &ResourceId| {
            self.records.resources.get(*id).is_some_and(|record| {
                pattern.is_some_and(|it| record.name.as_str().starts_with(it.prefix()))
                    || record.own().is_some_and(|own| own.plan.is_some())
            })
        };
        if !name.is_template() || entries.is_empty() {
            return self.queues(self.find_resource(name), |_| entries.clone());
        }
        self.queues(self.indexes.due.iter().map(|(_, id)| *id).filter(is_reached), |_| {
            entries.clone()
        })
    }

    fn queues(
        &self,
        resources: impl IntoIterator<Item = ResourceId>,
        entries: impl Fn(&ResourceSpec) -> Vec<BudgetEntry>,
    ) -> Vec<QueueCursor> {
        let queues = resources.into_iter().filter_map(|id| {
            let resource = self.records.resources.get(id).filter(|it| it.live.queue.kept() > 0)?;
            let entries = Some(entries(&resource.spec)).filter(|all| !all.is_empty())?;
            Some(QueueCursor { resource: id, from: (0, LeaseSeq::FIRST), entries })
        });
        queues.collect()
    }

    /// The foreign budgets of up to `max` waiters, and the position to continue from, if any.
    #[must_use]
    pub fn waiter_budgets(
        &self,
        cursor: QueueCursor,
        max: usize,
    ) -> (Vec<ResourceName>, Option<QueueCursor>) {
        let (priority, seq) = cursor.from;
        let waiters = self.live(cursor.resource).queue.kept_from(priority, seq);
        let mut waiters = waiters.filter_map(|seq| Some((seq, self.records.leases.get(seq)?)));
        let mut names = Vec::new();
        for (_, lease) in waiters.by_ref().take(max) {
            let name = |entry| self.foreign_budget(entry, lease.payer());
            names.extend(cursor.entries.iter().filter_map(name));
        }
        let from = waiters.next().map(|(seq, lease)| (lease.priority, seq));
        (names, from.map(|from| QueueCursor { from, ..cursor }))
    }

    /// The copies whose period is over, and which a lease can still correct. A release brings no view,
    /// so its excess would count in that period. O(budgets with leases).
    #[must_use]
    pub fn ended_copies(&self, now: LogTime) -> Vec<ResourceName> {
        let charged =
            self.indexes.bills.charged.keys().filter_map(|id| self.records.resources.get(*id));
        let ended = charged.filter(|it| it.copy().is_some()).filter(|copy| {
            copy.counters.iter().filter_map(Counter::period).any(|(_, ends_at)| ends_at <= now)
        });
        ended.map(|copy| copy.name.clone()).collect()
    }

    /// Returns true if a view would create a copy, change it, or keep it from expiring soon.
    /// `is_confirmed` means that the view comes with the confirmation of the open report.
    #[must_use]
    pub fn needs_view(&self, view: &BudgetView, is_confirmed: bool, now: LogTime) -> bool {
        let found = self.find_copy(view.name.as_str());
        let Some(resource) = found.and_then(|id| self.records.resources.get(id)) else {
            return view.spec.is_some();
        };
        let mut record = (*resource.record).clone();
        if is_confirmed {
            record.leave_report(view.index);
            if self.confirmation_disproves(now) {
                record.drop_predictions(view);
            }
        }
        let renewed = record.copy().map_or(now, |copy| copy.renewed);
        let is_old = !is_confirmed && now.since_us(renewed) > caps::COPY_KEPT_US / 2;
        record.follow(view, now, self.level()) || (is_old && view.spec.is_some())
    }

    /// The number of the open report, if any.
    #[must_use]
    pub fn open_report(&self) -> Option<u64> {
        let reports = self.records.meta.reports;
        reports.opened.map(|_| reports.number)
    }

    /// The time for which the open report has been unconfirmed, or 0, in microseconds.
    #[must_use]
    pub fn report_age_us(&self, now: LogTime) -> u64 {
        now.since_us(self.records.meta.reports.opened.unwrap_or(now))
    }

    /// The open report, as a command for the global group.
    #[must_use]
    pub fn report(&self, region: &Placement) -> Option<ChargeBudgets> {
        let number = self.open_report()?;
        let copies = self.indexes.copies.in_report.iter();
        let budgets = copies.filter_map(|id| self.records.resources.get(*id)?.report()).collect();
        Some(ChargeBudgets { region: region.clone(), number, budgets })
    }

    /// The budgets in the open report.
    #[must_use]
    pub fn reported_budgets(&self) -> Vec<ResourceName> {
        let copies = self.indexes.copies.in_report.iter();
        copies.filter_map(|id| self.records.resources.name(*id).cloned()).collect()
    }

    /// The entry of the oldest change to a copy that no report contains yet, if any.
    #[must_use]
    pub fn oldest_unreported(&self) -> Option<u64> {
        self.indexes.copies.changed.first().map(|(index, _)| *index)
    }

    /// The names of all copies.
    pub fn copies(&self) -> impl ExactSizeIterator<Item = &ResourceName> {
        self.indexes.copies.names.keys()
    }

    /// The definition and the usage of a copy that requests can use.
    #[must_use]
    pub fn copy_of(&self, name: &ResourceName) -> Option<(ResourceView, ResourceUsage)> {
        let (resource, now) =
            (self.records.resources.get(self.usable_copy(name.as_str())?)?, self.now());
        let limits = resource.limits().map(|limit| limit.view(now)).collect();
        let usage = ResourceUsage { paused: resource.paused(now), limits, ..Default::default() };
        Some((resource.view(now), usage))
    }

    /// The spec and the usage that a request would find in a copy, if it came with this view. `None` if
    /// it would find no copy.
    #[must_use]
    pub fn copy_after(
        &self,
        view: &BudgetView,
        now: LogTime,
    ) -> Option<(Arc<ResourceSpec>, Vec<LimitUsage>)> {
        let mut record = match self.find_copy(view.name.as_str()) {
            Some(id) => (*self.records.resources.get(id)?.record).clone(),
            None if view.index < self.records.meta.reports.floor => return None,
            None => {
                ResourceRecord::without_limits(view.name.clone(), 0, Role::Copy(Box::default()))
            }
        };
        record.follow(view, now, self.level());
        let is_usable = !record.copy()?.is_gone && !self.defines(view.name.as_str());
        let limits = record.limits().map(|limit| limit.view(now)).collect();
        is_usable.then(|| (record.spec.clone(), limits))
    }
}

impl BudgetView {
    /// Removes from `views` as many as fit one command, and returns them.
    pub fn take_batch(views: &mut Vec<Self>) -> Vec<Self> {
        let mut bytes = 0;
        let fitting = views.iter().rev().take(caps::SYNC_BUDGETS_MAX).take_while(|view| {
            bytes += stored_of(view).bytes as usize;
            bytes <= caps::SYNC_BYTES_MAX
        });
        let count = fitting.count();
        views.split_off(views.len() - count)
    }
}
