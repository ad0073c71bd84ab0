//! Warnings about bounds that fill and credentials that expire, for `doctor` and the dashboard. The
//! metrics export the same measurements.

use ratequeue_api::cluster::Notice;
use ratequeue_limiter::{ApiKey, Capacity, State, Table};
use ratequeue_raft::NodeId;

/// A bound gets a notice when it is this full.
pub const FULL_PERCENT: u64 = 80;
pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// A key or a certificate gets a notice this long before it expires.
pub const RENEW_MS: u64 = 30 * DAY_MS;
/// An expired key keeps its notice for this long, unless it is revoked.
const EXPIRED_KEY_MS: u64 = 7 * DAY_MS;
/// Further keys share one notice.
const KEYS_NAMED_MAX: usize = 10;

/// The kind of a notice about a bound, other than that of a usage table.
pub const BOUND: &str = "bound";
/// The kind of a notice about an API key.
pub const API_KEY: &str = "api_key";

/// Returns a table's label in the metrics, the name of its entries, and the advice when it fills.
pub fn describe(table: &Table) -> (&'static str, &'static str, &'static str) {
    const RESOURCES: &str = "delete unused resources, or replace similar ones with a template";
    const LANES: &str =
        "use fewer lanes, or shorter windows: a lane stays while it has usage under a ceiling";
    const ROWS: &str = "free rows with `ratequeue usage delete`, and use fewer lanes. A full table counts new rows as (other)";
    match table {
        Table::Resources => ("resources", "resources", RESOURCES),
        Table::Names => ("names", "names of resources", RESOURCES),
        Table::Templates => ("templates", "templates", "delete unused templates"),
        Table::Instances => (
            "instances",
            "instances of templates",
            "find the largest with `ratequeue template list`, and shorten its window or split it across regions: an instance stays while it has usage",
        ),
        Table::Lanes => ("lanes", "lanes", LANES),
        Table::LanesOf(_) => ("lanes_per_resource", "lanes", LANES),
        Table::Calendars => ("calendars", "pairs of period and time zone", "use fewer time zones"),
        Table::Leases => (
            "leases",
            "waiting and held leases",
            "look for clients that do not release, and shorten ttl_ms",
        ),
        Table::DailyRows => ("daily_rows", "rows of daily usage", ROWS),
        Table::MonthlyRows => ("monthly_rows", "rows of monthly usage", ROWS),
        Table::ApiKeys => ("api_keys", "API keys", "revoke unused keys"),
    }
}

/// Returns a notice for each table of a group that is nearly full.
pub fn of_bounds(group: &str, capacities: &[Capacity]) -> Vec<Notice> {
    let notices = capacities.iter().filter_map(|Capacity { table, used, max }| {
        let percent = Some(used * 100 / max).filter(|percent| *percent >= FULL_PERCENT)?;
        let (_, entries, advice) = describe(table);
        let owner = if let Table::LanesOf(Some(name)) = table {
            format!("resource {name}")
        } else {
            format!("group {group}")
        };
        let kind =
            if matches!(table, Table::DailyRows | Table::MonthlyRows) { "usage" } else { BOUND };
        Some(Notice::new(
            kind,
            format!("{owner} has {used} of {max} {entries} ({percent} %)"),
            advice,
        ))
    });
    notices.collect()
}

/// Returns the keys that will expire or have lately expired, with their expiry.
pub fn key_expiries(state: &State, now_ms: u64) -> impl Iterator<Item = (u64, &ApiKey)> {
    let expiries = state.all_api_keys().filter_map(|key| Some((key.expires_at_ms?, key)));
    expiries.filter(move |(at_ms, key)| {
        !key.is_revoked() && now_ms.saturating_sub(*at_ms) < EXPIRED_KEY_MS
    })
}

/// Returns the notices for keys that expire soon. Those that fail `may_name` are only counted.
pub fn of_keys<'a>(
    expiries: impl Iterator<Item = (u64, &'a ApiKey)>,
    may_name: impl Fn(&ApiKey) -> bool,
    now_ms: u64,
) -> Vec<Notice> {
    let mut due: Vec<_> = expiries.filter(|(at_ms, _)| is_due(*at_ms, now_ms)).collect();
    // Oldest first, so that short-lived keys cannot hide one that has been in use for a year.
    due.sort_by_key(|(_, key)| key.created_at_ms);
    let named = due.iter().filter(|(_, key)| may_name(key)).take(KEYS_NAMED_MAX);
    let mut notices: Vec<Notice> = named
        .map(|(at_ms, key)| {
            let detail = format!("API key {} ({}) {}", key.id, key.name, expiry(*at_ms, now_ms));
            let advice = "create a new key for its clients, and then revoke this one. A rotation does not extend it";
            Notice::new(API_KEY, detail, advice)
        })
        .collect();
    let detail = match due.len() - notices.len() {
        0 => return notices,
        1 => "another API key expires within 30 days, or has just expired".to_owned(),
        others => format!("{others} other API keys expire within 30 days, or have just expired"),
    };
    let advice = "run `ratequeue key list` with a key that has the `cluster` scope";
    notices.push(Notice::new(API_KEY, detail, advice));
    notices
}

/// Returns a notice if the first certificate of a node to expire does so soon.
pub fn of_certificate(node: NodeId, at_ms: u64, now_ms: u64) -> Option<Notice> {
    let advice = "renew it, for example with `ratequeue cert node --force`; no restart is needed. The \
         metric ratequeue_certificate_expiry_timestamp_seconds shows which one it is";
    let detail = || format!("a certificate of node {node} {}", expiry(at_ms, now_ms));
    is_due(at_ms, now_ms).then(|| Notice::new("certificate", detail(), advice))
}

/// Formats a UTC day that is counted from 1970-01-01: `2026-12-18`.
pub fn date_of_day(day: i32) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(i64::from(day) * 24 * 60 * 60);
    at.map_or_else(|_| "an unknown day".to_owned(), |at| at.date().to_string())
}

fn is_due(at_ms: u64, now_ms: u64) -> bool {
    at_ms.saturating_sub(now_ms) < RENEW_MS
}

fn expiry(at_ms: u64, now_ms: u64) -> String {
    match at_ms.saturating_sub(now_ms) / DAY_MS {
        _ if at_ms <= now_ms => "has expired".to_owned(),
        0 => "expires in less than a day".to_owned(),
        1 => "expires in 1 day".to_owned(),
        days => format!("expires in {days} days"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_gets_a_notice_from_80_percent() {
        for empty in State::new().capacities(0) {
            let notices = |used| of_bounds("eu", &[Capacity { used, ..empty.clone() }]).len();
            let threshold = (empty.max * 4).div_ceil(5);
            assert_eq!([0, threshold - 1, threshold, empty.max + 1].map(notices), [0, 0, 1, 1]);
        }
    }
}
