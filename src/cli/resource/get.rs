//! `ratequeue resource get`.

use clap::Args;
use ratequeue_api::ResourceDetail;
use ratequeue_api::watch::ResourceStats;

use super::{LIMIT_TITLES, describe_pause, fetch, limit_cells};
use crate::cli::completions::resource_names;
use crate::cli::duration::show;
use crate::cli::output::{cell, json, print, table};
use crate::cli::{Server, failed, resource_name};
use crate::exit::{Exit, Failed};

/// Show a resource's settings and current usage
#[derive(Debug, Args)]
pub struct Get {
    /// Resource name
    #[arg(value_parser = resource_name, add = resource_names())]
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
            let stats = client.stats(&self.name).await.map_err(failed)?;
            print(&(fields(&resource, &stats) + "\n" + &limits(&resource, &stats)));
        }
        Ok(Exit::Done)
    }
}

fn fields(resource: &ResourceDetail, stats: &ResourceStats) -> String {
    let ResourceDetail { queue, lease, version, effective_index, .. } = resource;
    let ttl = format!("{} (max {})", show(lease.default_ttl_ms), show(lease.max_ttl_ms));
    let mut fields = vec![
        ("name", resource.name.clone()),
        ("placement", resource.placement.clone()),
        ("version", format!("{version} (since log index {effective_index})")),
        ("held", stats.held.to_string()),
        ("waiting", format!("{} (max {})", stats.queue_depth, queue.max_waiting)),
        ("max wait", show(queue.max_wait_ms)),
        ("claim timeout", show(queue.claim_ms)),
        ("lease TTL", ttl),
    ];
    fields.extend(resource.feedback.map(|feedback| {
        let (pause, headroom) = (show(feedback.max_pause_ms), feedback.headroom_percent);
        ("feedback", format!("max pause {pause}, headroom {headroom}%"))
    }));
    fields.extend(resource.paused.as_ref().map(|pause| ("paused", describe_pause(pause))));
    fields.into_iter().map(|(name, value)| format!("{name:<13}  {value}\n")).collect()
}

fn limits(resource: &ResourceDetail, stats: &ResourceStats) -> String {
    let rows = resource.limits.iter().map(|(name, limit)| {
        let usage = stats.limits.get(name);
        let mut row = limit_cells(name, limit).to_vec();
        row.extend([cell(usage.map(|usage| usage.used)), cell(usage.map(|usage| usage.remaining))]);
        row
    });
    table(&[&LIMIT_TITLES[..], &["USED", "REMAINING"]].concat(), &rows.collect::<Vec<_>>())
}
