//! Formats the settings of resources and templates.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::ResourceView;
use ratequeue_api::lane::{LaneStats, LaneView};
use ratequeue_api::view::LimitView;
use ratequeue_input::money;
use ratequeue_limiter::caps::OPEN_QUOTA;

use super::own;
use super::pace::OPEN;
use super::spend::units;
use crate::cli::duration::show;
use crate::cli::names::text_of;
use crate::cli::output::{cell, pairs, printable, table};
use crate::http::money::is_money;

/// Column titles for [`limit_cells`].
pub const LIMIT_TITLES: [&str; 8] =
    ["LIMIT", "KIND", "ALGORITHM", "QUOTA", "WINDOW", "BURST", "COST", "TRUE-UP"];

pub fn is_adaptive(resource: &ResourceView) -> bool {
    resource.feedback.is_some_and(|feedback| feedback.adaptive)
}

/// Returns true if a limit's quota only stands for "unknown".
pub fn is_open(resource: &ResourceView, limit: &LimitView) -> bool {
    is_adaptive(resource) && limit.kind == "rate" && limit.quota >= OPEN_QUOTA
}

pub fn limit_cells(resource: &ResourceView, name: &str, limit: &LimitView) -> [String; 8] {
    let is_open = is_open(resource, limit);
    let counts_spend = is_money(name, limit.cost.as_deref());
    let amount =
        |n: u64| if is_open && n >= OPEN_QUOTA { OPEN.to_owned() } else { units(n, counts_spend) };
    let zone = limit.time_zone.as_deref().unwrap_or("UTC");
    let period = limit.period.as_ref().map(|period| format!("{period}@{zone}"));
    [
        name.to_owned(),
        limit.kind.clone(),
        cell(limit.algorithm.as_ref()),
        amount(limit.quota),
        cell(period.or(limit.window_ms.map(show))),
        cell(limit.burst.map(amount)) + if limit.overdraft { "+overdraft" } else { "" },
        cell(limit.cost.as_ref()),
        cell(limit.true_up.as_ref()),
    ]
}

pub fn version(resource: &ResourceView) -> String {
    format!("{} (since log index {})", resource.version, resource.effective_index)
}

/// Returns the template, the plan and the own fields as labeled values, where they apply.
pub fn inheritance(resource: &ResourceView) -> Vec<(&'static str, String)> {
    let template = resource.template.as_ref().or(resource.follows.as_ref());
    let own = if resource.own.is_empty() { "none".to_owned() } else { resource.own.join(", ") };
    let fields = [
        ("template", template.cloned()),
        ("plan", resource.plan.clone()),
        ("own fields", own::inherits(resource).then_some(own)),
    ];
    fields.into_iter().filter_map(|(label, value)| Some((label, value?))).collect()
}

/// Returns the wait, lease, feedback and grant settings as labeled values.
pub fn timing(resource: &ResourceView) -> Vec<(&'static str, String)> {
    let ResourceView { queue, lease, feedback, .. } = resource;
    let ttl = format!("{} (max {})", show(lease.default_ttl_ms), show(lease.max_ttl_ms));
    let mut wait = show(queue.max_wait_ms);
    if resource.uncapped_waits {
        wait = format!("a request's own timeout, or {wait} without one");
    }
    let mut fields = vec![
        ("max wait", wait + if queue.fail_fast { ", fail fast" } else { "" }),
        ("claim timeout", show(queue.claim_ms)),
        ("lease TTL", ttl),
    ];
    fields.extend(feedback.map(|feedback| {
        let (pause, headroom) = (show(feedback.max_pause_ms), feedback.headroom_percent);
        let adaptive = if feedback.adaptive { ", adaptive" } else { "" };
        ("feedback", format!("max pause {pause}, headroom {headroom}%{adaptive}"))
    }));
    fields.extend(resource.grants.clone().map(|grants| ("grants", grants)));
    fields
}

/// Returns the budgets, prices and usage retention as labeled values, where they are set.
pub fn accounting(resource: &ResourceView) -> Vec<(&'static str, String)> {
    let ResourceView { budgets, shadow_budgets, prices, usage_days, .. } = resource;
    let mut fields: Vec<_> = budgets.iter().map(|entry| ("budget", entry.clone())).collect();
    fields.extend(shadow_budgets.iter().map(|entry| ("shadow budget", entry.clone())));
    if !prices.is_empty() {
        let prices: Vec<_> =
            prices.iter().map(|(key, n)| format!("{key}={}", money::show(*n))).collect();
        fields.push(("prices", format!("{} per million", prices.join(","))));
    }
    fields.extend((*usage_days > 0).then(|| ("usage days", usage_days.to_string())));
    fields.extend(resource.regional_copies.then(|| ("copies", "in every region".to_owned())));
    fields
}

/// Formats labeled values, one per line.
pub fn fields(fields: &[(&str, String)]) -> String {
    fields.iter().map(|(name, value)| format!("{name:<13}  {}\n", printable(value))).collect()
}

/// Formats the configured and the active lanes after a blank line, or nothing if there are none.
/// Without `stats`, the usage columns are omitted.
pub fn lanes(
    settings: &BTreeMap<String, LaneView>,
    stats: Option<&BTreeMap<String, LaneStats>>,
) -> String {
    let active = stats.into_iter().flat_map(BTreeMap::keys);
    let names: BTreeSet<&String> = settings.keys().chain(active).collect();
    if names.is_empty() {
        return String::new();
    }

    let default = LaneView::default();
    let rows = names.into_iter().map(|name| {
        let covers = |key: &str| key.strip_suffix('*').is_some_and(|it| name.starts_with(it));
        let by_prefix =
            settings.iter().filter(|(key, _)| covers(key)).max_by_key(|(key, _)| key.len());
        let lane = settings.get(name).or(by_prefix.map(|(_, lane)| lane)).unwrap_or(&default);
        let (weight, max_waiting) = (lane.weight.max(1).to_string(), cell(lane.max_waiting));
        let mut row =
            vec![text_of(name), weight, pairs(&lane.max), pairs(&lane.reserve), max_waiting];
        if let Some(usage) = stats.map(|stats| stats.get(name)) {
            row.push(cell(usage.map(|usage| usage.held)));
            row.push(cell(usage.map(|usage| usage.queue_depth)));
        }
        row
    });
    let mut titles = vec!["LANE", "WEIGHT", "MAX", "RESERVE", "MAX WAITING"];
    titles.extend(stats.into_iter().flat_map(|_| ["HELD", "WAITING"]));
    format!("\n{}", table(&titles, &rows.collect::<Vec<_>>()))
}
