//! `ratequeue top`: a live view of one region's resources and the global ones.
//!
//! `poll` fetches data, `state` applies it and the user's keys, `draw` renders the state, and
//! `terminal` runs the loop between them. Only `poll` and `terminal` do I/O.

mod detail;
mod draw;
mod explain;
mod format;
mod lanes;
mod overview;
mod parts;
mod poll;
mod rows;
mod state;
mod terminal;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::IsTerminal;

use clap::Args;
use ratequeue_api::cluster::{ClusterView, RegionView};
use serde::Serialize;

use self::poll::{Overview, Source};
use self::rows::{Column, Row};
use super::output::{NONE, json, print, table, warn};
use super::{Server, failed};
use crate::exit::{Exit, Failed};

/// Show a live view of resources in the terminal
///
/// Covers the resources of the connected node's region and the global ones. Rates are averages over
/// the last 10 s. Keys are listed at the bottom of the screen. Set NO_COLOR to disable colors.
#[derive(Debug, Args)]
pub struct Top {
    /// Show another region, or only `global` resources
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Print one snapshot as a table and exit
    #[arg(long)]
    once: bool,
    /// Print one snapshot as JSON and exit
    #[arg(long, conflicts_with = "once")]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// The output of `--json`.
#[derive(Debug, Serialize)]
struct Snapshot<'a> {
    cluster: &'a str,
    /// The node that the data comes from.
    node: u64,
    regions: &'a BTreeMap<String, RegionView>,
    /// The leaders of that node's groups.
    leaders: BTreeMap<&'a str, Option<u64>>,
    /// The regions whose resources are not included.
    omitted_regions: Vec<&'a str>,
    total: Row,
    resources: BTreeMap<String, Row>,
}

impl Top {
    pub async fn run(self) -> Result<Exit, Failed> {
        let Self { region, once, json: as_json, server } = self;
        let is_live = !once && !as_json;
        if is_live && !std::io::stdout().is_terminal() {
            let text = "`top` needs a terminal. For scripts, use `ratequeue top --once`, `ratequeue stats` or `ratequeue tail --json`.";
            return Err(Failed::new(Exit::Usage, text));
        }

        let source = Source { client: server.client()?, region };
        // Report an initial failure like any other command, before taking over the terminal.
        let overview = source.overview().await.map_err(failed)?;
        if is_live {
            return terminal::show(server, source, overview).await;
        }
        if let Some(note) = overview.omission().filter(|_| once && source.region.is_none()) {
            warn(&note);
        }
        let listed = source.inventory().await.map_err(failed)?.resources;
        let rows = rows::rows(&overview.series, &listed);
        print(&if as_json { json(&snapshot(&overview, rows)) } else { plain(&rows) });
        Ok(Exit::Done)
    }
}

fn snapshot(overview: &Overview, resources: BTreeMap<String, Row>) -> Snapshot<'_> {
    let ClusterView { name, node, regions, groups, .. } = &overview.cluster;
    let leaders = groups.iter().map(|(name, group)| (name.as_str(), group.leader));
    let total = Row::new(&overview.series.total, overview.series.end_ms);
    let (leaders, omitted_regions) = (leaders.collect(), overview.omitted_regions());
    Snapshot { cluster: name, node: *node, regions, leaders, omitted_regions, total, resources }
}

/// Formats the overview as a table, sorted by name.
fn plain(rows: &BTreeMap<String, Row>) -> String {
    let columns = Column::fitting(u16::MAX);
    let columns = || columns.iter().filter(|column| **column != Column::Trend);
    let row = |(name, row): (&String, &Row)| {
        let cell = |column: &Column| {
            let is_name = *column == Column::Name;
            if is_name { name.clone() } else { column.cell(row) }
        };
        columns().map(cell).chain([row.pause_label().unwrap_or(NONE).to_owned()]).collect()
    };
    let titles: Vec<&str> = columns().map(|column| column.title()).chain(["STATE"]).collect();
    table(&titles, &rows.iter().map(row).collect::<Vec<_>>())
}
