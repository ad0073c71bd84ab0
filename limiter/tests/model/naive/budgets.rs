//! Budgets: the check of a request on arrival and again before its grant, the charges for the
//! grant, and their corrections.

use std::collections::BTreeMap;

use super::bill::{Bill, BudgetCharge, MAX};
use super::earmarks::earmark;
use super::limit::{Charged, capacity, cost, max_cost};
use super::names::{expand, without_fallbacks};
use super::pricing::{Prices, price_of};
use super::{LeaseStage, Model, Response};
use crate::steps::{Acquire, Cost, Kind, Limit, Load, Report, TrueUp};

/// A budget of a request.
struct Budget {
    /// Its name, or its entry if that gives no name.
    name: &'static str,
    /// The reason why its entry gives no name.
    fault: Option<Response>,
    /// False for a shadow budget.
    is_enforced: bool,
}

impl Model {
    /// Returns the distinct budgets of a request, without those that another lease has charged.
    fn budgets_of(&mut self, id: usize, acquire: &Acquire) -> Vec<Budget> {
        let (billing, mut budgets) = (&self.resources[id].spec.billing, Vec::<Budget>::new());
        for (nth, entry) in billing.budgets.iter().chain(&billing.shadow_budgets).enumerate() {
            let expanded = expand(entry, acquire);
            let name = expanded.clone().unwrap_or_else(|_| without_fallbacks(entry));
            if acquire.terms.paid.is_some_and(|paid| paid.contains(&name)) {
                self.covered_cases.push("budget skipped as paid");
            } else if budgets.iter().any(|known| known.name == name) {
                self.covered_cases.push("budget named twice");
            } else {
                let is_enforced = nth < billing.budgets.len();
                budgets.push(Budget { name, fault: expanded.err(), is_enforced });
            }
        }
        budgets
    }

    /// Returns true if a resource has no price above 0.
    pub(super) fn is_free(&self, id: usize) -> bool {
        self.resources[id].spec.billing.prices.values().all(|price| *price == 0)
    }

    /// Returns the prices of a resource. From level 7 on, if the only price is the one per request,
    /// the load has a price of 0.
    pub fn prices(&self, id: usize) -> Prices {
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
        let mut enforced = Vec::new();
        for budget in self.budgets_of(id, acquire) {
            let checked = self.eligible_budget(id, &budget).and_then(|found| {
                if budget.is_enforced {
                    self.check_price(id, found, acquire)?;
                }
                self.check_budget(id, found, &acquire.load)?;
                Ok(found)
            });
            match checked {
                _ if !budget.is_enforced => {}
                Ok(found) => enforced.push(found),
                Err(fault) => return Some(Response::Budget(budget.name.into(), Box::new(fault))),
            }
        }
        acquire.terms.earmark?;
        enforced.into_iter().find_map(|budget| {
            let fault = self.earmark_rejection(id, budget)?;
            Some(Response::Budget(self.resources[budget].name.into(), Box::new(fault)))
        })
    }

    /// Checks that one of the prices in `priced_by` covers the work, if the budget limits spend.
    fn check_price(&mut self, id: usize, budget: usize, acquire: &Acquire) -> Result<(), Response> {
        let is_money = self.resources[budget].spec.limits.values().any(|it| it.cost == Cost::Spend);
        let Some(names) = acquire.terms.priced_by.filter(|_| is_money) else { return Ok(()) };
        let mut keys = self.resources[id].spec.billing.prices.keys();
        if !keys.any(|key| names.contains(&key.trim_end_matches("_tokens"))) {
            return Err(Response::NeedsPrice(names.first().map(ToString::to_string)));
        }
        self.covered_cases.push("work with a price");
        Ok(())
    }

    /// Finds or instantiates a budget of the resource `id`. Fails if it has no name, or if the named
    /// resource is missing or cannot serve as a budget.
    fn eligible_budget(&mut self, id: usize, budget: &Budget) -> Result<usize, Response> {
        if let Some(fault) = &budget.fault {
            return Err(fault.clone());
        }
        let budget = self.find_or_instantiate(budget.name).ok_or(Response::NoResource)?;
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
                (Cost::Spend, _) if self.is_free(id) => {}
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
        bill.is_waivable = billing.is_billed() || bill.is_paid;
        bill.is_fee_only = billing.prices.keys().eq(&["one"]);
        for named in self.budgets_of(id, acquire) {
            let Budget { name, is_enforced, .. } = named;
            let Ok(budget) = self.eligible_budget(id, &named) else {
                let is_missing = matches!(named.fault, Some(Response::Missing(_)));
                self.covered_cases.extend(is_missing.then_some("shadow budget without a tenant"));
                bill.over_budget.push(name.to_owned());
                continue;
            };
            self.covered_cases.extend(name.contains("%253A").then_some("name escaped"));
            let is_over = self.check_budget(id, budget, &acquire.load).is_err();
            bill.over_budget.extend(is_over.then(|| name.to_owned()));
            self.covered_cases.push(if is_over {
                "over a shadow budget"
            } else {
                "budget charged"
            });
            for (limit, spec) in self.resources[budget].spec.limits.clone() {
                let counted = self.budget_cost(id, &spec, &acquire.load);
                // A limit without true-ups never counts more than the load.
                let can_grow = is_enforced && spec.true_up != TrueUp::None;
                let earmark = u64::from(can_grow) * earmark(acquire, spec.cost, &self.prices(id));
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
                    earmark,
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
        self.covered_cases.extend(report.spend.map(|_| match bill.spend {
            Some(_) => "spend stated",
            None => "spend stated without prices",
        }));
        let usage = bill.record(report, is_final, self.level);
        if bill.is_waived() {
            return false;
        }
        self.covered_cases.extend(bill.is_unpriced.then_some("report without a price"));
        self.covered_cases.extend(bill.spend.and(report.billed).map(|_| "billed"));
        self.covered_cases.extend(bill.spend.and(report.estimated_part).map(|_| "part guessed"));
        let names = report.paid.unwrap_or_default();
        let is_paid =
            |charge: &mut BudgetCharge| names.contains(&self.resources[charge.budget].name);
        let paid: Vec<_> = bill.charges.extract_if(.., is_paid).collect();
        self.refund(&paid, "budget refunded as paid");
        self.correct_budgets(lease, usage.as_ref(), is_final);
        true
    }

    pub fn extend_bill(&mut self, lease: usize, report: &Report) {
        self.bills.get_mut(&lease).unwrap().is_extended = true;
        self.report_bill(lease, report, false);
    }

    pub fn release_bill(&mut self, lease: usize, report: &Report) {
        self.end_earmarks(lease, "earmark released");
        if self.report_bill(lease, report, true) {
            self.count_lease(lease);
        } else {
            self.refund_budgets(lease, "budget waived");
        }
    }

    pub fn expire_bill(&mut self, lease: usize) {
        self.end_earmarks(lease, "earmark expired");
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
        self.end_earmarks(lease, "earmark lapsed");
        let bill = self.bills.get_mut(&lease).unwrap();
        bill.spend = bill.spend.and(Some(0));
        self.refund_budgets(lease, "budget refunded by a lapse");
    }

    /// Refunds a lease's charges to its budgets. `case` is the label for the coverage tally.
    fn refund_budgets(&mut self, lease: usize, case: &'static str) {
        self.refund(&self.bills[&lease].charges.clone(), case);
    }

    fn refund(&mut self, charges: &[BudgetCharge], case: &'static str) {
        for BudgetCharge { budget, charged, .. } in charges {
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
