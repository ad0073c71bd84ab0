//! Describes the pace of an adaptive resource.

use ratequeue_api::detail::{LimitStatsDetail, StatsDetail};

use crate::cli::output::{NONE, printable};

/// Stands for an open quota, which is a ceiling that means "unknown".
pub const OPEN: &str = "open";

/// Returns true if a limit has nothing but its open quota to compare its usage with.
pub fn is_unknown(usage: &LimitStatsDetail) -> bool {
    usage.open && usage.pace.is_none()
}

pub fn quota_cell(usage: &LimitStatsDetail) -> String {
    if usage.open { OPEN.to_owned() } else { usage.quota.to_string() }
}

pub fn remaining_cell(usage: &LimitStatsDetail) -> String {
    if is_unknown(usage) { NONE.to_owned() } else { usage.remaining.to_string() }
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

/// Describes the paces, the debits and the quotas that the provider contradicts, each with a label.
pub fn notes(stats: &StatsDetail) -> Vec<(&'static str, String)> {
    let mut notes = Vec::new();
    for (name, usage) in &stats.limits {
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
