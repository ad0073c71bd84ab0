//! Checks the budgets of a request, and charges them with its grant. `state/bill.rs` has an example.

use smallvec::SmallVec;

use crate::caps;
use crate::limit::Charge;
use crate::model::budget::Ineligible;
use crate::model::budget_entry::BudgetEntry;
use crate::model::event::{BudgetEvent, EventKind, UsageChange};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::{LimitName, ResourceName};
use crate::model::outcome::{BudgetFault, BudgetRefusal, Refusal};
use crate::model::payer::Payer;
use crate::model::price::{Prices, SPEND};
use crate::model::spec::{ResourceSpec, TrueUp};
use crate::state::admission::budget::Amounts;
use crate::state::bill::{Bill, BudgetCharge, BudgetCharges, Earmark};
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
    /// The most that the request can use, and the spend for that.
    most: Option<(Load, Option<u64>)>,
    /// The number of enforced budgets, which come first.
    enforced: usize,
}

impl State {
    /// Prices a request to a resource, and checks its budgets. Nothing is charged, but
    /// the instances of budgets are created.
    pub(crate) fn quote(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        load: &Load,
        payer: Payer<'_>,
    ) -> Result<Box<Quote>, Refusal> {
        let (spec, level) = (self.records.resource(id)?.spec.clone(), self.level());
        let spend = price(&spec.prices, load, level)?;
        let amounts = Amounts::of_request(load, spend, &spec.prices);
        let earmark = payer.terms.earmark.as_ref();
        let most = earmark.filter(|_| !spec.budgets.is_empty() && matches!(load, Load::Map(_)));
        let most = most.map(|most| load.raised_to(most)).map(|most| {
            let spend = spend.map(|_| spec.prices.spend_at_least(&most, level));
            (most, spend)
        });
        let mut quote = Box::new(Quote {
            spend,
            budgets: SmallVec::new(),
            over: Vec::new(),
            most,
            enforced: 0,
        });
        let mut earmarked = None;

        for (configured, is_shadow) in spec.budget_entries() {
            let Some(name) = payer.budget(configured) else { continue };
            let opened = match &name {
                Ok(name) => self.open_budget(entry, id, name)?,
                Err(fault) => Err(fault.clone()),
            };
            let fault = match opened {
                Ok(budget) if quote.budgets.iter().any(|(other, _)| *other == budget) => None,
                Ok(budget) => {
                    let record = self.records.resource(budget)?;
                    let mut fault = record.budget_fault(amounts, entry.now);
                    if !is_shadow {
                        quote.enforced += 1;
                        fault = missing_price(&spec.prices, &record.spec, payer).or(fault);
                        if let (Some((most, spend)), None) = (&quote.most, &earmarked) {
                            let most = Amounts::of_request(most, *spend, &spec.prices);
                            let budget_name = || record.name.to_string();
                            earmarked = (self.earmark_fault(budget, most, entry.now))
                                .map(|fault| BudgetRefusal { budget: budget_name(), fault });
                        }
                    }
                    quote.budgets.push((budget, fault.is_some()));
                    fault
                }
                Err(fault) => Some(fault),
            };
            let Some(fault) = fault else { continue };
            let name = name.ok().filter(|_| fault != BudgetFault::BadName);
            let budget = name.unwrap_or_else(|| configured.without_fallbacks());
            if !is_shadow {
                let over = BudgetEvent::Over { entry: configured.clone(), is_shadow };
                entry.emit(self.records.resource(id)?, EventKind::Budget(over));
                return Err(Refusal::Budget(Box::new(BudgetRefusal { budget, fault })));
            }
            if quote.over.iter().all(|(_, other)| *other != budget) {
                quote.over.push((configured.clone(), budget));
            }
        }
        earmarked.map_or(Ok(quote), |refusal| Err(Refusal::Budget(Box::new(refusal))))
    }

    /// Like [`State::quote`], for a waiter that a resource is about to grant.
    pub(crate) fn quote_waiter(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        seq: LeaseSeq,
    ) -> Result<Box<Quote>, Refusal> {
        let lease = self.records.lease(seq)?;
        let (load, lane) = (lease.load.clone(), lease.named_lane().cloned());
        let (metadata, terms) = (lease.metadata.clone(), lease.terms.clone());
        self.quote(entry, id, &load, Payer::new(lane.as_ref(), &metadata, terms.as_deref()))
    }

    /// Finds or instantiates a budget of a resource, or else finds its copy, and checks that it is eligible.
    fn open_budget(
        &mut self,
        entry: &mut Entry,
        resource: ResourceId,
        name: &str,
    ) -> Result<Result<ResourceId, BudgetFault>, InvariantViolation> {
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
        let most =
            quote.most.as_ref().map(|(most, spend)| Amounts { load: Some(most), spend: *spend });
        for (nth, (id, is_over)) in quote.budgets.into_iter().enumerate() {
            let most = most.filter(|_| nth < quote.enforced);
            bill.earmarks.extend(most.and_then(|most| self.earmark(id, amounts, most)));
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
        bill.list(&mut self.indexes.bills);
        self.records.edit_lease(seq)?.bill = Some(bill);
        Ok(())
    }

    /// The earmark for the amount that a request may cost a budget beyond its charge, if any.
    fn earmark(&self, id: ResourceId, charged: Amounts<'_>, most: Amounts<'_>) -> Option<Earmark> {
        let units = self.records.resources.get(id)?.limits().filter_map(|limit| {
            let cost = &limit.spec.cost;
            let more = most.units(cost)?.saturating_sub(charged.units(cost).unwrap_or(0));
            // Such a limit never counts more than the load.
            (more > 0 && limit.spec.true_up != TrueUp::None).then_some((limit.counter.id, more))
        });
        Some(Earmark { budget: id, units: units.collect() }).filter(|it| !it.units.is_empty())
    }

    /// Emits the event for a change to a budget's counters, and schedules its advance if one is needed.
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

/// The fault of a request that a budget of money would not count, because a price is missing.
fn missing_price(prices: &Prices, budget: &ResourceSpec, payer: Payer<'_>) -> Option<BudgetFault> {
    let needed = payer.terms.priced_by.as_ref().filter(|_| budget.counts(SPEND))?;
    let is_covered = needed.iter().any(|key| prices.given(key.as_str()).is_some());
    (!is_covered).then(|| BudgetFault::NoPrice(needed.first().cloned()))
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
