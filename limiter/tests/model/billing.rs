//! Compares the bills, the budgets and the daily usage of the core with those of the model.

use std::collections::BTreeMap;

use ratequeue_limiter::{EndDetails, Grant, Released, State, UsageFilter, UsageKey, UsageRow};

use crate::naive::Model;
use crate::naive::bill::{Bill, Usage};
use crate::naive::daily::{Row, Rows};
use crate::naive::pricing::Items;
use crate::run::ensure;
use crate::steps::translate::{DIMENSIONS, resource_name};

/// Checks the spend of a held lease, its charges to budgets, and the shadow budgets that it
/// exceeds.
pub fn check_held(model: &Model, lease: usize, grant: &Grant) -> Result<(), String> {
    let (bill, view) = (&model.bills[&lease], grant.bill.clone().unwrap_or_default());
    let charges = bill.charges.iter().filter(|charge| charge.charged.units > 0);
    let charges = charges.map(|it| (model.resources[it.budget].name, it.limit, it.charged.units));
    let actual = view.budgets.iter().flat_map(|(budget, limits)| {
        limits.iter().map(|(limit, units)| (budget.as_str(), limit.as_str(), *units))
    });
    let is_same = (view.spend, &view.over_budget) == (bill.billed_spend(), &bill.over_budget);
    ensure(is_same && actual.eq(charges), || format!("{view:?} should be {bill:?}"))
}

/// Checks the spend and the `unpriced` warning in the response to a release.
pub fn check_released(model: &Model, lease: usize, released: &Released) -> Result<(), String> {
    let bill = model.bills.get(&lease);
    let expected = bill.map_or((None, false), |bill| (bill.billed_spend(), bill.is_unpriced));
    let estimate = bill.filter(|_| model.level > 9).map_or(0, Bill::estimated_spend);
    let is_same = (released.spend, released.unpriced.is_some()) == expected;
    ensure(is_same && released.estimated_spend == estimate, || {
        format!("{released:?} should follow from {bill:?}")
    })
}

/// Checks the usage in the event of a lease that has just been released or has expired.
pub fn check_ended(model: &Model, lease: usize, details: &EndDetails) -> Result<(), String> {
    let units = details.dimensions.iter().flat_map(|load| load.dimensions());
    let units = units.map(|(name, units)| (name.to_string(), units)).collect();
    let usage = model.bills[&lease].usage();
    ensure((details.spend, dimensions(&units)) == (usage.spend, usage.dimensions), || {
        format!("{details:?} should be {usage:?}")
    })
}

/// Checks the usage of a resource's rate limits. An evicted instance counts as having no usage.
pub fn check_rates(model: &Model, id: usize, state: &State) -> Result<(), String> {
    let resource = &model.resources[id];
    let usage = state.usage(&resource_name(resource.name), state.now());
    let limits = usage.map(|usage| usage.limits).unwrap_or_default();
    resource.limits.iter().try_for_each(|(name, tracked)| {
        let used = limits.iter().find(|limit| limit.name.as_str() == *name).map_or(0, |it| it.used);
        let expected = tracked.used(0, model.now);
        ensure(used == expected, || format!("{}/{name} uses {used}, not {expected}", resource.name))
    })
}

/// Returns the units of the model's dimensions `a` and `b`, in that order.
fn dimensions(units: &BTreeMap<String, u64>) -> [u64; 2] {
    DIMENSIONS.map(|name| units.get(name).copied().unwrap_or(0))
}

/// Compares all rows of daily and monthly usage with the model. Reads pages of only three rows, so
/// that paging is tested too.
pub fn check_usage_rows(model: &Model, state: &State) -> Result<(), String> {
    check_table(model, &model.rows, state.usage_rows(), |all, at| state.daily_usage(all, at, 3))?;
    check_table(model, &model.months, state.monthly_rows(), |all, at| {
        state.monthly_usage(all, at, 3)
    })
}

/// Reads all pages of one usage table, and compares them with the model's rows. `len` is the core's
/// row count, which includes the rows that have no date yet and that no page shows.
fn check_table(
    model: &Model,
    expected: &Rows,
    len: usize,
    page: impl Fn(&UsageFilter, Option<&UsageKey>) -> (Vec<UsageRow>, Option<UsageKey>),
) -> Result<(), String> {
    let all = UsageFilter { prefix: String::new(), lane: None, from: i32::MIN, to: i32::MAX };
    let (mut rows, mut after) = page(&all, None);
    while let Some(key) = after {
        let (more, next) = page(&all, Some(&key));
        rows.extend(more);
        after = next;
    }

    let actual = rows.iter().map(|row| {
        let &UsageRow { ref key, leases, estimated, used, spend, .. } = row;
        let usage = Usage { used, spend, dimensions: dimensions(&row.dimensions) };
        let key = (key.resource.as_str(), key.lane.as_str(), Some(i64::from(key.day)));
        let billed = row.billed.iter().map(|(name, units)| (name.as_str(), *units));
        let items = Items::new(billed, row.unpriced.iter().map(String::as_str));
        (key, leases, estimated, usage, row.estimated_spend, items)
    });
    let expected_rows =
        expected.iter().filter(|((_, _, day), _)| day.is_some()).map(|(key, (row, _))| {
            let Row { leases, estimated, estimated_spend, usage, ref items } = *row;
            // The estimated part of the spend is recorded from feature level 6 on.
            let is_known = usage.spend.is_some() && model.level > 5;
            (*key, leases, estimated, usage, is_known.then_some(estimated_spend), items.clone())
        });
    ensure(actual.eq(expected_rows) && len == expected.len(), || {
        format!("{rows:?} should be {expected:?}")
    })
}
