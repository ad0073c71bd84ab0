//! `ratequeue lease`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand, ValueEnum};
use ratequeue_api::client::Report;
use ratequeue_api::{Lease as View, LeaseState, Load, Released};
use ratequeue_input::money;

use super::acquire::parse_load;
use super::completions::resource_names;
use super::names::{lane_or_text, resource_or_text, text_of};
use super::output::{Failures, NONE, cell, json, pairs, print, table};
use super::{DEFAULT_LANE, Server, duration, failed};
use crate::exit::{Exit, Failed};

const PAGE_ITEMS: u64 = 500;

#[derive(Debug, Subcommand)]
pub enum Lease {
    List(List),
    Get(Get),
    Release(Release),
}

/// List a resource's held leases and its queue
///
/// BLOCKED BY names what a waiter waits for: a limit, a pause, or the requests ahead of it.
#[derive(Debug, Args)]
pub struct List {
    /// Resource name
    #[arg(value_parser = resource_or_text, add = resource_names())]
    resource: String,
    /// Show only leases in this state
    #[arg(long, value_enum, value_name = "STATE")]
    state: Option<State>,
    /// Show only leases in this lane
    #[arg(long, value_parser = lane_or_text, value_name = "NAME")]
    lane: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Show a lease, including one that ended recently
///
/// This counts as a keepalive: a waiting lease keeps its queue position for another 15 s.
#[derive(Debug, Args)]
pub struct Get {
    /// Lease ID
    id: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Release held leases or cancel waiting ones
///
/// A lease's holder finds out only on its next extend or release.
#[derive(Debug, Args)]
pub struct Release {
    /// Lease IDs
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    /// Actual usage; any difference from the charge is refunded or debited [default: keep the
    /// charge]
    #[arg(long, value_parser = parse_load, value_name = "N")]
    used: Option<Load>,
    /// Complete usage that the provider bills, such as input=200,cache_read=800,output=100; sets only
    /// the spend [default: --used]
    #[arg(long, value_parser = parse_billed, value_name = "NAME=N,...")]
    billed: Option<BTreeMap<String, u64>>,
    /// Cost of the work in whole currency, such as 0.25 [default: the price of the usage]
    #[arg(long, value_parser = money::parse, value_name = "AMOUNT")]
    spend: Option<u64>,
    /// Mark the usage as a guess, so that its spend is shown as estimated
    #[arg(long)]
    estimated: bool,
    /// The work never started: refund the lease and bill nothing, unless it was extended
    #[arg(long, conflicts_with_all = ["used", "billed", "spend", "estimated"])]
    unused: bool,
    /// Cancel a lease only if it is still waiting; fail, and change nothing, if it has been granted
    #[arg(long, conflicts_with_all = ["used", "billed", "spend", "estimated", "unused"])]
    if_waiting: bool,
    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum State {
    Held,
    Waiting,
}

fn parse_billed(text: &str) -> Result<BTreeMap<String, u64>, String> {
    let load = parse_load(text).map_err(|why| why.to_string())?;
    // The client would release the lease without a value that the server rejects.
    match serde_json::from_value(serde_json::json!(load)).map_err(|why| why.to_string())? {
        Load::Map(units) => Ok(units),
        Load::One(_) => Err("expected dimensions such as input=200,output=100".to_owned()),
    }
}

impl Lease {
    pub async fn run(self) -> Result<Exit, Failed> {
        match self {
            Self::List(list) => list.run().await,
            Self::Get(get) => get.run().await,
            Self::Release(release) => release.run().await,
        }
    }
}

impl List {
    async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let state = self.state.map(|state| match state {
            State::Held => LeaseState::Held,
            State::Waiting => LeaseState::Waiting,
        });

        let (mut leases, mut cursor) = (Vec::new(), None);
        loop {
            let page = client
                .leases(&self.resource, state, PAGE_ITEMS, cursor.as_deref())
                .await
                .map_err(failed)?;
            let is_shown = |lease: &View| self.lane.as_ref().is_none_or(|name| name == lane(lease));
            leases.extend(page.items.into_iter().filter(is_shown));
            cursor = page.next_cursor;
            if cursor.is_none() {
                break;
            }
        }

        print(&if self.json { json(&leases) } else { rows(&leases) });
        Ok(Exit::Done)
    }
}

impl Get {
    async fn run(self) -> Result<Exit, Failed> {
        let lease = self.server.client()?.lease(&self.id).await.map_err(failed)?;
        print(&if self.json { json(&lease) } else { rows(&[lease]) });
        Ok(Exit::Done)
    }
}

impl Release {
    async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let mut report = Report::default();
        (report.used, report.billed, report.spend) = (self.used, self.billed, self.spend);
        report.estimated = self.estimated.then_some(true);
        let mut failures = Failures::default();
        for id in &self.ids {
            let result = if self.if_waiting {
                client.release_if_waiting(id).await
            } else if self.unused {
                client.abandon(id).await
            } else {
                client.release_with(id, &report).await
            };
            match result {
                Ok(released) => print(&describe(&released)),
                Err(error) => failures.say(id, &failed(error)),
            }
        }
        failures.sum_up(self.ids.len(), "released")
    }
}

fn describe(released: &Released) -> String {
    let amounts = |what: &str, amounts: &BTreeMap<String, u64>| {
        if amounts.is_empty() { String::new() } else { format!(", {what} {}", pairs(amounts)) }
    };
    let corrections =
        amounts("refunded", &released.refunded) + &amounts("debited", &released.debited);
    let spend = released.spend.map(|n| format!(", spend {}", money::show(n))).unwrap_or_default();
    format!("{}: {}{corrections}{spend}\n", released.id, name(released.state))
}

const LANE_COLUMN: usize = 2;
const TITLES: [&str; 10] = [
    "LEASE",
    "RESOURCE",
    "STATE",
    "POSITION",
    "LOAD",
    "PRIORITY",
    "TOKEN",
    "WAITED",
    "EXPIRES IN",
    "METADATA",
];

/// Formats one row per lease. Lanes, spend, budgets and the causes of a wait have a column only if a
/// lease has any.
fn rows(leases: &[View]) -> String {
    let (mut titles, mut rows) = (TITLES.to_vec(), leases.iter().map(row).collect::<Vec<_>>());
    if leases.iter().any(|lease| lease.lane.is_some()) {
        titles.insert(LANE_COLUMN, "LANE");
        for (row, lease) in rows.iter_mut().zip(leases) {
            row.insert(LANE_COLUMN, text_of(lane(lease)));
        }
    }
    let spend: Vec<_> = leases.iter().map(|lease| lease.spend.map(money::show)).collect();
    let causes =
        leases.iter().map(|lease| Some(lease.blocked_by.join(",")).filter(|it| !it.is_empty()));
    let budgets = leases.iter().map(budgets).collect();
    for (title, cells) in [("SPEND", spend), ("BUDGETS", budgets), ("BLOCKED BY", causes.collect())]
    {
        if cells.iter().any(Option::is_some) {
            titles.push(title);
            rows.iter_mut().zip(cells).for_each(|(row, value)| row.push(cell(value)));
        }
    }
    table(&titles, &rows)
}

/// Lists the budgets of a lease, and marks the shadow budgets that would have rejected it.
fn budgets(lease: &View) -> Option<String> {
    let within = lease.budgets.keys().filter(|name| !lease.over_budget.contains(name)).cloned();
    let over = lease.over_budget.iter().map(|name| format!("{name}(over)"));
    Some(within.chain(over).collect::<Vec<_>>().join(",")).filter(|list| !list.is_empty())
}

fn lane(lease: &View) -> &str {
    lease.lane.as_deref().unwrap_or(DEFAULT_LANE)
}

fn row(lease: &View) -> Vec<String> {
    let load = match &lease.load {
        Some(Load::One(load)) => load.to_string(),
        Some(Load::Map(loads)) => pairs(loads),
        None => NONE.to_owned(),
    };

    vec![
        lease.id.clone(),
        if lease.any_of.is_empty() { lease.resource.clone() } else { lease.any_of.join(",") },
        name(lease.state) + if lease.fast { "+fast" } else { "" },
        cell(lease.position),
        load,
        cell(lease.priority),
        cell(lease.fencing_token),
        cell(lease.waited_ms.map(duration::about)),
        cell(lease.expires_in_ms.map(duration::about)),
        pairs(lease.metadata.iter().flatten()),
    ]
}

/// Returns the API's name for a state.
fn name(state: LeaseState) -> String {
    serde_json::to_value(state)
        .ok()
        .and_then(|value| value.as_str().map(str::to_owned))
        .unwrap_or_default()
}
