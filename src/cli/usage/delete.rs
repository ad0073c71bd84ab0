//! `ratequeue usage delete`.

use clap::Args;
use futures::future::join_all;
use ratequeue_api::ResourceView;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::daily::{UsageDeletion, UsageFilter};
use ratequeue_input::money;

use crate::cli::names::{lane_or_text, prefix_of};
use crate::cli::output::{print, table, warn};
use crate::cli::resource::inventory::{Definitions, Unchecked};
use crate::cli::{Server, failed};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue usage delete --lane acme --dry-run
  ratequeue usage delete --prefix sessions/ --to 2026-11-30";

/// Delete rows of usage in all regions, for good
///
/// Deletes the daily rows that match, and the rows of the months that the dates cover whole. It first
/// prints what it will delete, and changes no limit and no budget. With --lane, it also lists the
/// budgets, overrides and lane settings that still have that name.
///
/// It needs the `cluster` scope, and is written to the audit log. If a region is unreachable, the rest
/// is deleted and the command fails. Repeating it is safe.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(group(clap::ArgGroup::new("rows").required(true).multiple(true)))]
pub struct Delete {
    /// Delete only the rows of resources whose names start with this text
    #[arg(long, group = "rows", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    #[arg(value_name = "TEXT")]
    prefix: Option<String>,
    /// Delete only the rows of this lane
    #[arg(long, group = "rows", value_parser = lane_or_text, value_name = "NAME")]
    lane: Option<String>,
    /// First day [default: the oldest row]
    #[arg(long, value_name = "YYYY-MM-DD")]
    from: Option<String>,
    /// Last day, inclusive [default: the newest row]
    #[arg(long, group = "rows", value_name = "YYYY-MM-DD")]
    to: Option<String>,
    /// Only print what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    server: Server,
}

impl Delete {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let mut filter = UsageFilter::default();
        filter.prefix = self.prefix.map(|text| prefix_of(&text).unwrap_or(text));
        (filter.lane, filter.from, filter.to) = (self.lane, self.from, self.to);
        let regions = client.cluster().await.map_err(failed)?.regions.into_keys();
        let mut places: Vec<_> = regions.chain([GLOBAL.to_owned()]).collect();

        let mut missed = Vec::new();
        let found = in_each(&client, &mut places, &filter, true, &mut missed).await?;
        let rows = places.iter().zip(&found).map(|(place, found)| {
            let (days, months) = (found.daily_rows.to_string(), found.monthly_rows.to_string());
            vec![place.clone(), days, months, money::show(found.spend)]
        });
        let titles = ["PLACEMENT", "DAILY_ROWS", "MONTHLY_ROWS", "SPEND"];
        print(&table(&titles, &rows.collect::<Vec<_>>()));
        let (verb, deleted) = match self.dry_run {
            true => ("would delete", found),
            false => ("deleted", in_each(&client, &mut places, &filter, false, &mut missed).await?),
        };
        let rows: u64 = deleted.iter().map(|it| it.daily_rows + it.monthly_rows).sum();
        print(&format!("{verb} {rows} {}\n", if rows == 1 { "row" } else { "rows" }));

        if let Some(lane) = &filter.lane {
            match remains(&client, lane).await {
                Ok(lines) => print(&lines.concat()),
                Err(why) => warn(&format!("cannot list what else has the name {lane}: {why}")),
            }
        }
        if missed.is_empty() {
            return Ok(Exit::Done);
        }
        let text = format!("rows may remain in {}. Repeat the command later", missed.join(", "));
        Err(Failed::new(Exit::Failed, text))
    }
}

/// Deletes or counts the rows of each placement. One that is unavailable moves to `missed`.
async fn in_each(
    client: &Client,
    places: &mut Vec<String>,
    filter: &UsageFilter,
    is_dry_run: bool,
    missed: &mut Vec<String>,
) -> Result<Vec<UsageDeletion>, Failed> {
    let results = join_all(places.iter().map(|it| in_one(client, it, filter, is_dry_run))).await;
    let mut sums = Vec::new();
    for (place, result) in std::mem::take(places).into_iter().zip(results) {
        match result {
            Ok(sum) => {
                places.push(place);
                sums.push(sum);
            }
            Err(error @ ClientError::Configuration(_)) => return Err(failed(error)),
            Err(ClientError::Problem(problem)) if problem.status < 500 => {
                return Err(failed(ClientError::Problem(problem)));
            }
            Err(error) => {
                warn(&format!("{place}: {error}"));
                missed.push(place);
            }
        }
    }
    Ok(sums)
}

async fn in_one(
    client: &Client,
    place: &str,
    filter: &UsageFilter,
    is_dry_run: bool,
) -> Result<UsageDeletion, ClientError> {
    let mut sum = UsageDeletion::default();
    loop {
        let step =
            client.delete_usage(place, filter, is_dry_run, sum.next_cursor.as_deref()).await?;
        sum.daily_rows += step.daily_rows;
        sum.monthly_rows += step.monthly_rows;
        (sum.spend, sum.next_cursor) = (sum.spend.saturating_add(step.spend), step.next_cursor);
        if sum.next_cursor.is_none() {
            return Ok(sum);
        }
    }
}

/// Returns a line for each budget, instance, override and lane setting that has the name of a lane.
async fn remains(client: &Client, lane: &str) -> Result<Vec<String>, Unchecked> {
    let definitions = Definitions::fetch(client).await?;
    let mut lines = Vec::new();
    for name in definitions.prefixes().into_iter().map(|prefix| format!("{prefix}{lane}")) {
        match client.resource(&name).await {
            Ok(None) => {}
            Ok(Some(ResourceView { template: Some(template), .. })) => {
                lines.push(format!("still has the name: {name}, an instance of {template}\n"));
            }
            Ok(Some(_)) => {
                lines.push(format!("still has the name: {name}, with its own definition\n"))
            }
            Err(ClientError::Problem(problem)) if problem.status < 500 => {}
            Err(why) => return Err(why.into()),
        }
    }
    let settings = definitions.with_lane(lane);
    lines.extend(settings.map(|label| format!("still has the name: the lanes of the {label}\n")));
    Ok(lines)
}
