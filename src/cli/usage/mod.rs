//! `ratequeue usage`.

mod delete;
mod report;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use ratequeue_api::ErrorCode;
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::daily::UsageFilter;

use self::report::{Column, Report};
use super::names::{lane_or_text, prefix_of};
use super::output::print;
use super::resource::usage::limits;
use super::resource::{incomplete, inventory, worldwide};
use super::{Server, failed};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue usage --by lane
  ratequeue usage --prefix openai/ --lane acme --by day
  ratequeue usage --from 2026-12-01 --to 2026-12-31 --by lane,resource --csv > december.csv";

/// Show usage and spend by resource, lane and day
///
/// A lease counts on the UTC day on which it ends. Days are kept for usage_days. If --by omits the
/// day, whole months come from monthly rows, which resources with prices keep for 13 months.
///
/// ESTIMATED is the number of leases whose usage was not measured, and ESTIMATED_SPEND is their part
/// of SPEND. Dates that may lack usage get a warning. If a region is unreachable, the rest is printed
/// and the command fails.
///
/// `resource usage` shows what remains of a limit or a budget. With --lane, this command also shows
/// that for the lane's budgets with regional copies.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Usage {
    #[command(subcommand)]
    command: Option<Command>,
    /// Show only resources whose names start with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Show only this lane
    #[arg(long, value_parser = lane_or_text, value_name = "NAME")]
    lane: Option<String>,
    /// Show only the resources of this region, or of `global`
    #[arg(long, alias = "region", value_name = "REGION")]
    placement: Option<String>,
    /// First day, or month [default: the start of the current month, or of an earlier one in --to]
    #[arg(long, value_name = "YYYY-MM[-DD]")]
    from: Option<String>,
    /// Last day or month, inclusive [default: the end of the current month, or of a later one in --from]
    #[arg(long, value_name = "YYYY-MM[-DD]")]
    to: Option<String>,
    /// Sum and sort by these columns, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', value_name = "COLUMNS")]
    #[arg(default_value = "resource,lane,day")]
    by: Vec<Column>,
    /// Print JSON, with spend in millionths
    #[arg(long)]
    json: bool,
    /// Print CSV, with spend in whole currency and a column for each dimension
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Subcommand)]
enum Command {
    Delete(delete::Delete),
}

impl Usage {
    pub async fn run(self) -> Result<Exit, Failed> {
        if let Some(Command::Delete(delete)) = self.command {
            return delete.run().await;
        }
        let client = self.server.client()?;
        let mut filter = UsageFilter::default();
        filter.prefix = self.prefix.as_deref().and_then(prefix_of);
        filter.lane = self.lane;
        filter.from = self.from.map(|text| days_of(&text).map_or(text, |(first, _)| first));
        filter.to = self.to.map(|text| days_of(&text).map_or(text, |(_, last)| last));
        filter.placement = self.placement;
        filter.period = (!self.by.contains(&Column::Day)).then(|| "auto".to_owned());

        let mut report = Report::new(self.by);
        let (mut cursor, mut unreachable) = (None, BTreeSet::new());
        loop {
            let page = client.daily_usage(&filter, PAGE_ITEMS_MAX, cursor.as_deref()).await;
            if cursor.is_none()
                && page.as_ref().is_err_and(lacks_months)
                && filter.period.take().is_some()
            {
                continue;
            }
            let page = page.map_err(failed_or_too_old)?;
            page.items.iter().for_each(|row| report.add(row));
            unreachable.extend(page.unreachable);
            cursor = page.next_cursor;
            if cursor.is_none() {
                break;
            }
        }

        if self.json {
            print(&report.json());
        } else if self.csv {
            print(&report.csv());
        } else {
            print(&report.table());
            if report.is_empty() && unreachable.is_empty() {
                eprintln!(
                    "ratequeue: no usage found. Resources record days only with usage_days, as in `ratequeue resource set NAME usage_days=35`. A budget has no rows of its own: for a tenant, use --lane"
                );
            }
            if let Some(lane) = filter.lane.filter(|_| !unreachable.contains(GLOBAL)) {
                print(&worldwide_budgets(&client, &lane).await);
            }
        }
        incomplete(unreachable).map_or(Ok(Exit::Done), Err)
    }
}

/// Returns the first and the last day of a month such as `2027-01`.
fn days_of(text: &str) -> Option<(String, String)> {
    let (year, month) = text.split_once('-')?;
    let days = time::Month::try_from(month.parse::<u8>().ok()?).ok()?.length(year.parse().ok()?);
    Some((format!("{text}-01"), format!("{text}-{days}")))
}

/// Describes the budgets with regional copies that templates have for a lane, if the key may read
/// them.
async fn worldwide_budgets(client: &Client, lane: &str) -> String {
    let (templates, _) = inventory::templates(client).await.unwrap_or_default();
    let shared = templates.iter().filter(|template| template.regional_copies);
    let mut text = String::new();
    for name in shared.map(|template| template.pattern.replace('*', lane)) {
        let Ok(usage) = client.usage(&name, None).await else { continue };
        // A template may be meant for other names than those of lanes.
        let exists = matches!(client.resource_as::<serde_json::Value>(&name).await, Ok(Some(_)));
        if usage.regional_copies && exists {
            text += &format!("\nbudget {name}, in all regions:\n{}", limits(&usage));
            text += &worldwide::describe(client, &name).await;
        }
    }
    text
}

/// Returns true if the server is older than 0.4.0, and has only daily rows.
fn lacks_months(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::BadRequest) && error.to_string().contains("period")
}

fn failed_or_too_old(error: ClientError) -> Failed {
    if error.code() != Some(ErrorCode::NotFound) {
        return failed(error);
    }
    Failed::new(Exit::Refused, "this server has no daily usage: it needs version 0.3")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_stands_for_all_its_days() {
        assert_eq!(days_of("2028-02"), Some(("2028-02-01".to_owned(), "2028-02-29".to_owned())));
        assert_eq!(["2028-02-03", "2028-13", "2028"].map(days_of), [None, None, None]);
    }
}
