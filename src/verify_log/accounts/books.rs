//! Passes the events and reports of an entry to the bills, the balances and the daily rows.

use std::collections::{BTreeSet, HashMap, VecDeque};

use ratequeue_limiter::{
    Acquire, BlockEvent, BudgetEvent, Command, Corrections, Event, EventKind, Extend, GrantPath,
    LEVEL_EDITS, LeaseId, LeaseState, LimitName, Load, Refusal, Release, ResourceName, State,
};
use ratequeue_raft::Replayed;

use super::balance::Balances;
use super::bill::Bill;
use super::charge::Charge;
use super::daily::{Change, Daily, Sums, Table};
use super::dropped::{Dropped, Rows};
use super::entry::Entry;
use super::measure::Measure;
use super::rejections;
use super::request::Request;
use super::terms::{self, Terms};
use super::usage::{Kind, Report, Usage};
use crate::verify_log::limit::Held;

/// The recounts, and the breaches of the present entry.
#[derive(Debug, Default)]
pub struct Books {
    group: String,
    pub balances: Balances,
    pub bills: HashMap<LeaseId, Bill>,
    /// The number of bills at which those of evicted leases are dropped.
    prune_at: usize,
    daily: Daily,
    monthly: Daily,
    dropped: Dropped,
    pub terms: Terms,
    /// The rejected acquires of the present entry whose events have yet to come.
    pub rejected: VecDeque<Acquire>,
    /// The leases that the present entry concerns.
    touched: BTreeSet<LeaseId>,
    breaches: Vec<(ResourceName, String)>,
}

impl Books {
    pub fn new(group: &str, state: &State) -> Self {
        let [daily, monthly] = [Table::Daily, Table::Monthly].map(|table| Daily::new(table, state));
        Self {
            group: group.to_owned(),
            daily,
            monthly,
            dropped: Dropped::new(state),
            ..Self::default()
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern only the balances")]
    pub fn take(&mut self, entry: Entry<'_>, event: &Event, held: &HashMap<LeaseId, Held>) {
        let mut granted = None;
        match &event.kind {
            EventKind::Granted { lease, path, .. } if *path != GrantPath::Adopted => {
                self.grant(entry, &event.resource, *lease, path.is_fast());
            }
            EventKind::Budget(BudgetEvent::Charged { lease, charged, is_over }) => {
                let wrong = self.charge(entry, event, *lease, charged, *is_over);
                self.blame(&event.resource, *lease, wrong);
            }
            EventKind::Budget(BudgetEvent::Corrected { lease, corrections }) => {
                granted = self.bills.get(lease).map(|bill| bill.granted);
                self.correct(entry, &event.resource, *lease, corrections);
            }
            EventKind::Ended { lease, .. } => {
                granted = held.get(lease).map(|held| held.granted);
                self.dropped.end(*lease);
            }
            EventKind::LimitsChanged { .. } => {
                for lease in held.keys() {
                    self.bills.entry(*lease).and_modify(|bill| bill.rows = None);
                }
            }
            EventKind::Deleted if entry.state.feature_level() >= LEVEL_EDITS => {
                self.dropped.expect(&event.resource, held.keys().copied());
                // The name is in use again, so `held` may lack the leases of its former resource.
                if entry.exists(&event.resource) {
                    self.daily.add_to_unknown_lane(&event.resource);
                    self.monthly.add_to_unknown_lane(&event.resource);
                }
            }
            EventKind::Block(BlockEvent::SettledLate { .. }) => {
                self.daily.add_to_unknown_lane(&event.resource);
                self.monthly.add_to_unknown_lane(&event.resource);
            }
            _ => {}
        }
        let wrong = self.check_rejection(entry, event, held);
        self.breaches.extend(wrong.map(|detail| (event.resource.clone(), detail)));
        self.balances.take(entry, event, granted.unwrap_or(entry.state.now()));
    }

    pub fn finish(&mut self, entry: Entry<'_>, replayed: &Replayed) -> Vec<(ResourceName, String)> {
        if replayed.commands.iter().any(|command| matches!(command, Command::RaiseLevel(_))) {
            self.bills.values_mut().for_each(Bill::forget_usage);
            self.daily.restart_if(true);
        }
        if replayed.commands.iter().any(|command| matches!(command, Command::DeleteUsage(_))) {
            self.bills.values_mut().for_each(Bill::forget_day);
            self.daily.restart_if(true);
        }
        self.apply_reports(entry, replayed);
        self.count_dropped(entry);
        for lease in std::mem::take(&mut self.touched) {
            self.check_bill(entry, lease);
        }
        if self.bills.len() > self.prune_at {
            self.bills.retain(|lease, _| entry.state.request(*lease).is_some());
            self.prune_at = 2 * self.bills.len();
        }
        self.terms.finish(entry.state);
        let breaches = std::mem::take(&mut self.breaches);
        self.monthly.restart_if(self.daily.restarts());
        let [daily, monthly] =
            [&mut self.daily, &mut self.monthly].map(|it| it.finish(entry.state));
        [breaches, self.balances.finish(entry), daily, monthly].concat()
    }

    fn blame(
        &mut self,
        name: &ResourceName,
        lease: LeaseId,
        wrong: impl IntoIterator<Item = String>,
    ) {
        let describe = |wrong| (name.clone(), format!("the lease {}.{lease} {wrong}", self.group));
        self.breaches.extend(wrong.into_iter().map(describe));
    }

    fn grant(&mut self, entry: Entry<'_>, resource: &ResourceName, lease: LeaseId, is_fast: bool) {
        let spec = entry.spec(resource);
        if spec.is_none() && entry.state.feature_level() >= LEVEL_EDITS {
            // The entry may also delete the resource, whose ledger then never holds the lease.
            self.dropped.expect(resource, std::iter::once(lease));
        }
        if spec.as_ref().is_some_and(|spec| !spec.is_billed() && spec.usage_days == 0) {
            return;
        }
        // The permits of a block that is older than the budgets or prices are not billed.
        let spec = spec.filter(|spec| !(is_fast && spec.is_billed()));
        let view = entry.state.lease(lease, entry.state.now());
        let (load, lane) = view.map(|view| (view.load, view.lane)).unzip();
        let terms = self.terms.get(lease, entry.state);
        let is_paid = terms.map(|terms| terms.paid.is_some()).or(is_fast.then_some(false));
        let known = load.zip(spec.as_deref()).zip(is_paid);
        let usage = known.map(|((load, spec), is_paid)| Usage::new(entry, load, spec, is_paid));
        let mut bill = Bill::new(entry, resource, usage);
        bill.rows = spec.zip(lane).map(|(spec, lane)| Rows::new(&spec, lane));
        self.bills.insert(lease, bill);
        self.touched.insert(lease);
    }

    fn charge(
        &mut self,
        entry: Entry<'_>,
        Event { resource: budget, standing, .. }: &Event,
        lease: LeaseId,
        charged: &[(LimitName, u64)],
        is_over: bool,
    ) -> Option<String> {
        let foreign = || Some(format!("was charged to {budget}, which its grant does not name"));
        let bill = self.bills.get_mut(&lease).filter(|bill| bill.index == entry.index);
        let Some(bill) = bill else { return foreign() };
        if bill.charges.iter().any(|charge| charge.budget == *budget) {
            return Some(format!("was charged to {budget} twice"));
        }
        bill.charges.push(Charge::new(entry, budget, charged));

        let (view, spec) =
            (entry.state.lease(lease, entry.state.now())?, entry.spec(&bill.resource)?);
        let terms = self.terms.get(lease, entry.state);
        let request = Request::of(&view, &spec, terms.as_ref());
        let is_enforced = request.names(&spec.budgets, budget);
        let mut reasons = || rejections::reasons(entry, &mut self.balances, request, budget);
        if terms.is_none() {
            bill.charges.last_mut()?.recount(entry, request, is_over)
        } else if !is_enforced && !request.names(&spec.shadow_budgets, budget) {
            foreign()
        } else if is_over && is_enforced {
            Some(format!("was granted over the enforced budget {budget}"))
        } else if is_over && reasons().is_some_and(|reasons| reasons.is_empty()) {
            Some(format!("was counted as over the shadow budget {budget} without cause"))
        } else if !is_over && standing.is_some_and(|counts| counts.queue_depth > 0) {
            Some(format!("overtook the waiters of {budget}"))
        } else {
            bill.charges.last_mut()?.recount(entry, request, is_over)
        }
    }

    fn correct(
        &mut self,
        entry: Entry<'_>,
        budget: &ResourceName,
        lease: LeaseId,
        made: &Corrections,
    ) {
        self.touched.insert(lease);
        let is_charged = if let Some(bill) = self.bills.get_mut(&lease) {
            let charge = bill.charges.iter_mut().find(|charge| charge.budget == *budget);
            charge.map(|charge| charge.correct(made)).is_some()
                && !entry.was_deleted_after(budget, bill.index)
        } else {
            // A lease that expired before the checkpoint can still be corrected.
            let view = entry.state.lease(lease, entry.state.now());
            (made.refunded.is_empty() || entry.knows_endings())
                && view.is_none_or(|view| view.state() == LeaseState::Expired)
        };
        let wrong = || format!("corrected {budget}, where it has no open charge");
        self.blame(budget, lease, (!is_charged).then(wrong));
    }

    fn check_rejection(
        &mut self,
        entry: Entry<'_>,
        Event { resource, kind, .. }: &Event,
        held: &HashMap<LeaseId, Held>,
    ) -> Option<String> {
        let balances = &mut self.balances;
        if let EventKind::Ended { lease, rejection: Some(reason), details: Some(details), .. } =
            kind
        {
            let (view, spec) =
                (entry.state.lease(*lease, entry.state.now())?, entry.spec(resource)?);
            let fault = (details.budget.as_deref()?, *reason);
            let terms = self.terms.get(*lease, entry.state)?;
            let request = Request::of(&view, &spec, Some(&terms));
            return rejections::by_budget(entry, balances, request, fault);
        }
        let EventKind::Refused { budget, rejection, .. } = kind else { return None };
        let acquire = rejections::is_judged(kind).then(|| self.rejected.pop_front())??;
        let (Acquire { load, lane, metadata, .. }, spec) = (&acquire, entry.spec(resource)?);
        let terms = Some(&terms::of(&acquire, entry.state.feature_level()));
        let request = Request { resource, spec: &spec, load, lane: lane.as_ref(), metadata, terms };
        match budget {
            Some(budget) => rejections::by_budget(entry, balances, request, (budget, *rejection)),
            None => rejections::early(entry, balances, (request, &acquire), held),
        }
    }

    /// Applies the extends of an entry, then its ends, and then the releases of expired leases. For
    /// one lease, no other order is possible.
    fn apply_reports(&mut self, entry: Entry<'_>, replayed: &Replayed) {
        let (mut releases, mut late) = (HashMap::new(), Vec::new());
        for (command, outcome) in replayed.commands.iter().zip(&replayed.applied.outcomes) {
            if let (Command::Extend(Extend { lease, used, feedback, .. }), Ok(_)) =
                (command, outcome)
                && let Some(bill) = self.bills.get_mut(lease)
            {
                let (used, outcome) = (used.as_ref(), feedback.outcome);
                bill.report(
                    entry,
                    Report { used, outcome, kind: Kind::Extend, ..Report::default() },
                );
                self.touched.insert(*lease);
            } else if let Command::Release(Release {
                lease,
                used,
                feedback,
                billed,
                basis,
                details,
                ..
            }) = command
            {
                let (used, billed) = (used.as_ref(), billed.as_ref());
                let report = Report {
                    used,
                    billed,
                    outcome: feedback.outcome,
                    basis: *basis,
                    details: details.as_deref(),
                    kind: Kind::Release,
                };
                if outcome.is_ok() {
                    releases.entry(*lease).or_insert(report);
                } else if *outcome == Err(Refusal::LeaseExpired) {
                    late.push((*lease, report));
                }
            }
        }
        replayed.applied.events.iter().for_each(|event| self.end(entry, event, &mut releases));
        // The remaining releases are retries, which add nothing.
        releases.into_keys().for_each(|lease| self.count(entry, lease, Some(Change::default())));
        for (lease, report) in late {
            let excess = self.bills.get_mut(&lease).and_then(|it| it.release_late(entry, report));
            self.touched.insert(lease);
            self.count(entry, lease, excess);
        }
    }

    fn end(
        &mut self,
        entry: Entry<'_>,
        event: &Event,
        releases: &mut HashMap<LeaseId, Report<'_>>,
    ) {
        let EventKind::Ended { lease, load, state, used, details, .. } = &event.kind else {
            return;
        };
        let details = details.as_deref().cloned().unwrap_or_default();
        let release = releases.remove(lease).unwrap_or_default();
        if let Some(bill) = self.bills.get_mut(lease) {
            let wrong = bill.end(entry, release, *state, *used, &details);
            self.blame(&event.resource, *lease, wrong);
            self.touched.insert(*lease);
        }
        let counts =
            matches!(state, LeaseState::Released | LeaseState::Expired) && !details.is_waived;
        let measure = match entry.knows_endings() {
            false => Some(Measure::whole(details.spend, used.is_some())),
            true if *state == LeaseState::Expired => Some(Measure::whole(details.spend, false)),
            true => self.bills.get(lease).and_then(Bill::measure),
        };
        let usage = details.dimensions.unwrap_or(Load::Scalar(used.unwrap_or(*load)));
        let more = measure.map(|it| Sums::of_lease(&usage, details.spend, it).into());
        self.count(entry, *lease, if counts { more } else { Some(Change::default()) });
    }

    /// Expects an addition to the usage rows of a lease's lane, if its resource keeps any.
    fn count(&mut self, entry: Entry<'_>, lease: LeaseId, more: Option<Change>) {
        let Some(view) = entry.state.lease(lease, entry.state.now()) else {
            // The entry has evicted the lease, so its row is unknown.
            return self.daily.restart_if(more != Some(Change::default()));
        };
        let spec = entry.spec(&view.resource);
        let has_rows = spec.as_ref().map(|spec| spec.usage_days > 0 || !spec.prices.is_empty());
        if has_rows != Some(false) || view.state() == LeaseState::Expired {
            let lane = view.lane.as_ref();
            let is_known =
                has_rows == Some(true) && !self.daily.may_be_unpriced(&view.resource, lane);
            let more = more.clone().filter(|more| is_known && !more.is_unpriced());
            self.monthly.add(&view.resource, lane, more);
        }
        if spec.as_ref().is_some_and(|spec| spec.usage_days == 0) {
            // A late report still corrects a row from before that setting.
            if view.state() == LeaseState::Expired && more.is_none() {
                self.daily.add(&view.resource, view.lane.as_ref(), None);
            }
            return;
        }
        if view.is_fast && !self.bills.contains_key(&lease) {
            // An adopted permit counts with the load and the lane of its settle.
            self.daily.add_to_unknown_lane(&view.resource);
            self.monthly.add_to_unknown_lane(&view.resource);
        }
        self.daily.add(&view.resource, view.lane.as_ref(), more.filter(|_| spec.is_some()));
    }

    /// Expects the held leases that the entry has dropped in their usage rows.
    fn count_dropped(&mut self, entry: Entry<'_>) {
        let (leases, has_unknown) = self.dropped.finish(entry.state);
        self.daily.restart_if(has_unknown);
        for (lease, resource) in leases {
            let bill = self.bills.get(&lease);
            let Some((rows, more)) = bill.and_then(|it| Some((it.rows.as_ref()?, it.estimate())))
            else {
                self.daily.add_to_unknown_lane(&resource);
                self.monthly.add_to_unknown_lane(&resource);
                continue;
            };
            let lane = rows.lane.as_ref();
            let is_known = rows.is_priced && !self.daily.may_be_unpriced(&resource, lane);
            self.monthly.add(&resource, lane, more.clone().filter(|_| is_known));
            if rows.is_daily {
                self.daily.add(&resource, lane, more);
            }
        }
    }

    fn check_bill(&mut self, entry: Entry<'_>, lease: LeaseId) {
        let Some(bill) = self.bills.get_mut(&lease) else { return };
        let (resource, mut wrong) = (bill.resource.clone(), bill.finish(entry, &mut self.balances));
        if bill.index == entry.index
            && let Some(view) = entry.state.lease(lease, entry.state.now()).filter(|it| !it.is_fast)
            && let Some(spec) = entry.spec(&resource)
        {
            let terms = self.terms.get(lease, entry.state);
            wrong.extend(bill.check_grant(entry, Request::of(&view, &spec, terms.as_ref())));
        }
        if bill.is_closed() {
            self.bills.remove(&lease);
        }
        self.blame(&resource, lease, wrong);
    }
}
