//! Budgets: the check of a request on arrival and again before its grant, the charges for the
//! grant, and their corrections.

use std::collections::BTreeMap;

use super::bill::{Bill, BudgetCharge, MAX, price_of};
use super::limit::{Charged, capacity, cost, max_cost};
use super::{LeaseStage, Model, Response};
use crate::steps::{ALL_NAMES, Acquire, Cost, Kind, Limit, Load, Report, TrueUp};

/// Expands the placeholders of a budget entry for a request. Returns the entry unchanged if the
/// result is not a valid budget name.
fn expand(entry: &'static str, acquire: &Acquire) -> &'static str {
    let user = acquire.user.unwrap_or("default").replace('|', "%7C");
    let name = entry.replace("{lane}", acquire.lane).replace("{metadata.user}", &user);
    ALL_NAMES.into_iter().find(|known| *known == name).unwrap_or(entry)
}

impl Model {
    /// Returns the distinct budgets of a request as (name, is enforced). A shadow budget is not
    /// enforced.
    fn budgets_of(&mut self, id: usize, acquire: &Acquire) -> Vec<(&'static str, bool)> {
        let (billing, mut budgets) = (&self.resources[id].spec.billing, Vec::new());
        for (nth, entry) in billing.budgets.iter().chain(&billing.shadow_budgets).enumerate() {
            let name = expand(entry, acquire);
            if budgets.iter().any(|(known, _)| *known == name) {
                self.covered_cases.push("budget named twice");
            } else {
                budgets.push((name, nth < billing.budgets.len()));
            }
        }
        budgets
    }

    /// Returns the prices of a resource. From level 7 on, if the only price is the one per request,
    /// the load has a price of 0.
    pub fn prices(&self, id: usize) -> super::bill::Prices {
        let mut prices = self.resources[id].spec.billing.prices.clone();
        if self.level > 6 && prices.keys().eq(&["one"]) {
            prices.insert("load", 0);
        }
        prices
    }

    /// Returns the rejection that the prices or the budgets of a resource cause for a request now,
    /// if any.
    pub fn billing_rejection(&mut self, id: usize, acquire: &Acquire) -> Option<Response> {
        let prices = self.prices(id);
        match price_of(&prices, &acquire.load) {
            None if !prices.is_empty() => return Some(Response::Unpriced),
            Some(spend) if spend > MAX => return Some(Response::LoadExceeds("spend".to_owned())),
            _ => {}
        }
        // Even a shadow budget is instantiated on arrival.
        self.budgets_of(id, acquire).into_iter().find_map(|(name, is_enforced)| {
            let budget = self.eligible_budget(id, name);
            let checked = budget.and_then(|budget| self.check_budget(id, budget, &acquire.load));
            Some(Response::Budget(
                name.to_owned(),
                Box::new(checked.err().filter(|_| is_enforced)?),
            ))
        })
    }

    /// Finds or instantiates a budget of the resource `id`. Fails if the name has an unexpanded
    /// placeholder, or if the named resource is missing or cannot serve as a budget.
    fn eligible_budget(&mut self, id: usize, name: &'static str) -> Result<usize, Response> {
        if name.contains('{') {
            return Err(Response::Malformed);
        }
        let budget = self.find_or_instantiate(name).ok_or(Response::NoResource)?;
        let has_prices = !self.resources[id].spec.billing.prices.is_empty();
        let is_allowed = |limit: &Limit| {
            limit.kind != Kind::Concurrency && (has_prices || limit.cost != Cost::Spend)
        };
        let spec = &self.resources[budget].spec;
        let is_eligible = spec.limits.values().all(is_allowed)
            && !spec.is_fast
            && spec.lanes.is_empty()
            && spec.billing.entries() == 0;
        if is_eligible { Ok(budget) } else { Err(Response::Invalid) }
    }

    /// The cost of a load of resource `id` under a limit of one of its budgets.
    fn budget_cost(&self, id: usize, limit: &Limit, load: &Load) -> u64 {
        match (limit.cost, load) {
            (Cost::Spend, _) => price_of(&self.prices(id), load).unwrap(),
            (Cost::Output, Load::Map { b, .. }) => *b,
            _ => cost(limit, load),
        }
    }

    /// Checks that a budget can take a load of the resource `id` now.
    fn check_budget(&self, id: usize, budget: usize, load: &Load) -> Result<(), Response> {
        let is_free = self.resources[id].spec.billing.prices.values().all(|price| *price == 0);
        let mut exhausted = Vec::new();
        for (name, limit) in &self.resources[budget].spec.limits {
            let cost = self.budget_cost(id, limit, load);
            match (limit.cost, load) {
                (Cost::DimensionA | Cost::Output, Load::Scalar(_)) => {
                    return Err(Response::DimensionNeeded((*name).to_owned()));
                }
                _ if cost > max_cost(limit) => {
                    return Err(Response::LoadExceeds((*name).to_owned()));
                }
                (Cost::Spend, _) if is_free => {}
                _ if self.fits(budget, name, cost.max(1)) => {}
                _ => exhausted.push((*name).to_owned()),
            }
        }

        if self.is_paused(budget) {
            Err(Response::Paused)
        } else if self.has_waiters(budget) {
            Err(Response::LimitExceeded(vec!["queue".to_owned()]))
        } else if exhausted.is_empty() {
            Ok(())
        } else {
            Err(Response::LimitExceeded(exhausted))
        }
    }

    /// Prices a committed grant, and charges it to every budget.
    pub fn charge_budgets(&mut self, lease: usize, id: usize, acquire: &Acquire) {
        let billing = &self.resources[id].spec.billing;
        let mut bill = Bill::new(id, acquire, self.prices(id));
        bill.is_waivable = billing.is_billed();
        for (name, _) in self.budgets_of(id, acquire) {
            let Ok(budget) = self.eligible_budget(id, name) else {
                bill.over_budget.push(name.to_owned());
                continue;
            };
            let is_over = self.check_budget(id, budget, &acquire.load).is_err();
            bill.over_budget.extend(is_over.then(|| name.to_owned()));
            self.covered_cases.push(if is_over {
                "over a shadow budget"
            } else {
                "budget charged"
            });
            for (limit, spec) in self.resources[budget].spec.limits.clone() {
                let counted = self.budget_cost(id, &spec, &acquire.load);
                let tracked = self.resources[budget].limits.get_mut(limit).unwrap();
                let charged = match is_over {
                    true => tracked.overdraw(lease, counted, self.now),
                    false => tracked.charge(lease, counted, self.now),
                };
                self.covered_cases
                    .extend((charged.units < counted).then_some("shadow debt capped"));
                bill.charges.push(BudgetCharge {
                    budget,
                    limit,
                    paid: charged.units,
                    charged,
                    counted,
                });
            }
        }
        self.bills.insert(lease, bill);
    }

    /// Opens the bill of a fast grant, which has neither prices nor budgets.
    pub(super) fn bill_permit(
        &mut self,
        lease: usize,
        id: usize,
        acquire: &Acquire,
        is_adopted: bool,
    ) {
        let mut bill = Bill::new(id, acquire, BTreeMap::new());
        bill.is_unsettled = is_adopted && self.resources[id].spec.billing.usage_days > 0;
        bill.is_waivable = bill.is_unsettled;
        self.bills.insert(lease, bill);
    }

    /// The charges to a budget whose leases can still report.
    pub fn open_charges(&self, budget: usize) -> impl Iterator<Item = &Charged> {
        let open = self.bills.iter().filter(|(lease, _)| {
            let lease = &self.leases[**lease];
            matches!(lease.stage, LeaseStage::Held | LeaseStage::Expired)
                && !lease.is_evicted
                && !lease.progress.released_late
        });
        let charges = open.flat_map(|(_, bill)| &bill.charges);
        charges.filter(move |charge| charge.budget == budget).map(|charge| &charge.charged)
    }

    /// Applies a report to a bill and its budgets. `is_final` is true for a report that may lower
    /// the bill. Returns false if the bill is waived: the provider throttled the request before any
    /// output.
    fn report_bill(&mut self, lease: usize, report: &Report, is_final: bool) -> bool {
        let bill = self.bills.get_mut(&lease).unwrap();
        let is_counted = self.resources[bill.resource].spec.billing.usage_days > 0;
        bill.is_waivable |= is_counted && report.throttled.is_some() && !bill.has_ended;
        let usage = bill.record(report, is_final);
        if bill.is_waived() {
            return false;
        }
        self.covered_cases.extend(bill.is_unpriced.then_some("report without a price"));
        self.covered_cases.extend(bill.spend.and(report.billed).map(|_| "billed"));
        self.correct_budgets(lease, usage.as_ref(), is_final);
        true
    }

    pub fn extend_bill(&mut self, lease: usize, report: &Report) {
        self.bills.get_mut(&lease).unwrap().is_extended = true;
        self.report_bill(lease, report, false);
    }

    pub fn release_bill(&mut self, lease: usize, report: &Report) {
        if self.report_bill(lease, report, true) {
            self.count_lease(lease);
        } else {
            self.refund_budgets(lease, "budget waived");
        }
    }

    pub fn expire_bill(&mut self, lease: usize) {
        let bill = self.bills.get_mut(&lease).unwrap();
        bill.expire();
        let is_counted = self.resources[bill.resource].spec.billing.usage_days > 0;
        bill.awaits_report = self.level > 5 && (bill.is_waivable || is_counted);
        bill.is_waivable |= bill.awaits_report;
        self.count_lease(lease);
    }

    /// Applies the first release of an expired lease. If the bill awaits a report, the release
    /// replaces its usage. Otherwise it can only add to the usage.
    pub fn release_bill_late(&mut self, lease: usize, report: &Report) {
        let before = self.bills[&lease].usage();
        if self.bills[&lease].awaits_report {
            let is_free =
                self.bills[&lease].is_unused(report) || !self.report_bill(lease, report, true);
            if is_free {
                self.refund_budgets(lease, "budget waived");
            }
            self.recount(lease, is_free);
        } else if self.report_bill(lease, report, false) {
            self.count_excess(lease, before);
        }
    }

    pub fn lapse_bill(&mut self, lease: usize) {
        let bill = self.bills.get_mut(&lease).unwrap();
        bill.spend = bill.spend.and(Some(0));
        self.refund_budgets(lease, "budget refunded by a lapse");
    }

    /// Refunds a lease's charges to its budgets. `case` is the label for the coverage tally.
    fn refund_budgets(&mut self, lease: usize, case: &'static str) {
        for BudgetCharge { budget, charged, .. } in &self.bills[&lease].charges {
            let limit =
                self.resources[*budget].limits.values_mut().find(|it| it.uid == charged.uid);
            if limit.is_some_and(|limit| limit.refund(charged, charged.units, self.now) > 0) {
                self.covered_cases.push(case);
            }
            self.touched.push_back(*budget);
        }
    }

    /// Debits the usage so far, and refunds the charges that a release reports as unused.
    fn correct_budgets(&mut self, lease: usize, usage: Option<&Load>, is_final: bool) {
        let bill = self.bills.get_mut(&lease).unwrap();
        let is_reported = bill.highest().map(|units| units.is_some());
        let mut charges = std::mem::take(&mut bill.charges);
        for BudgetCharge { budget, charged, counted, paid, .. } in &mut charges {
            let resource = &mut self.resources[*budget];
            let limit = resource.limits.values_mut().find(|limit| {
                !resource.deleted
                    && limit.uid == charged.uid
                    && limit.spec.kind != Kind::Concurrency
            });
            let Some(limit) = limit else {
                self.covered_cases.push("budget gone before its correction");
                continue;
            };
            // A late report does not affect a calendar period that began after the charge.
            if bill.awaits_report && limit.is_reset_since(charged) == Some(true) {
                continue;
            }
            let actual = match (limit.spec.cost, usage) {
                (Cost::Spend, _) if bill.spend.is_some() => bill.spend.unwrap_or(0),
                (Cost::One, _) => 1,
                (Cost::Load, Some(usage)) => usage.total(),
                (Cost::DimensionA, Some(Load::Map { a, .. })) if is_reported[0] => *a,
                (Cost::Output, Some(Load::Map { b, .. })) if is_reported[1] => *b,
                _ => continue,
            };
            // A final report tries again to debit the units that the debt cap dropped earlier.
            if is_final {
                *counted = *paid;
            }
            if actual > *counted && limit.spec.true_up != TrueUp::None {
                *paid += limit.debit(actual - std::mem::replace(counted, actual), self.now);
                self.covered_cases.push("budget debited");
                let is_beyond = limit.used(0, self.now) > capacity(&limit.spec) + limit.spec.quota;
                let is_beyond = is_beyond && limit.spec.cost == Cost::Spend;
                self.covered_cases.extend(is_beyond.then_some("spend beyond the cap on debt"));
            } else if is_final && actual < *paid && limit.spec.true_up == TrueUp::Both {
                let unused = (*paid - actual).min(charged.units);
                let units = limit.refund_unused(charged, unused, self.now);
                limit.surplus = 0;
                let is_reset = limit.is_reset_since(charged) == Some(true);
                self.covered_cases.extend(is_reset.then_some("budget reset before its refund"));
                self.covered_cases.extend((units > 0).then_some("budget refunded"));
            }
            self.touched.push_back(*budget);
        }
        bill.charges = charges;
    }
}
