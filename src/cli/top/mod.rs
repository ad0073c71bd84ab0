//! `ratequeue top`: how all resources stand, in a picture that keeps itself up to date.
//!
//! ```text
//!   ask.rs      what is asked of the nodes, and how often
//!   state.rs    what is seen, and what keys and answers make of it     rows.rs     one row a resource
//!   picture.rs  a state as lines of text                               near.rs     ... of one resource
//!   words.rs    what blocks, in words                                  figures.rs  numbers, times, bars
//!   screen.rs   the terminal, and the loop between all these
//! ```

mod ask;
mod figures;
mod near;
mod picture;
mod rows;
mod screen;
mod state;
#[cfg(test)]
mod tests;
mod words;

use std::collections::BTreeMap;
use std::io::IsTerminal;

use clap::Args;
use ratequeue_api::cluster::{ClusterView, RegionView};
use serde::Serialize;

use self::ask::{Overview, Source};
use self::rows::{Column, Row};
use super::output::{json, print, table};
use super::{Server, failed};
use crate::exit::{Exit, Failed};

/// Shows how all resources stand, live in the terminal: who waits, who holds, and what blocks
///
/// Of all resources that the asked node decides or follows, those of its region and the global
/// ones. Rates are those of the last 10 s. Keys are shown at the bottom. NO_COLOR is honoured.
#[derive(Debug, Args)]
pub struct Top {
    /// Of another region, or only of `global`
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Prints how they stand now as a table, and ends
    #[arg(long)]
    once: bool,
    /// Prints how they stand now as JSON, and ends
    #[arg(long, conflicts_with = "once")]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Standing<'a> {
    cluster: &'a str,
    /// The asked node.
    node: u64,
    regions: &'a BTreeMap<String, RegionView>,
    /// Who leads the groups of the asked node.
    leaders: BTreeMap<&'a str, Option<u64>>,
    total: Row,
    resources: BTreeMap<String, Row>,
}

impl Top {
    pub async fn run(self) -> Result<Exit, Failed> {
        let Self { region, once, json: as_json, server } = self;
        let is_live = !once && !as_json;
        if is_live && !std::io::stdout().is_terminal() {
            let text = "`top` needs a terminal. `ratequeue top --once` prints how resources stand, \
                        `ratequeue stats` each limit of them, `ratequeue tail --json` what happens.";
            return Err(Failed::new(Exit::Usage, text));
        }

        let source = Source { client: server.client()?, region };
        // What is wrong from the start is said as every command says it.
        let overview = source.overview().await.map_err(failed)?;
        if is_live {
            return screen::show(server, source, overview).await;
        }
        let listed = source.surroundings().await.map_err(failed)?.resources;
        let rows = rows::rows(&overview.series, &listed);
        print(&if as_json { json(&standing(&overview, rows)) } else { plain(&rows) });
        Ok(Exit::Done)
    }
}

fn standing(overview: &Overview, resources: BTreeMap<String, Row>) -> Standing<'_> {
    let ClusterView { name, node, regions, groups, .. } = &overview.cluster;
    let leaders = groups.iter().map(|(name, group)| (name.as_str(), group.leader));
    let total = Row::new(&overview.series.total, overview.series.end_ms);
    Standing { cluster: name, node: *node, regions, leaders: leaders.collect(), total, resources }
}

/// The overview as a table, in the order of the names.
fn plain(rows: &BTreeMap<String, Row>) -> String {
    let columns = Column::shown(usize::MAX);
    let columns = || columns.iter().filter(|column| **column != Column::Trend);
    let row = |(name, row): (&String, &Row)| {
        let cell = |column: &Column| {
            let is_name = *column == Column::Name;
            if is_name { name.clone() } else { column.cell(row).trim().to_owned() }
        };
        columns().map(cell).collect()
    };
    let titles: Vec<&str> = columns().map(|column| column.title()).collect();
    table(&titles, &rows.iter().map(row).collect::<Vec<_>>())
}
