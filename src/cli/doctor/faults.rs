//! Finds faults that a node keeps working around, and that only its metrics show.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use futures::io::AsyncBufReadExt;
use parking_lot::Mutex;
use ratequeue_limiter::caps::{MONTHLY_ROWS_MAX, USAGE_ROWS_MAX};
use tokio::time::timeout;

use super::distant::Grants;
use super::finding::Finding;
use crate::auth::keyring::unix_ms;
use crate::cli::cluster::NodeReport;
use crate::node::copies::OVERDUE;
use crate::telemetry::metrics::table::{
    CHECKPOINT_READ_ERRORS, REPORT_AGE, SETTLES_FAILING, USAGE_MONTHLY_ROWS, USAGE_ROWS,
};
use crate::telemetry::notices::FULL_PERCENT;

/// Settles fail for a shorter time during an election.
const SETTLES_FAILING_S: f64 = 5.0;
/// Time limit for reading a node's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a warning for each fault of a running node, and for each resource in the wrong region.
pub async fn faults(polled: &[NodeReport]) -> Vec<Finding> {
    let running = polled.iter().filter(|report| report.view.is_ok());
    let grants = Mutex::new(Grants::default());
    let checks = running.map(async |report @ NodeReport { node, .. }| {
        let found = timeout(METRICS_TIMEOUT, scan(report, &grants)).await;
        found.unwrap_or_else(|_| Err("its metrics timed out".to_owned())).unwrap_or_else(|why| {
            let text =
                format!("could not check checkpoints, fast grants on node {}: {why}", node.id);
            let advice = "retry, with a key that has the `read` scope on all resources";
            vec![Finding::warning("skipped", text, advice)]
        })
    });
    let found = join_all(checks).await.concat();
    [found, grants.into_inner().findings(unix_ms())].concat()
}

async fn scan(report: &NodeReport, grants: &Mutex<Grants>) -> Result<Vec<Finding>, String> {
    let NodeReport { node, client, .. } = report;
    let text = client.metrics().await.map_err(|error| error.to_string())?;
    let lines = text.into_async_read().lines();
    let found = lines.try_filter_map(async |line| {
        grants.lock().read(node.id, &node.region, &line);
        Ok(fault(node.id, &line))
    });
    found.try_collect().await.map_err(|error| error.to_string())
}

/// Returns the warning that one line of a node's metrics calls for.
pub(super) fn fault(id: u64, line: &str) -> Option<Finding> {
    let (metric, rest) = line.split_once("{group=\"")?;
    let (group, value) = rest.split_once("\"} ")?;
    if metric == USAGE_ROWS.name {
        let advice = "lower usage_days, which applies to new rows, or free rows with `ratequeue usage \
             delete`";
        return full_table(&format!("{group}: the daily"), value, USAGE_ROWS_MAX, advice);
    }
    if metric == USAGE_MONTHLY_ROWS.name {
        let advice = "free rows with `ratequeue usage delete`, and use fewer lanes on resources with \
             prices. A full table counts new rows as (other)";
        return full_table(&format!("{group}: the monthly"), value, MONTHLY_ROWS_MAX, advice);
    }
    let value: f64 = value.parse().ok()?;
    if metric == CHECKPOINT_READ_ERRORS.name && value > 0.0 {
        let text = format!("{group}: node {id} could not read {value} of its checkpoints");
        let advice = "the node rewrites them; check its disk, unless it crashed during a \
             checkpoint. A restart clears this warning";
        Some(Finding::warning("checkpoints", text, advice))
    } else if metric == REPORT_AGE.name && value > OVERDUE.as_secs_f64() {
        let text = format!("{group}: its report to the global budgets is {value:.0} s old");
        let advice = "restore its link to the global leader. Until then, it and the other regions \
             each grant what they last knew to remain";
        Some(Finding::warning("budgets", text, advice))
    } else if metric == SETTLES_FAILING.name && value >= SETTLES_FAILING_S {
        let text = format!("{group}: node {id} has failed to settle fast grants for {value:.0} s");
        let advice = "search its log for `cannot settle fast grants`, which has the cause";
        Some(Finding::warning("fast grants", text, advice))
    } else {
        None
    }
}

fn full_table(table: &str, rows: &str, max: usize, advice: &str) -> Option<Finding> {
    let rows = rows.parse::<u64>().ok().filter(|rows| *rows >= max as u64 / 100 * FULL_PERCENT)?;
    Some(Finding::warning("usage", format!("{table} table has {rows} of {max} rows"), advice))
}
