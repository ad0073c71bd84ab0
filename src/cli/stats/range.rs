//! `ratequeue stats --range`: the totals and peaks of the time series.

use std::collections::BTreeMap;

use ratequeue_api::ErrorCode;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::series::{ResourceSeries, StatsSeries};
use serde::Serialize;

use crate::cli::output::{Failures, cell, json, print, table};
use crate::cli::{duration, failed, resource};
use crate::exit::{Exit, Failed};

const TITLES: [&str; 9] = [
    "RESOURCE",
    "RECORDED",
    "GRANTED",
    "REJECTED",
    "429S",
    "PEAK USED",
    "PEAK WAITING",
    "AT (UTC)",
    "TIMED OUT",
];
/// The longest range that the API takes in seconds.
const SHORT_RANGE_MS_MAX: u64 = 6 * 3_600_000;
/// The API's longer ranges.
const LONG_RANGES: [(&str, u64); 3] = [("24h", DAY_MS), ("7d", 7 * DAY_MS), ("30d", 30 * DAY_MS)];
const DAY_MS: u64 = 86_400_000;

/// A time span, and the shortest range of the API that covers it.
struct Range {
    ms: u64,
    covering: String,
}

impl Range {
    fn parse(text: &str) -> Option<Self> {
        let ms = duration::parse(text).ok().map(duration::ms).filter(|ms| *ms >= 60_000)?;
        let covering = match ms {
            ..=SHORT_RANGE_MS_MAX => format!("{}s", ms.div_ceil(1_000)),
            _ => LONG_RANGES.iter().find(|(_, long_ms)| ms <= *long_ms)?.0.to_owned(),
        };
        Some(Self { ms, covering })
    }
}

/// Returns the newest buckets of a series.
fn newest<T>(row: &[T], buckets: usize) -> impl Iterator<Item = &T> + Clone {
    row.iter().rev().take(buckets)
}

/// One resource over a range. Values are `None` if the node has recorded nothing.
#[derive(Debug, Default, Serialize)]
struct Summary {
    recorded_ms: u64,
    granted: Option<u64>,
    /// Includes the requests that the resource rejected as a budget.
    rejected: Option<u64>,
    /// Included in `rejected`.
    timed_out: Option<u64>,
    throttled: Option<u64>,
    peak_quota_utilization: Option<f64>,
    peak_queue_depth: Option<u32>,
    /// The start of the last bucket with that peak, in Unix milliseconds.
    peak_queue_at_ms: Option<u64>,
}

impl Summary {
    fn new(all: &StatsSeries, series: &ResourceSeries, range: &Range) -> Self {
        let buckets = usize::try_from(range.ms.div_ceil(all.step_ms.max(1))).unwrap_or(usize::MAX);
        let sum = |row: &[Option<u32>]| {
            newest(row, buckets).flatten().copied().map(u64::from).reduce(u64::saturating_add)
        };
        let starts = (1..).map(|age| all.end_ms.saturating_sub(all.step_ms.saturating_mul(age)));
        let depths = newest(&series.queue_depth, buckets).zip(starts);
        let depths = depths.filter_map(|(depth, at_ms)| Some(((*depth)?, at_ms)));
        let (peak, whole_ms) =
            (depths.clone().max(), all.step_ms.saturating_mul(depths.count() as u64));
        let used = series
            .quota_utilization
            .values()
            .flat_map(|row| newest(row, buckets))
            .flatten()
            .copied();
        Self {
            recorded_ms: sum(&series.recorded_s).map_or(whole_ms, |seconds| seconds * 1_000),
            granted: sum(&series.granted),
            rejected: sum(&series.rejected)
                .map(|own| own + sum(&series.rejected_as_budget).unwrap_or(0)),
            timed_out: sum(&series.timed_out),
            throttled: sum(&series.throttled),
            peak_quota_utilization: used.max_by(f64::total_cmp),
            peak_queue_depth: peak.map(|(depth, _)| depth),
            peak_queue_at_ms: peak.filter(|(depth, _)| *depth > 0).map(|(_, at_ms)| at_ms),
        }
    }

    fn row(&self, name: &str) -> Vec<String> {
        let minute = |ms| {
            format!("{} {:02}:{:02}", duration::date(ms), ms / 3_600_000 % 24, ms / 60_000 % 60)
        };
        vec![
            name.to_owned(),
            duration::rough(self.recorded_ms),
            cell(self.granted),
            cell(self.rejected),
            cell(self.throttled),
            cell(self.peak_quota_utilization.map(|share| format!("{:.0}%", share * 100.0))),
            cell(self.peak_queue_depth),
            cell(self.peak_queue_at_ms.map(minute)),
            cell(self.timed_out),
        ]
    }
}

/// Reads the summary of a resource from its own region, or `None` if it does not exist.
async fn read(client: &Client, name: &str, range: &Range) -> Result<Option<Summary>, ClientError> {
    let Some(view) = client.resource(name).await? else { return Ok(None) };
    let all: StatsSeries = client.series(&view.name, &view.placement, &range.covering).await?;
    Ok(Some(
        all.resources.get(&view.name).map(|it| Summary::new(&all, it, range)).unwrap_or_default(),
    ))
}

/// Prints one row per resource, and returns the failures of the others.
pub async fn show(
    client: &Client,
    names: &[String],
    range: &str,
    as_json: bool,
) -> Result<Failures, Failed> {
    let invalid =
        || Failed::new(Exit::Refused, "--range must be 1m to 30d, such as 15m, 12h or 7d");
    let range = &Range::parse(range).ok_or_else(invalid)?;
    let (mut all, mut failures) = (BTreeMap::new(), Failures::default());
    // A node reads one series at a time.
    for name in names {
        match read(client, name, range).await {
            Ok(Some(summary)) => all.extend([(name, summary)]),
            Ok(None) => failures.say(name, &resource::not_found(client, name).await),
            // A range that the server lacks would fail for every resource.
            Err(error) if error.code() == Some(ErrorCode::BadRequest) => return Err(failed(error)),
            Err(error) => failures.say(name, &failed(error)),
        }
    }
    let rows: Vec<_> = all.iter().map(|(name, summary)| summary.row(name)).collect();
    print(&if as_json { json(&all) } else { table(&TITLES, &rows) });
    Ok(failures)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_range_counts_only_its_own_part_of_a_longer_series() {
        let (mut all, mut series) = (StatsSeries::default(), ResourceSeries::default());
        all.step_ms = 3_600_000;
        series.timed_out = (0..168).map(|hour| Some(if hour < 120 { 1_000 } else { 1 })).collect();
        let range = Range::parse("2d").unwrap();
        assert_eq!(range.covering, "7d");
        assert_eq!(Summary::new(&all, &series, &range).timed_out, Some(48));
        let covering = ["1.5h", "12h", "1d", "1w"].map(|text| Range::parse(text).unwrap().covering);
        assert_eq!(covering, ["5400s", "24h", "24h", "7d"]);
    }
}
