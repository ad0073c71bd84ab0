//! `ratequeue resource get`.

use clap::Args;
use ratequeue_api::ResourceView;
use ratequeue_api::watch::ResourceStats;

use super::view::{self, LIMIT_TITLES, limit_cells};
use super::{describe_blocks, describe_pause, fetch, pace};
use crate::cli::completions::resource_names;
use crate::cli::duration;
use crate::cli::names::resource_or_text;
use crate::cli::output::{cell, json, print, table};
use crate::cli::{Server, failed};
use crate::exit::{Exit, Failed};

/// Show a resource's settings and current usage
#[derive(Debug, Args)]
pub struct Get {
    /// Resource name
    #[arg(value_parser = resource_or_text, add = resource_names())]
    name: String,
    /// Print JSON that `resource apply` accepts
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Get {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let resource = fetch(&client, &self.name).await?;
        if self.json {
            print(&json(&resource));
        } else {
            let stats: ResourceStats = client.stats(&self.name).await.map_err(failed)?;
            let lanes = view::lanes(&resource.lanes, Some(&stats.lanes));
            print(&(fields(&resource, &stats) + "\n" + &limits(&resource, &stats) + &lanes));
        }
        Ok(Exit::Done)
    }
}

fn fields(resource: &ResourceView, stats: &ResourceStats) -> String {
    let mut fields = vec![("name", resource.name.clone())];
    fields.extend(view::inheritance(resource));
    fields.extend([
        ("placement", resource.placement.clone()),
        ("version", view::version(resource)),
        ("held", stats.held.to_string()),
        ("waiting", format!("{} (max {})", stats.queue_depth, resource.queue.max_waiting)),
    ]);
    fields.extend(view::timing(resource));
    fields.extend(view::accounting(resource));
    fields.extend(resource.paused.as_ref().map(|pause| ("paused", describe_pause(pause))));
    fields.extend(pace::notes(&stats.limits));
    fields.extend(describe_blocks(stats).map(|blocks| ("reservations", blocks)));
    let resets = stats.resets_in_ms.iter();
    fields
        .extend(resets.map(|(name, ms)| ("resets", format!("{name} in {}", duration::rough(*ms)))));
    view::fields(&fields)
}

fn limits(resource: &ResourceView, stats: &ResourceStats) -> String {
    let rows = resource.limits.iter().map(|(name, limit)| {
        let usage = stats.limits.get(name);
        let mut row = limit_cells(resource, name, limit).to_vec();
        row.extend([cell(usage.map(pace::used_cell)), cell(usage.map(pace::remaining_cell))]);
        row
    });
    table(&[&LIMIT_TITLES[..], &["USED", "REMAINING"]].concat(), &rows.collect::<Vec<_>>())
}
