//! `ratequeue stats`.

mod range;

use std::collections::BTreeMap;

use clap::Args;
use futures::StreamExt;
use ratequeue_api::ErrorCode;
use ratequeue_api::client::Client;
use ratequeue_api::lane::LaneStats;
use ratequeue_api::watch::{LimitStats, ResourceStats};

use super::completions::resource_names;
use super::names::{resource_or_text, text_of};
use super::output::{Failures, NONE, cell, json, notes, print, table, warn};
use super::resource::{pace, usage};
use super::{Server, duration, failed, resource};
use crate::exit::{Exit, Failed};

/// Maximum number of concurrent requests.
const CONCURRENCY: usize = 8;
/// Maximum number of resources shown when none is named.
const RESOURCES_MAX: usize = 1_000;

/// Show holders, queues and usage of resources
///
/// Prints one row per limit. USED covers the limit's last window, and REMAINING is what can be
/// granted now. Rates and wait times cover the last 10 s, as seen by the connected node.
/// Lanes, pauses, paces, fast grants, provider 429s and calendar resets are listed below the
/// table. The quota `open` is one that an adaptive resource learns from its provider.
#[derive(Debug, Args)]
pub struct Stats {
    /// Resources to show [default: all, or beyond 1000 those that are not instances of a template]
    #[arg(value_name = "NAME", value_parser = resource_or_text, add = resource_names(), conflicts_with_all = ["prefix", "template"])]
    names: Vec<String>,
    #[command(flatten)]
    filter: resource::Filter,
    /// Show the totals and peaks of a past range instead, from 1m to 30d. REJECTED includes TIMED OUT
    #[arg(long, value_name = "RANGE")]
    range: Option<String>,
    /// Print a JSON object keyed by resource name
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Stats {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let (names, missing) = if self.names.is_empty() {
            select(&client, &self.filter).await?
        } else {
            (self.names.clone(), None)
        };

        if let Some(range) = &self.range {
            let failures = range::show(&client, &names, range, self.json).await?;
            missing.map_or(Ok(()), Err)?;
            return failures.sum_up(names.len(), "shown");
        }

        let requests =
            futures::stream::iter(&names).map(async |name| (name, client.stats(name).await));
        let responses: Vec<_> = requests.buffered(CONCURRENCY).collect().await;
        let (mut all, mut failures) = (BTreeMap::new(), Failures::default());
        for (name, stats) in responses {
            match stats {
                Ok(stats) => drop(all.insert(name.as_str(), stats)),
                // The resource was deleted after it was listed.
                Err(error)
                    if self.names.is_empty()
                        && error.code() == Some(ErrorCode::ResourceNotFound) => {}
                Err(error) => failures.say(name, &failed(error)),
            }
        }
        print(&if self.json { json(&all) } else { rows(&all) });
        missing.map_or(Ok(()), Err)?;
        failures.sum_up(names.len(), "shown")
    }
}

/// Lists the resources to show when none is named, and the error for unreachable regions.
async fn select(
    client: &Client,
    filter: &resource::Filter,
) -> Result<(Vec<String>, Option<Failed>), Failed> {
    let mut names = Vec::new();
    let mut missing =
        resource::each(client, filter, RESOURCES_MAX, |it| names.push(it.name)).await?;
    if names.len() > RESOURCES_MAX {
        let too_many = format!("more than {RESOURCES_MAX} resources");
        let advice = "`ratequeue template stats NAME` shows the fullest instances of a template";
        if !filter.is_empty() {
            let text = format!("{too_many}: name the ones to show, or use --prefix. {advice}");
            return Err(Failed::new(Exit::Usage, text));
        }
        names.clear();
        missing = resource::each_without_instances(client, RESOURCES_MAX, |it| names.push(it.name))
            .await?;
        warn(&if names.len() > RESOURCES_MAX {
            format!(
                "{too_many}, so only the first {RESOURCES_MAX} are shown, without instances. Use --prefix for others. {advice}"
            )
        } else {
            format!("{too_many}, so instances are omitted. {advice}")
        });
    }
    names.truncate(RESOURCES_MAX);
    Ok((names, missing))
}

const TITLES: [&str; 13] = [
    "RESOURCE",
    "HELD",
    "WAITING",
    "OLDEST",
    "LIMIT",
    "QUOTA",
    "USED",
    "REMAINING",
    "GRANTED/S",
    "RELEASED/S",
    "REJECTED/S",
    "WAIT P50",
    "P99",
];

/// Formats one row per limit.
fn rows(all: &BTreeMap<&str, ResourceStats>) -> String {
    let rows = all
        .iter()
        .flat_map(|(name, stats)| stats.limits.iter().map(|limit| row(name, stats, limit)));
    let all_notes = all
        .iter()
        .flat_map(|(name, stats)| notes_of(stats).map(move |note| format!("{name}: {note}")));
    table(&TITLES, &rows.collect::<Vec<_>>()) + &lanes(all) + &lane_limits(all) + &notes(all_notes)
}

const LANE_TITLES: [&str; 8] =
    ["RESOURCE", "LANE", "WEIGHT", "HELD", "WAITING", "GRANTED", "LOAD", "SHARE"];

/// Formats one row per lane after a blank line, or nothing if no resource uses lanes.
fn lanes(all: &BTreeMap<&str, ResourceStats>) -> String {
    let mut rows = Vec::new();
    for (name, stats) in all {
        let total: u128 = stats.lanes.values().map(|lane| u128::from(lane.granted_load)).sum();
        for (lane, usage) in &stats.lanes {
            let LaneStats { weight, held, queue_depth, granted, granted_load, .. } = *usage;
            let share = (u128::from(granted_load) * 100 + total / 2).checked_div(total);
            let mut row = vec![(*name).to_owned(), text_of(lane)];
            row.extend([weight, held, queue_depth, granted, granted_load].map(|n| n.to_string()));
            row.push(cell(share.map(|percent| format!("{percent}%"))));
            rows.push(row);
        }
    }
    if rows.is_empty() { String::new() } else { format!("\n{}", table(&LANE_TITLES, &rows)) }
}

/// Formats one row per ceiling and reserve after a blank line, or nothing if there are none.
fn lane_limits(all: &BTreeMap<&str, ResourceStats>) -> String {
    let mut rows = Vec::new();
    for (name, stats) in all {
        let parts = stats.lane_limits.iter().flat_map(|(lane, it)| usage::lane_rows(lane, it));
        rows.extend(parts.map(|row| [vec![(*name).to_owned()], row].concat()));
    }
    let titles = [&["RESOURCE"][..], &usage::LANE_TITLES].concat();
    if rows.is_empty() { String::new() } else { format!("\n{}", table(&titles, &rows)) }
}

/// Describes conditions that have no column, because most resources never have them.
fn notes_of(stats: &ResourceStats) -> impl Iterator<Item = String> {
    let recent = |n: u64, what: &str| (n > 0).then(|| format!("{what} in the last 10s: {n}"));
    [
        stats.paused.as_ref().map(|pause| format!("paused {}", resource::describe_pause(pause))),
        stats
            .outage_ms
            .map(|ms| format!("provider outage: no success for {}", duration::about(ms))),
        recent(stats.recent.timed_out, "requests that timed out"),
        (stats.deferred > 0).then(|| format!("late grants that wait: {}", stats.deferred)),
        resource::describe_blocks(stats),
        (stats.throughput.fast_per_s > 0.0)
            .then(|| format!("{:.1} fast grants/s", stats.throughput.fast_per_s)),
        recent(stats.recent.throttled, "provider 429s"),
        recent(stats.recent.usage_warnings, "loads or usage reports that matched no limit"),
    ]
    .into_iter()
    .flatten()
    .chain(pace::table_notes(&stats.limits))
    .chain(
        stats
            .resets_in_ms
            .iter()
            .map(|(limit, ms)| format!("{limit} resets in {}", duration::rough(*ms))),
    )
}

fn row(name: &str, stats: &ResourceStats, (limit, usage): (&String, &LimitStats)) -> Vec<String> {
    let rates = stats.throughput;
    let wait = |ms: Option<u64>| cell(ms.map(duration::about));
    let oldest = if stats.queue_depth == 0 {
        NONE.to_owned()
    } else {
        duration::about(stats.oldest_wait_ms)
    };

    vec![
        name.to_owned(),
        stats.held.to_string(),
        stats.queue_depth.to_string(),
        oldest,
        limit.clone(),
        pace::quota_cell(usage),
        pace::used_cell(usage),
        pace::remaining_cell(usage),
        format!("{:.1}", rates.granted_per_s),
        format!("{:.1}", rates.released_per_s),
        format!("{:.1}", rates.rejected_per_s),
        wait(stats.wait_ms.map(|wait| wait.p50)),
        wait(stats.wait_ms.map(|wait| wait.p99)),
    ]
}
