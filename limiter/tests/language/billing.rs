//! The script commands for budgets, prices, daily usage and early rejection.
//!
//! ```text
//! put and patch: [budgets='ENTRY ENTRY'] [shadow='ENTRY ENTRY'] [prices=KEY.N/KEY.null]
//!     [usage_days=N] [fail_fast=true]
//! put with claim=N, patch and delete: [scope='PATTERN PATTERN']
//! release KEY [billed=DIM.N/DIM.N] [counted=LOAD] [counted_window_ms=N] [basis=estimated|unused]
//!     [guessed=DIM.N/DIM.N] [spend=N] [estimated_spend=N] [paid='BUDGET BUDGET']
//! acquire: [earmark=DIM.N/DIM.N] [priced_by='KEY KEY'] [paid='BUDGET BUDGET']
//! usage [prefix=TEXT] [lane=LANE] [from=DAY] [to=DAY]: the rows of daily usage
//! usage itemized=true [...]: also their estimated spend, billed units and missing prices
//! usage period=month [...]: the monthly rows, their estimated spend and their gaps
//! ```
//! An `ENTRY` names a budget, as in `t:{lane}`.

use goldenscript::{Argument, ArgumentConsumer};
use ratequeue_limiter::{
    BadName, BillDetails, BillTerms, BudgetEntry, BudgetScope, Load, NamePattern, PriceKey,
    ResourceName, ResourcePatch, State, UsageFilter, UsagePeriod, UsageRow,
};

use super::{Result, load, number, parse_patch, sharing, take};

/// Adds a billing setting to a patch. Returns false for any other argument.
pub fn add_setting(arg: &Argument, patch: &mut ResourcePatch) -> Result<bool> {
    let entries = |text: &str| text.split(' ').map(|entry| Ok(BudgetEntry::new(entry)?)).collect();
    let price = |text: &str| {
        let (key, price) = text.split_once('.').ok_or("a price is KEY.N")?;
        Ok((PriceKey::new(key)?, (price != "null").then(|| number(price)).transpose()?))
    };
    match arg.key.as_deref().unwrap_or_default() {
        "budgets" => patch.budgets = parse_patch(&arg.value, entries)?,
        "shadow" => patch.shadow_budgets = parse_patch(&arg.value, entries)?,
        "prices" => {
            patch.prices = parse_patch(&arg.value, |text| text.split('/').map(price).collect())?
        }
        "usage_days" => patch.usage_days = parse_patch(&arg.value, number)?,
        "fail_fast" => patch.fail_fast = parse_patch(&arg.value, number)?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Parses `scope`, the patterns of the budgets that a change may add or remove.
pub fn scope(args: &mut ArgumentConsumer<'_>) -> Result<BudgetScope> {
    let patterns = |text: &str| text.split(' ').map(|it| Ok(NamePattern::new(it)?)).collect();
    take(args, "scope").map(patterns).transpose()
}

/// Parses `counted`, the units that the provider counted against its quota.
pub fn counted(args: &mut ArgumentConsumer<'_>) -> Result<Option<Load>> {
    take(args, "counted").map(load).transpose()
}

/// Parses `billed`, the usage from which the spend is computed.
pub fn billed(args: &mut ArgumentConsumer<'_>) -> Result<Option<Load>> {
    take(args, "billed").map(load).transpose()
}

/// Parses the terms of an acquire for its budgets.
pub fn terms(args: &mut ArgumentConsumer<'_>) -> Result<Option<Box<BillTerms>>> {
    let terms = BillTerms {
        earmark: take(args, "earmark").map(load).transpose()?,
        priced_by: names(args, "priced_by", PriceKey::new)?,
        paid: names(args, "paid", ResourceName::new)?,
        ..BillTerms::default()
    };
    Ok(terms.boxed())
}

/// Parses the details of the bill in a release.
pub fn details(args: &mut ArgumentConsumer<'_>) -> Result<Option<Box<BillDetails>>> {
    let details = BillDetails {
        estimated_part: take(args, "guessed").map(load).transpose()?,
        spend: take(args, "spend").map(number).transpose()?,
        estimated_spend: take(args, "estimated_spend").map(number).transpose()?,
        paid: names(args, "paid", ResourceName::new)?,
    };
    Ok(details.boxed())
}

fn names<T>(
    args: &mut ArgumentConsumer<'_>,
    key: &str,
    parse: fn(&str) -> std::result::Result<T, BadName>,
) -> Result<Option<Vec<T>>> {
    Ok(take(args, key).map(|text| text.split_whitespace().map(parse).collect()).transpose()?)
}

/// Runs the `usage` query. Daily rows are read in pages of two, to exercise paging.
pub fn usage(state: &State, args: &mut ArgumentConsumer<'_>) -> Result<String> {
    let filter = UsageFilter {
        prefix: take(args, "prefix").unwrap_or_default().to_owned(),
        lane: sharing::lane(args)?,
        from: take(args, "from").map_or(Ok(i32::MIN), number)?,
        to: take(args, "to").map_or(Ok(i32::MAX), number)?,
    };
    if take(args, "period") == Some("month") {
        return Ok(format_months(state, &filter));
    }
    // A page is its rows and a cursor, which is `None` on the last page.
    let next =
        |(_, after): &(_, Option<_>)| Some(state.daily_usage(&filter, Some(after.as_ref()?), 2));
    let pages = std::iter::successors(Some(state.daily_usage(&filter, None, 2)), next);
    let format = if take(args, "itemized").is_some() { format_items } else { format_row };
    let lines: Vec<_> = pages.flat_map(|(rows, _)| rows).map(format).collect();
    Ok(if lines.is_empty() { "no usage".to_owned() } else { lines.join("\n") })
}

fn format_months(state: &State, filter: &UsageFilter) -> String {
    let rows = state.monthly_usage(filter, None, 100).0.into_iter().map(|month| {
        let estimate = month.estimated_spend.map_or("unknown".to_owned(), |it| it.to_string());
        format!("{}, estimated spend {estimate}", format_row(month))
    });
    let gaps = state.usage_gaps(UsagePeriod::Month, filter);
    let gaps = gaps.iter().map(|gap| format!("gap until day {}: {:?}", gap.to, gap.cause));
    let lines: Vec<_> = rows.chain(gaps).collect();
    if lines.is_empty() { "no usage".to_owned() } else { lines.join("\n") }
}

fn format_items(row: UsageRow) -> String {
    let UsageRow { key, leases, estimated, spend, estimated_spend, billed, unpriced, .. } = row;
    format!(
        "{} {}: {estimated} of {leases} estimated, {} of spend {}, billed {billed:?}, unpriced {unpriced:?}",
        key.resource,
        key.lane,
        estimated_spend.unwrap_or(0),
        spend.unwrap_or(0)
    )
}

fn format_row(
    UsageRow { key, leases, used, dimensions, spend, estimated, .. }: UsageRow,
) -> String {
    let dimensions: String = dimensions.iter().map(|(name, n)| format!(" {name}={n}")).collect();
    let spend = spend.map_or(String::new(), |spend| format!(", spend {spend}"));
    format!(
        "{} {} day {}: {leases} leases, {estimated} estimated, used {used}{dimensions}{spend}",
        key.resource, key.lane, key.day
    )
}

/// Parses `basis`, which states how the client knows the usage that it reports.
pub fn basis(args: &mut ArgumentConsumer<'_>) -> Result<ratequeue_limiter::Basis> {
    use ratequeue_limiter::Basis;
    match args.lookup("basis").map(|arg| arg.value.as_str()) {
        None => Ok(Basis::Unstated),
        Some("estimated") => Ok(Basis::Estimated),
        Some("unused") => Ok(Basis::Unused),
        Some(other) => Err(format!("unknown basis {other}").into()),
    }
}
