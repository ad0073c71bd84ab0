//! `ratequeue resource usage` and `set-usage`.

use clap::Args;
use ratequeue_api::client::ClientError;
use ratequeue_api::usage::{self, LaneLimit, LaneLimits, UsageUpdate};
use ratequeue_input::{money, number};
use serde_json::{Map, Value, json};

use super::instance::MayCreate;
use super::{pace, spend, suspect_values, worldwide};
use crate::cli::completions::resource_names;
use crate::cli::names::{lane_or_text, resource_name, resource_or_text, text_of};
use crate::cli::output::{cell, json, notes, print, table};
use crate::cli::{Server, duration, failed};
use crate::document::amounts;
use crate::document::relaxed::{Mismatch, Rules};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource set-usage llm month=250000
  ratequeue resource set-usage llm month=0 --lane acme
  ratequeue resource set-usage tenant:acme spend_per_month=42.50";
const STALE: &str =
    "stale: the global group is unreachable, so USED lacks the recent grants of other regions";

/// Show the used and remaining quota of a resource or a lane
///
/// Also works for a lane, or an instance of a template, that is not in use. In a token bucket that
/// is not adaptive, a lane's USED is what has not refilled yet. A budget with regional copies also
/// shows its rejections in all regions, and each region whose report is overdue. A region that
/// cannot reach the global group shows its own copy of such a budget, marked as stale.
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
    /// Units in use. Spend is currency, such as 12.50, or millionths, such as 12M. Only spend can
    /// exceed the quota
    #[arg(required = true, value_parser = parse_used, value_name = "LIMIT=N")]
    used: Vec<(String, String)>,
    #[command(flatten)]
    may_create: MayCreate,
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

fn parse_used(text: &str) -> Result<(String, String), &'static str> {
    let is_amount = |text| number::amount(text).is_ok() || money::parse(text).is_ok();
    let (limit, amount) = text.split_once('=').filter(|(_, amount)| is_amount(amount)).ok_or(
        "expected LIMIT=N with a whole number, such as tpm=0, or for spend with currency, such as 2.50",
    )?;
    Ok((limit.to_owned(), amount.to_owned()))
}

impl Usage {
    pub async fn run(self) -> Result<Exit, Failed> {
        let (client, lane) = (self.target.server.client()?, self.lane.as_deref());
        let result = client.usage(&self.name, lane).await;
        let is_worldwide = result.as_ref().is_ok_and(|usage| usage.regional_copies && !usage.stale);
        let exit = self.target.print(lane, result)?;
        if is_worldwide && !self.target.json {
            print(&worldwide::describe(&client, &self.name).await);
        }
        Ok(exit)
    }
}

impl SetUsage {
    pub async fn run(self) -> Result<Exit, Failed> {
        let mut used = Map::new();
        for (limit, amount) in &self.used {
            if used.insert(limit.clone(), json!(amount)).is_some() {
                return Err(Failed::new(Exit::Usage, format!("{limit} is set more than once")));
            }
        }
        let written = json!({"used": used, "lane": self.lane});
        let update: UsageUpdate = amounts::convert(&written, Rules::FILE).map_err(usage_error)?;
        let client = self.target.server.client()?;
        if amounts::of(&written).any(|amount| amount.zero_fraction().is_some()) {
            // Without a definition to read, the name of the limit tells whether it is money.
            let definition = client.resource(&self.name).await.ok().flatten();
            let suspects = spend::check(&written, &json!(definition)).map_err(usage_error)?;
            suspect_values::check(&suspects, &Value::Null)?;
        }
        self.may_create.check(&client, &self.name).await?;
        self.target.print(self.lane.as_deref(), client.update_usage(&self.name, &update).await)
    }
}

fn usage_error(why: Mismatch) -> Failed {
    Failed::new(Exit::Usage, why.to_string())
}

impl Target {
    fn print(
        &self,
        lane: Option<&str>,
        result: Result<usage::Usage, ClientError>,
    ) -> Result<Exit, Failed> {
        let usage = result.map_err(failed)?;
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

/// Formats one row for each limit, and says if they are stale.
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
        + &notes(usage.stale.then(|| STALE.to_owned()))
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
