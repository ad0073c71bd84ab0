//! `ratequeue usage`.

mod delete;
mod gaps;
mod report;

use clap::{Args, Subcommand};
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::Client;
use ratequeue_api::daily::UsageFilter;

use self::gaps::Gaps;
use self::report::{Column, Report};
use super::names::{lane_or_text, prefix_of};
use super::output::{note, print, warn};
use super::resource::usage::limits;
use super::resource::{inventory, worldwide};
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
/// ESTIMATED_SPEND is the part of SPEND that is an estimate, and ESTIMATED is the number of leases
/// with such a part. BILLED has the units that were reported and not guessed. UNPRICED names the
/// dimensions that had no price of their own.
///
/// If the report may lack usage, as when rows have expired or a region is unreachable, the command
/// prints what it has and exits with 1.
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
    #[arg(long, value_name = "REGION")]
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
    /// Exit with 0 although the report may lack usage
    #[arg(long)]
    allow_partial: bool,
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
        // The warnings of a page are its gaps, which are reported at the end.
        let pages = client.clone().with_warning_handler(|_| {});
        let mut filter = UsageFilter::default();
        filter.prefix = self.prefix.as_deref().and_then(prefix_of);
        filter.lane = self.lane;
        filter.from = self.from.map(|text| days_of(&text).map_or(text, |(first, _)| first));
        filter.to = self.to.map(|text| days_of(&text).map_or(text, |(_, last)| last));
        filter.placement = self.placement;
        filter.period = (!self.by.contains(&Column::Day)).then(|| "auto".to_owned());

        let mut report = Report::new(self.by);
        let (mut cursor, mut gaps) = (None, Gaps::default());
        loop {
            let page = pages.usage_page(&filter, PAGE_ITEMS_MAX, cursor.as_deref()).await;
            let page = page.map_err(failed)?;
            page.items.iter().for_each(|row| report.add(row));
            gaps.add(&page);
            cursor = page.next_cursor;
            if cursor.is_none() {
                break;
            }
        }

        if self.allow_partial {
            gaps.reasons().for_each(|reason| warn(&reason));
        }
        if self.json {
            print(&report.json());
        } else if self.csv {
            print(&report.csv());
        } else {
            print(&report.table());
            if report.is_empty() && gaps.is_empty() {
                note("no usage found. A budget has no rows of its own: for a tenant, use --lane");
            }
            if let Some(lane) = filter.lane.as_ref().filter(|_| gaps.reaches(GLOBAL)) {
                print(&worldwide_budgets(&client, lane).await);
            }
        }

        if gaps.is_empty() || self.allow_partial {
            return Ok(Exit::Done);
        }
        Err(gaps.failure(complete_months(&pages, &filter).await))
    }
}

/// Returns the flags of a report on the whole months around these days, if that report is complete.
async fn complete_months(client: &Client, days: &UsageFilter) -> Option<String> {
    let month_of = |day: &Option<String>| Some(day.as_ref()?.rsplit_once('-')?.0.to_owned());
    let (first, last) = (month_of(&days.from), month_of(&days.to));
    let mut months = days.clone();
    months.from = first.as_deref().and_then(days_of).map(|(from, _)| from);
    months.to = last.as_deref().and_then(days_of).map(|(_, to)| to);
    months.period = Some("auto".to_owned());

    let mut gaps = Gaps::default();
    gaps.add(&client.usage_page(&months, 1, None).await.ok()?);
    let from = first.filter(|_| months.from != days.from).map(|month| format!(" --from {month}"));
    let to = last.filter(|_| months.to != days.to).map(|month| format!(" --to {month}"));
    let dates: String = from.into_iter().chain(to).collect();
    gaps.is_empty().then(|| format!("--by lane{dates}"))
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
    for name in shared.filter_map(|template| Some(template.pattern.as_ref()?.replace('*', lane))) {
        let Ok(usage) = client.usage(&name, None).await else { continue };
        // A template may be meant for other names than those of lanes.
        let exists = matches!(client.resource(&name).await, Ok(Some(_)));
        if usage.regional_copies && exists {
            text += &format!("\nbudget {name}, in all regions:\n{}", limits(&usage));
            text += &worldwide::describe(client, &name).await;
        }
    }
    text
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
