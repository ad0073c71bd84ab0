//! Compares the corrections of one lease's charge to one budget with what its reports justify.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Corrections, LEVEL_EDITS, LimitName, LimitSpec, Load, LogTime, ResourceName, Rule, TrueUp,
};

use super::balance::Balances;
use super::entry::{Entry, Version};
use super::request::{Request, units};
use crate::verify_log::definitions::counts_alike;
use crate::verify_log::limit::caps_debt;

/// The charge of a lease to a budget.
#[derive(Debug)]
pub struct Charge {
    pub budget: ResourceName,
    version: Version,
    limits: BTreeMap<LimitName, Line>,
    /// False if the limits or the request at the grant are unknown.
    is_recounted: bool,
    /// True once a correction may name a limit differently from the grant.
    may_be_renamed: bool,
    /// True if the release has stated that another lease has charged the budget.
    pub is_paid: bool,
}

/// The charge under one limit.
#[derive(Debug, Default)]
struct Line {
    spec: Option<LimitSpec>,
    /// The calendar period of the charge, if it is known.
    generation: Option<u64>,
    charged: u64,
    /// The debits of earlier entries.
    debt: u64,
    /// The highest usage so far, and at least the cost at the grant.
    highest: u64,
    pending: Pending,
}

/// The corrections and reports of the present entry.
#[derive(Debug, Default)]
struct Pending {
    refunded: u64,
    debited: u64,
    /// The rise of the highest usage.
    excess: u64,
    /// The usage in a release.
    last: Option<u64>,
}

/// The effect of an entry on a lease.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub granted: LogTime,
    /// False if its reports are not all known.
    pub is_recounted: bool,
    /// True if it was released, or has lapsed.
    pub is_closed: bool,
    /// True if that release came after its expiry, so that it corrects no later period.
    pub is_amended: bool,
    /// True if it has lapsed, or was released free of charge.
    pub is_undone: bool,
}

impl Charge {
    pub fn new(entry: Entry<'_>, budget: &ResourceName, charged: &[(LimitName, u64)]) -> Self {
        let line = |charged| Line { charged, ..Line::default() };
        Self {
            budget: budget.clone(),
            version: entry.version(budget),
            limits: charged.iter().map(|(name, units)| (name.clone(), line(*units))).collect(),
            is_recounted: false,
            may_be_renamed: false,
            is_paid: false,
        }
    }

    /// Checks a new charge against the cost of its request. The cap on debt can lower one that is over
    /// a shadow budget.
    pub fn recount(
        &mut self,
        entry: Entry<'_>,
        request: Request<'_>,
        is_over: bool,
    ) -> Option<String> {
        let (budget, spec) = (&self.budget, entry.spec(&self.budget)?);
        if !request.is_eligible(budget, &spec) {
            return Some(format!("was charged to {budget}, which cannot be a budget"));
        }
        for (name, limit) in &spec.limits {
            let line = self.limits.entry(name.clone()).or_default();
            let (charged, cost) = (line.charged, request.cost(limit).unwrap_or(0));
            if charged > cost
                || (charged < cost && !(is_over && caps_debt(limit, entry.level_before)))
            {
                return Some(format!(
                    "was charged {charged} to {name} of {budget}, but costs {cost}"
                ));
            }
            let period = entry.period(limit).filter(|_| !entry.reports_period);
            line.generation = period.map(|period| period.generation);
            (line.spec, line.highest) = (Some(limit.clone()), cost);
        }
        self.is_recounted = true;
        None
    }

    pub fn correct(&mut self, Corrections { refunded, debited }: &Corrections) {
        for (name, units) in refunded {
            let sum = &mut self.limits.entry(name.clone()).or_default().pending.refunded;
            *sum = sum.saturating_add(*units);
        }
        for (name, units) in debited {
            let sum = &mut self.limits.entry(name.clone()).or_default().pending.debited;
            *sum = sum.saturating_add(*units);
        }
    }

    /// Records the usage and the spend after a report.
    pub fn report(&mut self, usage: Option<&Load>, spend: Option<u64>, is_final: bool) {
        for line in self.limits.values_mut() {
            if let Some(used) = line.spec.as_ref().and_then(|it| units(&it.cost, usage, spend)) {
                line.pending.excess += used.saturating_sub(line.highest);
                line.pending.last = is_final.then_some(used);
                line.highest = line.highest.max(used);
            }
        }
    }

    /// Returns true if each limit of the grant has had its name, cost and period throughout the entry.
    fn has_its_limits(&self, entry: Entry<'_>) -> bool {
        entry.spec(&self.budget).is_some_and(|spec| {
            self.limits.iter().all(|(name, line)| {
                let both = line.spec.as_ref().zip(spec.limits.get(name));
                both.is_some_and(|(before, after)| counts_alike(before, after))
            })
        })
    }

    /// Ends an entry, and returns its wrong corrections.
    pub fn finish(
        &mut self,
        entry: Entry<'_>,
        balances: &mut Balances,
        lease: Progress,
    ) -> Vec<String> {
        let lease = Progress { is_undone: lease.is_undone || self.is_paid, ..lease };
        let is_unchanged = entry.version(&self.budget) == self.version;
        self.may_be_renamed |= entry.state.feature_level() >= LEVEL_EDITS
            && !(self.is_recounted && (is_unchanged || self.has_its_limits(entry)));
        let (budget, mut found) = (&self.budget, Vec::new());
        let charged_most = self.limits.values().map(|line| line.charged).max().unwrap_or(0);
        for (name, line) in &mut self.limits {
            let Pending { refunded, debited, excess, last } = std::mem::take(&mut line.pending);
            let counted = line.charged.saturating_add(line.debt);
            line.debt = line.debt.saturating_add(debited);
            let unused =
                last.map_or(0, |used| counted.saturating_add(debited).saturating_sub(used));
            let unused = if lease.is_undone { line.charged } else { unused.min(line.charged) };

            let (refund, debit) = if self.may_be_renamed {
                (0..=if lease.is_closed { charged_most } else { 0 }, 0..=u64::MAX)
            } else if !(lease.is_recounted && self.is_recounted) {
                (0..=if lease.is_closed { line.charged } else { 0 }, 0..=u64::MAX)
            } else if let Some(spec) = line.spec.as_ref().filter(|_| is_unchanged) {
                let refund =
                    if lease.is_undone || spec.true_up == TrueUp::Both { unused } else { 0 };
                // A release also debits what the cap on debt dropped earlier.
                let owed = last.map_or(0, |used| used.saturating_sub(counted));
                let debit = if spec.true_up == TrueUp::None { 0 } else { excess.max(owed) };
                let limit = balances.get(entry, budget).and_then(|it| it.limits.get_mut(name));
                let may_be_reset = lease.is_amended
                    && spec.calendar().is_some()
                    && !line.still_counts(entry, lease.granted);
                let may_be_dropped = limit.is_none_or(|it| it.may_drop_debt(entry))
                    && caps_debt(spec, entry.level_before);
                let least_debit = if may_be_reset || may_be_dropped { 0 } else { debit };
                let least_refund = if line.still_counts(entry, lease.granted) { refund } else { 0 };
                (least_refund..=refund, least_debit..=debit)
            } else {
                (0..=unused, 0..=line.highest.saturating_sub(counted))
            };
            for (verb, units, due) in [("refunded", refunded, refund), ("debited", debited, debit)]
            {
                if !due.contains(&units) {
                    let due = due.end();
                    found.push(format!(
                        "was {verb} {units} in {name} of {budget}, but {due} were due"
                    ));
                }
            }
        }
        found
    }
}

impl Line {
    /// Returns true if the limit certainly counts the whole charge, so that it can refund it.
    fn still_counts(&self, entry: Entry<'_>, granted: LogTime) -> bool {
        self.spec.as_ref().is_some_and(|spec| match spec.rule {
            Rule::FixedWindow { .. } => {
                entry.period(spec).is_some_and(|period| Some(period.generation) == self.generation)
            }
            Rule::SlidingWindow { window_ms, .. } => {
                entry.state.now() < granted.after_ms(window_ms)
            }
            Rule::TokenBucket { .. } | Rule::Concurrency { .. } => false,
        })
    }
}
