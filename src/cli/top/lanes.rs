//! The table of a resource's lanes.

use std::cmp::Reverse;

use ratatui::layout::Constraint::{Fill, Length};
use ratatui::style::Stylize;
use ratatui::widgets::{Row, Table};
use ratequeue_api::usage::LaneLimits;
use ratequeue_api::watch::ResourceStats;

use super::format::compact;
use crate::cli::names::text_of;
use crate::cli::output::printable;

/// Returns a table of the `most` busiest lanes and its height, or `None` if there is nothing to show.
pub fn table(stats: &ResourceStats, most: usize) -> Option<(Table<'static>, usize)> {
    if stats.lanes.is_empty() || most == 0 {
        return None;
    }
    let mut lanes: Vec<_> = stats.lanes.iter().collect();
    let hidden = lanes.len().saturating_sub(most);
    lanes.sort_by_key(|(_, lane)| Reverse((lane.queue_depth, lane.held, lane.granted)));
    lanes.truncate(most);
    lanes.sort_by_key(|(name, _)| *name);

    let rows = lanes.into_iter().map(|(name, lane)| {
        let figures = [lane.weight, lane.queue_depth, lane.held, lane.granted].map(compact);
        let parts = stats.lane_limits.get(name).map(parts).unwrap_or_default();
        Row::new([text_of(name)].into_iter().chain(figures).chain([parts]))
    });
    let more = (hidden > 0).then(|| Row::new([format!("+{hidden} more")]).dim());
    let rows: Vec<Row<'_>> = rows.chain(more).collect();
    let height = rows.len() + 1;

    let header = Row::new(["LANE", "WEIGHT", "WAITING", "HELD", "IN 10 S", "USED"]);
    let widths = [Fill(1), Length(6), Length(7), Length(6), Length(7), Fill(2)];
    Some((Table::new(rows, widths).header(header.underlined()), height))
}

/// Describes ceilings and reserves: `max tpm 900 of 1,000; reserve rpm 2 of 10`.
fn parts(limits: &LaneLimits) -> String {
    let kinds = [("max", &limits.max), ("reserve", &limits.reserve)].into_iter();
    let parts = kinds.flat_map(|(kind, parts)| {
        parts.iter().map(move |(limit, part)| {
            let burst = if part.capacity == part.quota { "" } else { "burst " };
            format!("{kind} {limit} {} of {burst}{}", compact(part.used), compact(part.capacity))
        })
    });
    printable(&parts.collect::<Vec<_>>().join("; "))
}
