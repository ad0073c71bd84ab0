//! Describes the pace of an adaptive resource.

use std::collections::BTreeMap;

use ratequeue_api::watch::LimitStats;

use super::spend::units;
use crate::cli::output::{NONE, printable};

/// Stands for an open quota, which is a ceiling that means "unknown".
pub const OPEN: &str = "open";

/// Returns true if a limit has nothing but its open quota to compare its usage with.
pub fn is_unknown(usage: &LimitStats) -> bool {
    usage.open && usage.pace.is_none()
}

pub fn quota_cell(usage: &LimitStats) -> String {
    if usage.open { OPEN.to_owned() } else { units(usage.quota, usage.counts_spend) }
}

pub fn used_cell(usage: &LimitStats) -> String {
    units(usage.quota_use().0, usage.counts_spend)
}

pub fn remaining_cell(usage: &LimitStats) -> String {
    if is_unknown(usage) { NONE.to_owned() } else { units(usage.remaining, usage.counts_spend) }
}

/// Describes a pace: `tpm at 30000 (the provider reports this limit)`, `tpm at its quota`.
pub fn describe(limit: &str, pace: Option<u64>, cause: Option<&str>) -> String {
    let Some(pace) = pace else { return printable(&format!("{limit} at its quota")) };
    let cause = match cause {
        Some("provider_limit") => "the provider reports this limit",
        Some("throttled") => "the provider returned 429s at a higher rate",
        Some("starting") => "starting: rises with each success",
        other => other.unwrap_or("unknown cause"),
    };
    printable(&format!("{limit} at {pace} ({cause})"))
}

/// Explains a token bucket whose REMAINING is far from its quota because of its burst.
fn burst_note((name, limit): (&String, &LimitStats)) -> Option<String> {
    let is_small = limit.capacity < limit.pace.unwrap_or(limit.quota) && !limit.open;
    let burst = units(limit.capacity, limit.counts_spend);
    if is_small {
        return Some(format!("{name} grants at most its burst of {burst} at once"));
    }
    let has_older_usage = limit.capacity > limit.quota && limit.used > limit.quota_use().0;
    let used = units(limit.used, limit.counts_spend);
    has_older_usage.then(|| format!("{name} has yet to refill {used} of its burst of {burst}"))
}

/// Explains below a table why REMAINING is not QUOTA less USED.
pub fn table_notes(limits: &BTreeMap<String, LimitStats>) -> impl Iterator<Item = String> {
    let labelled = notes(limits).into_iter().map(|(label, text)| format!("{label}: {text}"));
    limits.iter().filter_map(burst_note).chain(labelled)
}

/// Describes the paces, the debits and the quotas that the provider contradicts, each with a label.
pub fn notes(limits: &BTreeMap<String, LimitStats>) -> Vec<(&'static str, String)> {
    let mut notes = Vec::new();
    for (name, usage) in limits {
        if usage.pace.is_some() {
            notes.push(("paced", describe(name, usage.pace, usage.pace_cause.as_deref())));
        }
        if usage.debited > 0 {
            // A debit of an open quota is as large as that quota.
            let by =
                if is_unknown(usage) { String::new() } else { format!(" by {}", usage.debited) };
            let text = format!("{name}{by} (the provider reported less remaining)");
            notes.push(("debited", text));
        }
        notes.extend(usage.warning.as_deref().map(|warning| ("warning", printable(warning))));
    }
    notes
}
