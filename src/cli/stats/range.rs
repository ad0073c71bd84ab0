//! `ratequeue stats --range`: the totals and peaks of the time series.

use std::collections::BTreeMap;

use ratequeue_api::ErrorCode;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::detail::{ResourceDetail, ResourceSeriesDetail, SeriesDetail};
use serde::Serialize;

use crate::cli::output::{Failures, cell, json, print, table};
use crate::cli::{duration, failed, resource};
use crate::exit::Failed;

const TITLES: [&str; 8] = [
    "RESOURCE",
    "RECORDED",
    "GRANTED",
    "REJECTED",
    "429S",
    "PEAK USED",
    "PEAK WAITING",
    "AT (UTC)",
];

/// One resource over a range. Values are `None` if the node has recorded nothing.
#[derive(Debug, Default, Serialize)]
struct Summary {
    recorded_ms: u64,
    granted: Option<u64>,
    /// Includes the requests that the resource rejected as a budget.
    rejected: Option<u64>,
    throttled: Option<u64>,
    peak_quota_utilization: Option<f64>,
    peak_queue_depth: Option<u32>,
    /// The start of the last bucket with that peak, in Unix milliseconds.
    peak_queue_at_ms: Option<u64>,
}

impl Summary {
    fn new(all: &SeriesDetail, series: &ResourceSeriesDetail) -> Self {
        let sum = |row: &[Option<u32>]| {
            row.iter().flatten().copied().map(u64::from).reduce(u64::saturating_add)
        };
        let starts = (1..).map(|age| all.end_ms.saturating_sub(all.step_ms.saturating_mul(age)));
        let depths = series.queue_depth.iter().rev().zip(starts);
        let depths = depths.filter_map(|(depth, at_ms)| Some(((*depth)?, at_ms)));
        let (peak, whole_ms) =
            (depths.clone().max(), all.step_ms.saturating_mul(depths.count() as u64));
        let used = series.quota_utilization.values().flatten().flatten().copied();
        Self {
            recorded_ms: sum(&series.recorded_s).map_or(whole_ms, |seconds| seconds * 1_000),
            granted: sum(&series.granted),
            rejected: sum(&series.rejected)
                .map(|own| own + sum(&series.rejected_as_budget).unwrap_or(0)),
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
        ]
    }
}

/// Reads the summary of a resource from its own region, or `None` if it does not exist.
async fn read(client: &Client, name: &str, range: &str) -> Result<Option<Summary>, ClientError> {
    let Some(view) = client.resource_as::<ResourceDetail>(name).await? else { return Ok(None) };
    let all: SeriesDetail = client.series_as(&view.name, &view.placement, range).await?;
    Ok(Some(all.resources.get(&view.name).map(|it| Summary::new(&all, it)).unwrap_or_default()))
}

/// Prints one row per resource, and returns the failures of the others.
pub async fn show(
    client: &Client,
    names: &[String],
    range: &str,
    as_json: bool,
) -> Result<Failures, Failed> {
    let (mut all, mut failures) = (BTreeMap::new(), Failures::default());
    // A node reads one series at a time.
    for name in names {
        match read(client, name, range).await {
            Ok(Some(summary)) => all.extend([(name, summary)]),
            Ok(None) => failures.say(name, &resource::not_found(client, name).await),
            // An invalid range would fail for every resource.
            Err(error) if error.code() == Some(ErrorCode::BadRequest) => return Err(failed(error)),
            Err(error) => failures.say(name, &failed(error)),
        }
    }
    let rows: Vec<_> = all.iter().map(|(name, summary)| summary.row(name)).collect();
    print(&if as_json { json(&all) } else { table(&TITLES, &rows) });
    Ok(failures)
}
