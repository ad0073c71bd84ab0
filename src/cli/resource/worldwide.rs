//! Describes a budget with regional copies: its rejections in all regions, and the overdue reports.

use ratequeue_api::client::Client;
use ratequeue_api::cluster::ReportView;

use crate::cli::duration;

/// Returns the lines that follow the usage of such a budget. They omit what the key may not read.
pub async fn describe(client: &Client, budget: &str) -> String {
    let (hour, reports) = tokio::join!(client.global_hour(budget), client.reports());
    let rejections = hour.map(|hour| {
        let series = hour.resources.values().flat_map(|series| &series.rejected_as_budget);
        let rejected: u64 = series.flatten().copied().map(u64::from).sum();
        format!("\nrejected in all regions in the last hour: {rejected}\n")
    });
    let overdue = reports.into_iter().flat_map(|all| all.items).filter(|report| report.overdue);
    rejections.into_iter().chain(overdue.map(describe_overdue)).collect()
}

fn describe_overdue(ReportView { region, age_ms, .. }: ReportView) -> String {
    match age_ms {
        Some(ms) => {
            let age = duration::rough(ms);
            format!("overdue: USED lacks what {region} has granted in the last {age}\n")
        }
        None => format!("overdue: {region} does not respond, so USED may lack its recent grants\n"),
    }
}
