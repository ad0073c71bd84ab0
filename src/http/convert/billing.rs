//! Converts budgets and prices. A mistake within one field is a 400; the limiter checks the rest.

use std::collections::BTreeMap;

use ratequeue_api::lease::Load as WireLoad;
use ratequeue_api::{AcquireRequest, Lease, ReleaseRequest};
use ratequeue_limiter::caps::{BUDGETS_MAX, PRICES_MAX};
use ratequeue_limiter::{
    BadName, BillDetails, BillTerms, BillView, BudgetEntry, Load, PriceKey, ResourceName,
};

use crate::http::problem::Failure;

/// Parses the list in `field`, which is `budgets` or `shadow_budgets`.
pub fn entries(field: &str, texts: &[String]) -> Result<Vec<BudgetEntry>, Failure> {
    let bad = |why: String| Failure::bad_request(format!("{field}{why}."));
    if texts.len() > BUDGETS_MAX {
        return Err(bad(format!(" must have at most {BUDGETS_MAX} entries, not {}", texts.len())));
    }
    let mut entries = Vec::new();
    for (nth, text) in texts.iter().enumerate() {
        let entry = BudgetEntry::new(text).map_err(|why| bad(format!("[{nth}]: {why}")))?;
        if entries.contains(&entry) {
            return Err(bad(format!(" names {entry} twice")));
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Parses the prices of a definition, or those of a patch, where `None` removes one.
pub fn prices<T: Copy + Into<Option<u64>>>(
    prices: &BTreeMap<String, T>,
) -> Result<BTreeMap<PriceKey, T>, Failure> {
    let count = prices.values().filter_map(|price| (*price).into()).count();
    if count > PRICES_MAX {
        let detail = format!("prices must have at most {PRICES_MAX} entries, not {count}.");
        return Err(Failure::bad_request(detail));
    }
    let entry = |(key, price): (&String, &T)| {
        let bad = |why| Failure::bad_request(format!("prices.{key}: {why}."));
        Ok((PriceKey::new(key).map_err(bad)?, *price))
    };
    prices.iter().map(entry).collect()
}

/// Adds the spend and the charges to budgets to a held lease.
pub fn add_bill(lease: &mut Lease, bill: &BillView) {
    let budgets = bill.budgets.iter().map(|(name, charged)| {
        (name.to_string(), charged.iter().map(|(limit, n)| (limit.to_string(), *n)).collect())
    });
    lease.budgets = budgets.collect();
    lease.over_budget.clone_from(&bill.over_budget);
    lease.spend = bill.spend;
}

/// Takes the terms for budgets out of an acquire.
pub fn terms(body: &mut AcquireRequest) -> Result<Option<Box<BillTerms>>, Failure> {
    let terms = BillTerms {
        names_default_lane: body.lane.as_deref() == Some("default"),
        earmark: units(body.earmark.take())?,
        priced_by: names("priced_by", body.priced_by.take(), PriceKey::new)?,
        paid: names("paid", body.paid.take(), ResourceName::new)?,
    };
    Ok(terms.boxed())
}

/// Takes the details of the bill out of a release.
pub fn details(body: &mut ReleaseRequest) -> Result<Option<Box<BillDetails>>, Failure> {
    let details = BillDetails {
        estimated_part: units(body.estimated_part.take())?,
        spend: body.spend,
        estimated_spend: body.estimated_spend,
        paid: names("paid", body.paid.take(), ResourceName::new)?,
    };
    Ok(details.boxed())
}

pub fn units(dimensions: Option<BTreeMap<String, u64>>) -> Result<Option<Load>, Failure> {
    dimensions.map(|map| super::load(WireLoad::Map(map))).transpose()
}

fn names<T>(
    field: &str,
    texts: Option<Vec<String>>,
    parse: fn(&str) -> Result<T, BadName>,
) -> Result<Option<Vec<T>>, Failure> {
    let names = texts.map(|texts| texts.iter().map(|text| parse(text)).collect());
    names.transpose().map_err(|why| Failure::bad_request(format!("{field}: {why}.")))
}
