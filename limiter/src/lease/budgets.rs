//! Checks the budgets of a request, and charges them with its grant. `state/bill.rs` has an example.

use smallvec::SmallVec;

use crate::caps;
use crate::limit::Charge;
use crate::model::budget::Ineligible;
use crate::model::event::{BudgetEvent, EventKind, UsageChange};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::{BudgetEntry, LaneName, LimitName, ResourceName};
use crate::model::numbers::Metadata;
use crate::model::outcome::{BudgetFault, BudgetRefusal, Refusal};
use crate::model::price::Prices;
use crate::state::admission::budget::Amounts;
use crate::state::bill::{Bill, BudgetCharge, BudgetCharges};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The charges that a grant would make now, beyond those to its resource.
#[derive(Debug)]
pub(crate) struct Quote {
    spend: Option<u64>,
    /// The budgets, each with true if it would reject the request.
    budgets: SmallVec<[(ResourceId, bool); caps::BUDGETS_MAX]>,
    /// The shadow budgets that would reject the request, with their names.
    over: Vec<(BudgetEntry, String)>,
}

impl State {
    /// Prices a request to a resource, and checks its budgets. Nothing is charged, but
    /// the instances of budgets are created.
    pub(crate) fn quote(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        load: &Load,
        lane: &LaneName,
        metadata: &Metadata,
    ) -> Result<Box<Quote>, Refusal> {
        let spec = self.records.resource(id)?.spec.clone();
        let spend = price(&spec.prices, load, self.level())?;
        let amounts = Amounts::of_request(load, spend, &spec.prices);
        let mut quote = Box::new(Quote { spend, budgets: SmallVec::new(), over: Vec::new() });

        for (configured, is_shadow) in spec.budget_entries() {
            let name = configured.expand(lane, metadata);
            let fault = match self.open_budget(entry, id, name.as_deref())? {
                Ok(budget) if quote.budgets.iter().any(|(other, _)| *other == budget) => None,
                Ok(budget) => {
                    let fault = self.records.resource(budget)?.budget_fault(amounts, entry.now);
                    quote.budgets.push((budget, fault.is_some()));
                    fault
                }
                Err(fault) => Some(fault),
            };
            let Some(fault) = fault else { continue };
            let name = name.filter(|_| fault != BudgetFault::BadName);
            let budget = name.unwrap_or_else(|| configured.to_string());
            if !is_shadow {
                let over = BudgetEvent::Over { entry: configured.clone(), is_shadow };
                entry.emit(self.records.resource(id)?, EventKind::Budget(over));
                return Err(Refusal::Budget(Box::new(BudgetRefusal { budget, fault })));
            }
            if quote.over.iter().all(|(_, other)| *other != budget) {
                quote.over.push((configured.clone(), budget));
            }
        }
        Ok(quote)
    }

    /// Like [`State::quote`], for a waiter that a resource is about to grant.
    pub(crate) fn quote_waiter(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        seq: LeaseSeq,
    ) -> Result<Box<Quote>, Refusal> {
        let lease = self.records.lease(seq)?;
        let (load, lane, metadata) =
            (lease.load.clone(), lease.lane().clone(), lease.metadata.clone());
        self.quote(entry, id, &load, &lane, &metadata)
    }

    /// Finds or instantiates a budget of a resource, or else finds its copy, and checks that it is eligible.
    fn open_budget(
        &mut self,
        entry: &mut Entry,
        resource: ResourceId,
        name: Option<&str>,
    ) -> Result<Result<ResourceId, BudgetFault>, InvariantViolation> {
        let Some(name) = name else { return Ok(Err(BudgetFault::BadName)) };
        let id = match self.find_named(name) {
            Some(id) if id == resource => {
                return Ok(Err(BudgetFault::Ineligible(Ineligible::Itself)));
            }
            Some(id) if self.reach_budget(entry, id)? => id,
            Some(_) | None => match ResourceName::new(name)
                .map(|name| self.instantiate(entry, &name))
            {
                Ok(Ok(id)) => id,
                Ok(Err(Refusal::ResourceNotFound)) => match self.usable_copy(name) {
                    Some(copy) => copy,
                    None => return Ok(Err(BudgetFault::NotFound)),
                },
                Ok(Err(Refusal::TooManyInstances | Refusal::TooManyResources)) => {
                    return Ok(Err(BudgetFault::TooManyInstances));
                }
                Ok(Err(_)) => return Err(InvariantViolation::new("a budget cannot be created")),
                Err(_) => return Ok(Err(BudgetFault::BadName)),
            },
        };
        let why =
            self.records.resource(id)?.spec.ineligible_for(&self.records.resource(resource)?.spec);
        Ok(why.map_or(Ok(id), |why| Err(BudgetFault::Ineligible(why))))
    }

    /// Brings the record of a budget up to date. Returns false if it has been deleted.
    ///
    /// A budget is reached while another resource advances, so its own advance has to follow later.
    pub(crate) fn reach_budget(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
    ) -> Result<bool, InvariantViolation> {
        if self.catch_up(entry, id)? {
            self.touch(id);
        }
        Ok(self.is_alive(id))
    }

    /// Charges a quote to the budgets of a lease that has just been granted, and writes its bill.
    pub(crate) fn charge_budgets(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        quote: Quote,
    ) -> Result<(), InvariantViolation> {
        let (record, level) = (self.records.lease(seq)?, self.level());
        let (lease, load) = (record.id(seq), record.load.clone());
        let resource = self.records.resource(record.resource)?;
        let mut bill = Box::new(Bill {
            prices: resource.spec.prices.clone(),
            budgets: Vec::with_capacity(quote.budgets.len()),
            spend: quote.spend,
            ..Bill::default()
        });
        for (configured, name) in quote.over {
            entry.emit(
                resource,
                EventKind::Budget(BudgetEvent::Over { entry: configured, is_shadow: true }),
            );
            bill.over_budget.push(name);
        }

        let amounts = Amounts { load: Some(&load), spend: quote.spend };
        for (id, is_over) in quote.budgets {
            let budget = self.records.edit_resource(id)?;
            let (name, is_copy) = (budget.name.clone(), budget.copy().is_some());
            let limits = budget.limits_mut().map(|mut limit| {
                let counted = amounts.units(&limit.spec.cost).unwrap_or(0);
                let charge = if is_over && !is_copy {
                    // A debit has no mark of its own, so it takes that of an empty charge after it.
                    let amount = limit.debit(counted, entry.now, level);
                    Charge { amount, ..limit.charge(0, entry.now) }
                } else {
                    limit.charge(counted, entry.now)
                };
                entry.buckets.extend(limit.bucket_change(UsageChange::Charged(charge.amount)));
                BudgetCharge { counted, dropped: counted - charge.amount, charge }
            });
            let charges = BudgetCharges { id, name, limits: limits.collect() };
            let charged = BudgetEvent::Charged { lease, charged: charges.charged(), is_over };
            self.emit_for_budget(entry, id, charged)?;
            bill.budgets.push(charges);
        }
        bill.list(&mut self.indexes.charged);
        self.records.edit_lease(seq)?.bill = Some(bill);
        Ok(())
    }

    /// Reports a change to the counters of a budget, and has the budget advanced if that may matter.
    pub(super) fn emit_for_budget(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        event: BudgetEvent,
    ) -> Result<(), InvariantViolation> {
        let budget = self.records.resource(id)?;
        entry.emit(budget, EventKind::Budget(event));
        // An idle instance is examined again before its eviction, and calendars need no clock.
        let is_timed = budget.counters.iter().any(|counter| counter.period().is_none());
        if is_timed || budget.has_waiting() {
            self.touch(id);
        }
        self.mark_changed(entry, id)
    }
}

/// The spend of a request; `None` without prices.
fn price(prices: &Prices, load: &Load, level: Level) -> Result<Option<u64>, Refusal> {
    if prices.is_empty() {
        return Ok(None);
    }
    let (cost, capacity) = (prices.spend(load, level).map_err(Refusal::Unpriced)?, caps::LOAD_MAX);
    if cost > capacity {
        return Err(Refusal::LoadExceedsCapacity { limit: LimitName::SPEND, cost, capacity });
    }
    Ok(Some(cost))
}
