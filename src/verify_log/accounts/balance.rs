//! An upper bound on the usage of each rate limit, by which rejections are judged.
//!
//! The other recounts are lower bounds, which can prove only that a grant was wrong. A *balance*
//! starts from the limiter's own usage, and then follows the charges and corrections. It starts again
//! after an entry with anything else, such as a change or a pause. That of a calendar limit is exact.

use std::collections::{BTreeMap, HashMap, HashSet};

use ratequeue_limiter::{
    BudgetEvent, Corrections, Event, EventKind, LeaseId, LimitName, LimitSpec, LimitUsage, LogTime,
    ResourceName, ResourceUsage, Rule, caps,
};

use super::entry::{Entry, Version};
use super::request::can_be_budget;
use crate::verify_log::limit::Count;

/// The balances of all resources that the log has mentioned. Any other is an unused instance.
#[derive(Debug, Default)]
pub struct Balances {
    /// `None` while it is unknown.
    all: HashMap<ResourceName, Option<Balance>>,
    /// The resources that the present entry concerns.
    touched: HashSet<ResourceName>,
}

/// The balance of one resource.
#[derive(Debug)]
pub struct Balance {
    version: Version,
    pub limits: BTreeMap<LimitName, LimitBalance>,
    /// The end of its pause, rounded up; `u64::MAX` until a resume.
    pub paused_until: LogTime,
    /// False if it certainly has no waiter or deferred lease.
    pub may_have_waiters: bool,
    is_budget: bool,
    is_copy: bool,
}

/// The balance of one rate limit.
#[derive(Debug)]
pub struct LimitBalance {
    pub spec: LimitSpec,
    pub count: Count,
    /// The last entry in which a refund took it down from the cap on debt.
    left_cap_at: Option<u64>,
}

impl Balances {
    /// The balance of a resource at this point of the entry, if it is known.
    pub fn get(&mut self, entry: Entry<'_>, name: &ResourceName) -> Option<&mut Balance> {
        let unused = || Balance::new(entry, name, true);
        let slot = self.all.entry(name.clone()).or_insert_with(unused);
        if self.touched.insert(name.clone()) {
            slot.take_if(|balance| {
                let mut calendars = balance.limits.values().filter_map(|it| it.spec.calendar());
                !entry.is_stable(name)
                    || balance.version != entry.version(name)
                    || (entry.reports_period && calendars.next().is_some())
                    || (!balance.is_copy
                        && balance.limits.values().any(|it| it.has_returned(entry)))
            });
            let balance = slot.as_mut()?;
            // A copy's periods end with a view, which is a change.
            let limits = balance.limits.values_mut().filter(|_| !balance.is_copy);
            limits.for_each(|limit| limit.enter_period(entry));
        }
        slot.as_mut()
    }

    /// Applies an event. `granted` is the time of the charge that it corrects, if any.
    pub fn take(&mut self, entry: Entry<'_>, event: &Event, granted: LogTime) {
        let Some(balance) = self.get(entry, &event.resource) else { return };
        if balance.take(entry, &event.kind, granted).is_none() {
            self.all.insert(event.resource.clone(), None);
        }
    }

    /// Starts a balance from the limiter's usage after the entry.
    pub fn restart(&mut self, entry: Entry<'_>, name: ResourceName) {
        if entry.exists(&name) {
            self.all.insert(name.clone(), Balance::new(entry, &name, false));
        } else {
            self.all.remove(&name);
        }
    }

    /// Ends an entry. Returns the budgets whose calendar limits differ from their recount.
    pub fn finish(&mut self, entry: Entry<'_>) -> Vec<(ResourceName, String)> {
        let mut found = Vec::new();
        for name in std::mem::take(&mut self.touched) {
            if let Some(Some(balance)) = self.all.get_mut(&name) {
                if !balance.is_budget && !balance.may_have_waiters {
                    continue;
                }
                let usage = entry.usage(&name).unwrap_or_default();
                balance.may_have_waiters = has_waiters(&usage);
                let Some(detail) = balance.difference(&usage, entry.state.now()) else { continue };
                found.push((name.clone(), detail));
            }
            self.restart(entry, name);
        }
        found.sort();
        found
    }
}

impl Balance {
    /// `None` if a pace, a debit from feedback or a block also decides what fits, or if the
    /// resource can reject neither early nor as a budget.
    fn new(entry: Entry<'_>, name: &ResourceName, is_unused: bool) -> Option<Self> {
        let (spec, now) = (entry.last_spec(name)?, entry.state.now());
        if spec.feedback.adaptive || !(spec.fail_fast || can_be_budget(&spec)) {
            return None;
        }
        let usage = if is_unused { ResourceUsage::default() } else { entry.usage(name)? };
        let is_lowered = |limit: &LimitUsage| limit.debited > 0 || limit.pace.is_some();
        if usage.blocks > 0 || usage.limits.iter().any(is_lowered) {
            return None;
        }
        let rates = spec.limits.iter().filter(|(_, limit)| limit.rule.is_rate());
        let limits = rates.map(|(name, limit)| {
            let used = usage.limits.iter().find(|it| it.name == *name).map_or(0, |it| it.used);
            (name.clone(), LimitBalance::new(entry, limit, used))
        });
        let pause_ms = usage.paused.as_ref().map_or(0, |it| it.remaining_ms.unwrap_or(u64::MAX));
        Some(Self {
            version: entry.version(name),
            limits: limits.collect(),
            paused_until: now.after_ms(pause_ms),
            may_have_waiters: has_waiters(&usage),
            is_budget: false,
            is_copy: !entry.state.defines(name.as_str()),
        })
    }

    /// Applies an event. Returns `None` if its effect is not recounted.
    fn take(&mut self, entry: Entry<'_>, kind: &EventKind, granted: LogTime) -> Option<()> {
        let now = entry.state.now();
        match kind {
            EventKind::Granted { lease, path, .. } if !path.is_fast() => {
                let load = entry.state.lease(*lease, now)?.load;
                for limit in self.limits.values_mut() {
                    limit.count.add(Some(*lease), load.cost(&limit.spec.cost), now);
                }
            }
            EventKind::Budget(BudgetEvent::Charged { lease, charged, .. }) => {
                self.is_budget = true;
                self.add(Some(*lease), charged, now)?;
            }
            EventKind::Budget(BudgetEvent::Corrected { lease, corrections })
            | EventKind::Ended { lease, corrections: Some(corrections), .. } => {
                let Corrections { refunded, debited } = &**corrections;
                for (name, units) in refunded {
                    let limit = self.limits.get_mut(name)?;
                    limit.left_cap_at = limit.may_drop_debt(entry).then_some(entry.index);
                    limit.count.refund(*lease, granted, *units, now);
                }
                self.add(None, debited, now)?;
            }
            EventKind::Debited { debited, .. } => self.add(None, debited, now)?,
            EventKind::Queued { .. } => self.may_have_waiters = true,
            EventKind::Ended { corrections: None, .. }
            | EventKind::Budget(BudgetEvent::Over { .. })
            | EventKind::Refused { .. }
            | EventKind::UsageWarning
            | EventKind::Withdrawn { .. } => {}
            EventKind::Granted { .. }
            | EventKind::LimitsChanged { .. }
            | EventKind::Deleted
            | EventKind::Refunded { .. }
            | EventKind::Observed { .. }
            | EventKind::Reported { .. }
            | EventKind::Paused(_)
            | EventKind::Resumed
            | EventKind::Deferred { .. }
            | EventKind::Recharged { .. }
            | EventKind::Block(_)
            | EventKind::Paced { .. }
            | EventKind::Budget(BudgetEvent::Synced { .. })
            | EventKind::UsageSet { .. } => return None,
        }
        Some(())
    }

    fn add(&mut self, id: Option<LeaseId>, units: &[(LimitName, u64)], at: LogTime) -> Option<()> {
        for (name, units) in units {
            self.limits.get_mut(name)?.count.add(id, *units, at);
        }
        Some(())
    }

    /// The usage of the calendar limits.
    pub fn exact(&self, now: LogTime) -> impl Iterator<Item = (&LimitName, u64)> {
        let limits = self.limits.iter().filter(|(_, limit)| limit.spec.calendar().is_some());
        limits.map(move |(name, limit)| (name, limit.count.used_by(now)))
    }

    fn difference(&self, usage: &ResourceUsage, now: LogTime) -> Option<String> {
        self.exact(now).filter(|_| self.is_budget).find_map(|(name, recount)| {
            let limit = usage.limits.iter().find(|limit| limit.name == *name);
            let used = limit.map_or(0, |limit| limit.used);
            (used != recount && limit.is_none_or(|limit| limit.debited == 0))
                .then(|| format!("{name} counts {used} units, but its charges sum to {recount}"))
        })
    }
}

impl LimitBalance {
    fn new(entry: Entry<'_>, spec: &LimitSpec, used: u64) -> Self {
        let mut rule = spec.rule;
        if let Rule::SlidingWindow { window_ms, .. } = &mut rule {
            // The limiter frees a unit up to one segment late.
            *window_ms += window_ms.div_ceil(caps::SEGMENTS_PER_WINDOW);
        }
        let count = Count::without_bound(rule);
        let mut balance = Self { spec: spec.clone(), count, left_cap_at: None };
        balance.enter_period(entry);
        balance.count.debit(used, entry.state.now());
        balance
    }

    fn enter_period(&mut self, entry: Entry<'_>) {
        if let Some(period) = entry.period(&self.spec) {
            self.count.enter_period(period.into());
        }
    }

    /// Returns true if the calendar has come back to a period. The balance may be younger than that.
    fn has_returned(&self, entry: Entry<'_>) -> bool {
        entry.period(&self.spec).is_some_and(|period| self.count.shares_usage_with(period.into()))
    }

    /// Returns true if a cost certainly fits beside `used` units. A cost of 0 needs one free unit,
    /// and an overdraft needs a full bucket.
    pub fn fits(&self, cost: u64, used: u64) -> bool {
        let capacity = self.spec.rule.capacity();
        used.saturating_add(cost.min(capacity).max(1)) <= capacity
    }

    /// Returns true if the limit can have reached the cap on debt in this entry.
    pub fn may_drop_debt(&mut self, entry: Entry<'_>) -> bool {
        let cap = self.spec.rule.capacity().saturating_add(self.spec.rule.quota());
        self.left_cap_at == Some(entry.index) || self.count.used_at(entry.state.now()) >= cap
    }
}

fn has_waiters(usage: &ResourceUsage) -> bool {
    usage.queue_depth > 0 || usage.skipped > 0 || usage.deferred > 0
}
