//! `ratequeue resource usage` and `set-usage`.

use std::collections::BTreeMap;

use clap::Args;
use ratequeue_api::ErrorCode;
use ratequeue_api::client::ClientError;
use ratequeue_api::usage::{self, LaneLimit, LaneLimits};
use ratequeue_input::{money, number};

use super::{pace, spend, worldwide};
use crate::cli::completions::resource_names;
use crate::cli::names::{lane_or_text, resource_name, resource_or_text, text_of};
use crate::cli::output::{cell, json, notes, print, table, warn};
use crate::cli::{Server, duration, failed};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource set-usage llm month=250000
  ratequeue resource set-usage llm month=0 --lane acme";

/// Show the used and remaining quota of a resource or a lane
///
/// Also works for a lane, or an instance of a template, that is not in use. In a token bucket that
/// is not adaptive, a lane's USED is what has not refilled yet. A budget with regional copies also
/// shows its rejections in all regions, and each region whose report is overdue.
#[derive(Debug, Args)]
pub struct Usage {
    /// Resource name
    #[arg(value_parser = resource_or_text, add = resource_names())]
    name: String,
    #[command(flatten)]
    target: Target,
    /// Also show the ceilings and reserves of this lane
    #[arg(long, value_parser = lane_or_text, value_name = "NAME")]
    lane: Option<String>,
}

/// Correct the usage of rate limits, or of a lane's ceilings
///
/// Each limit then counts exactly these units, as if they had been granted now. Leases that are held
/// get no refund. Setting a limit also clears its debits from a provider's headers. A lane and its
/// limit are set separately.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct SetUsage {
    /// Resource name
    #[arg(value_parser = resource_name, add = resource_names())]
    name: String,
    #[command(flatten)]
    target: Target,
    /// Units in use, at most the quota. Spend is in millionths, so 12.5M is 12.50
    #[arg(required = true, value_parser = parse_used, value_name = "LIMIT=N")]
    used: Vec<(String, u64)>,
    /// Set the ceilings of this lane instead of the limits
    #[arg(long, value_parser = lane_or_text, value_name = "NAME")]
    lane: Option<String>,
}

#[derive(Debug, Args)]
struct Target {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

fn parse_used(text: &str) -> Result<(String, u64), String> {
    let expected = "expected LIMIT=N with a whole number, such as tpm=0";
    let (limit, amount) = text.split_once('=').ok_or(expected)?;
    let units = number::amount(amount).map_err(|_| match money::parse(amount) {
        Ok(meant) => {
            format!("{expected}. A budget's spend is in millionths: write {meant} for {amount}")
        }
        Err(_) => expected.to_owned(),
    })?;
    Ok((limit.to_owned(), units))
}

impl Usage {
    pub async fn run(self) -> Result<Exit, Failed> {
        let (client, lane) = (self.target.server.client()?, self.lane.as_deref());
        let result = client.usage(&self.name, lane).await;
        let is_worldwide = result.as_ref().is_ok_and(|usage| usage.regional_copies);
        let exit = self.target.print(lane, result)?;
        if is_worldwide && !self.target.json {
            print(&worldwide::describe(&client, &self.name).await);
        }
        Ok(exit)
    }
}

impl SetUsage {
    pub async fn run(self) -> Result<Exit, Failed> {
        let mut used = BTreeMap::new();
        for (limit, units) in &self.used {
            if used.insert(limit.as_str(), *units).is_some() {
                return Err(Failed::new(Exit::Usage, format!("{limit} is set more than once")));
            }
        }
        let (client, lane) = (self.target.server.client()?, self.lane.as_deref());
        let result = client.set_usage(&self.name, lane, used.clone()).await;
        for (name, limit) in result.iter().flat_map(|usage| &usage.limits) {
            let amount = used.get(name.as_str()).filter(|_| limit.counts_spend);
            if let Some(warning) = amount.copied().and_then(spend::amount_warning) {
                warn(&format!("{name}: {warning}"));
            }
        }
        self.target.print(lane, result)
    }
}

impl Target {
    fn print(
        &self,
        lane: Option<&str>,
        result: Result<usage::Usage, ClientError>,
    ) -> Result<Exit, Failed> {
        let usage = result.map_err(|error| match error.code() {
            Some(ErrorCode::NotFound) => Failed::new(
                Exit::Refused,
                "this server cannot read or set usage: it needs version 0.3",
            ),
            _ => failed(error),
        })?;
        if self.json {
            print(&json(&usage));
            return Ok(Exit::Done);
        }
        let parts = lane.zip(usage.lane.as_ref()).map(|(lane, limits)| {
            let rows: Vec<_> = lane_rows(lane, limits).collect();
            match rows.is_empty() {
                true => format!("\nlane {} has no max and no reserve\n", text_of(lane)),
                false => format!("\n{}", table(&LANE_TITLES, &rows)),
            }
        });
        let notes = notes(pace::table_notes(&usage.limits));
        print(&(limits(&usage) + &parts.unwrap_or_default() + &notes));
        Ok(Exit::Done)
    }
}

/// Formats one row for each limit.
pub fn limits(usage: &usage::Usage) -> String {
    let rows = usage.limits.iter().map(|(name, limit)| {
        vec![
            name.clone(),
            pace::quota_cell(limit),
            pace::used_cell(limit),
            pace::remaining_cell(limit),
            cell(usage.resets_in_ms.get(name).map(|ms| duration::rough(*ms))),
        ]
    });
    table(&["LIMIT", "QUOTA", "USED", "REMAINING", "RESETS IN"], &rows.collect::<Vec<_>>())
}

/// Column titles for [`lane_rows`].
pub const LANE_TITLES: [&str; 5] = ["LANE", "SETTING", "QUOTA", "USED", "REMAINING"];

/// Formats one row for each ceiling and reserve of a lane.
pub fn lane_rows(lane: &str, limits: &LaneLimits) -> impl Iterator<Item = Vec<String>> {
    let kinds = [("max", &limits.max), ("reserve", &limits.reserve)].into_iter();
    kinds.flat_map(move |(kind, parts)| {
        parts.iter().map(move |(limit, part)| {
            let LaneLimit { quota, capacity, used, remaining, .. } = *part;
            let burst = (capacity != quota).then(|| format!(" (burst {capacity})"));
            let quota = format!("{quota}{}", burst.unwrap_or_default());
            let setting = format!("{kind}.{limit}");
            vec![text_of(lane), setting, quota, used.to_string(), remaining.to_string()]
        })
    })
}
