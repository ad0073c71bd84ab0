//! The rows and columns of the overview, computed from the last minute of statistics.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ratatui::layout::Constraint;
use ratequeue_api::series::{ResourceSeries, StatsSeries};
use ratequeue_api::{Pause, ResourceView};
use serde::{Serialize, Serializer};

use super::format::{compact, count, duration, percent, rate};
use crate::cli::output::NONE;

/// Rates are averaged over this many seconds.
const RATE_S: usize = 10;
/// Width of the sparkline.
pub const TREND_WIDTH: u16 = 12;

/// The state of a resource. Values are `None` until the node has seen its first acquire.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Row {
    /// Leases in the queue.
    pub queue_depth: Option<u32>,
    /// Leases held.
    pub held: Option<u32>,
    /// Grants, in tenths per second.
    #[serde(rename = "granted_per_s", serialize_with = "per_second")]
    pub granted: Option<u32>,
    /// Rejections and timeouts, in tenths per second.
    #[serde(rename = "rejected_per_s", serialize_with = "per_second")]
    pub rejected: Option<u32>,
    /// Utilization of the fullest limit's capacity.
    pub utilization: Option<f64>,
    /// The highest usage of a last window, as a fraction of its quota.
    pub quota_utilization: Option<f64>,
    /// The highest per-second 99th percentile of the wait, in milliseconds.
    pub wait_p99_ms: Option<u32>,
    /// Provider 429s reported, in tenths per second.
    #[serde(rename = "throttled_per_s", serialize_with = "per_second")]
    pub throttled: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// Queue depth for each second of the last minute.
    #[serde(skip)]
    pub depths: Vec<Option<u32>>,
    /// The end of the last second, in Unix time.
    #[serde(skip)]
    pub end_s: u64,
}

fn per_second<S: Serializer>(tenths: &Option<u32>, s: S) -> Result<S::Ok, S::Error> {
    tenths.map(|tenths| f64::from(tenths) / 10.0).serialize(s)
}

impl Row {
    pub fn new(series: &ResourceSeries, end_ms: u64) -> Self {
        let newest = |row: &[Option<u32>]| row.iter().rev().copied().flatten().next();
        let fullest = |limits: &BTreeMap<String, Vec<Option<f64>>>| {
            let newest = limits.values().filter_map(|row| row.iter().rev().find_map(|it| *it));
            newest.max_by(f64::total_cmp)
        };
        let utilization = fullest(&series.utilization);
        let waits = series.wait_p99_ms.iter().rev().take(RATE_S);

        Self {
            queue_depth: newest(&series.queue_depth),
            held: newest(&series.held),
            granted: tenths_per_second(&series.granted),
            rejected: tenths_per_second(&series.rejected),
            utilization,
            quota_utilization: fullest(&series.quota_utilization).or(utilization),
            wait_p99_ms: waits.copied().flatten().max(),
            throttled: tenths_per_second(&series.throttled),
            paused: series.paused.clone(),
            depths: series.queue_depth.clone(),
            end_s: end_ms / 1_000,
        }
    }

    /// Returns a short label for a pause and its cause.
    pub fn pause_label(&self) -> Option<&'static str> {
        let by_provider = self.paused.as_ref()?.cause == "throttled";
        Some(if by_provider { "paused:429" } else { "paused" })
    }
}

/// Returns the mean of the last seconds that have data.
fn tenths_per_second(row: &[Option<u32>]) -> Option<u32> {
    let known: Vec<u32> = row.iter().rev().take(RATE_S).copied().flatten().collect();
    let seconds = u64::try_from(known.len()).ok().filter(|seconds| *seconds > 0)?;
    let sum: u64 = known.into_iter().map(u64::from).sum();
    Some(u32::try_from(sum * 10 / seconds).unwrap_or(u32::MAX))
}

/// Returns a row for each resource with statistics, and for the idle resources of the same groups.
pub fn rows(series: &StatsSeries, listed: &[ResourceView]) -> BTreeMap<String, Row> {
    let idle = listed.iter().filter(|resource| series.index.contains_key(&resource.placement));
    let mut rows: BTreeMap<String, Row> = idle
        .map(|idle| (idle.name.clone(), Row { paused: idle.paused.clone(), ..Row::default() }))
        .collect();
    let known = series.resources.iter();
    rows.extend(known.map(|(name, series_of)| (name.clone(), Row::new(series_of, series.end_ms))));
    rows
}

/// A column of the overview.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Column {
    Name,
    Waiting,
    Held,
    Granted,
    Rejected,
    Throttled,
    Used,
    Wait,
    Trend,
}

impl Column {
    /// Returns the columns that leave enough space for names.
    pub fn fitting(width: u16) -> &'static [Self] {
        use Column::{Granted, Held, Name, Rejected, Throttled, Trend, Used, Wait, Waiting};
        match width {
            0..64 => &[Name, Waiting, Held, Used],
            64..96 => &[Name, Waiting, Held, Granted, Used, Wait, Trend],
            _ => &[Name, Waiting, Held, Granted, Rejected, Used, Wait, Throttled, Trend],
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Name => "RESOURCE",
            Self::Waiting => "WAITING",
            Self::Held => "HELD",
            Self::Granted => "GRANTED",
            Self::Rejected => "REJECTED",
            Self::Throttled => "429S",
            Self::Used => "USED",
            Self::Wait => "WAIT P99",
            Self::Trend => "LAST MINUTE",
        }
    }

    /// Returns the width, including the sort indicator.
    pub fn width(self) -> Constraint {
        match self {
            Self::Name => Constraint::Fill(1),
            Self::Waiting | Self::Granted => Constraint::Length(8),
            Self::Held | Self::Throttled => Constraint::Length(7),
            Self::Used => Constraint::Length(5),
            Self::Rejected => Constraint::Length(9),
            Self::Wait => Constraint::Length(10),
            Self::Trend => Constraint::Length(TREND_WIDTH),
        }
    }

    /// Returns the next or previous sortable column.
    pub fn next(self, back: bool) -> Self {
        use Column::{Granted, Held, Name, Rejected, Throttled, Used, Wait, Waiting};
        const SORTED: [Column; 8] = [Name, Waiting, Held, Granted, Rejected, Used, Wait, Throttled];
        let at = SORTED.iter().position(|column| *column == self).unwrap_or_default();
        let step = if back { SORTED.len() - 1 } else { 1 };
        SORTED.get((at + step) % SORTED.len()).copied().unwrap_or(Name)
    }

    /// Orders rows by descending value. Ties stay in name order.
    pub fn order(self, a: &Row, b: &Row) -> Ordering {
        match self {
            Self::Name | Self::Trend => Ordering::Equal,
            Self::Waiting => b.queue_depth.cmp(&a.queue_depth),
            Self::Held => b.held.cmp(&a.held),
            Self::Granted => b.granted.cmp(&a.granted),
            Self::Rejected => b.rejected.cmp(&a.rejected),
            Self::Throttled => b.throttled.cmp(&a.throttled),
            Self::Used => {
                b.quota_utilization.unwrap_or(-1.0).total_cmp(&a.quota_utilization.unwrap_or(-1.0))
            }
            Self::Wait => b.wait_p99_ms.cmp(&a.wait_p99_ms),
        }
    }

    /// Formats a numeric cell.
    pub fn cell(self, row: &Row) -> String {
        let text = match self {
            Self::Name | Self::Trend => return String::new(),
            Self::Throttled => row.throttled.map(rate),
            Self::Waiting => row.queue_depth.map(|n| compact(u64::from(n))),
            Self::Held => row.held.map(|n| compact(u64::from(n))),
            Self::Granted => row.granted.map(rate),
            Self::Rejected => row.rejected.map(rate),
            Self::Used => row.quota_utilization.map(percent),
            Self::Wait => row.wait_p99_ms.map(|ms| duration(u64::from(ms))),
        };
        text.unwrap_or_else(|| NONE.to_owned())
    }
}

/// Formats the totals: `12 waiting   3 held   1.2/s granted   0/s rejected`.
pub fn totals(total: &Row) -> String {
    let counted = |n: Option<u32>| n.map_or(NONE.to_owned(), |n| count(u64::from(n)));
    let rated = |n: Option<u32>| n.map_or(NONE.to_owned(), rate);
    let throttled = total.throttled.filter(|n| *n > 0).map(|n| format!("   {} 429s", rate(n)));
    format!(
        "{} waiting   {} held   {} granted   {} rejected{}",
        counted(total.queue_depth),
        counted(total.held),
        rated(total.granted),
        rated(total.rejected),
        throttled.unwrap_or_default()
    )
}
