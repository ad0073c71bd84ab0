//! `ratequeue template stats`.

use clap::Args;
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::template::{InstanceStats, TemplateStats};

use crate::cli::completions::template_names;
use crate::cli::output::{NONE, cell, json, notes, print, table};
use crate::cli::resource::spend::units;
use crate::cli::resource::{describe_pause, pace};
use crate::cli::{Server, duration, failed, resource_name};
use crate::exit::{Exit, Failed};

const TITLES: [&str; 7] =
    ["RESOURCE", "LIMIT", "CAPACITY", "USED", "REMAINING", "FULL", "RESETS IN"];

/// Show the fullest and the paused instances of a template
///
/// Examines every instance and override, also idle ones, and prints the fullest limit of each. Those
/// that are nearly exhausted come first: they have used 80 % of a limit whose window is a day or
/// longer. The CAPACITY of an adaptive limit is its current pace. The result can be up to 10 s old.
#[derive(Debug, Args)]
pub struct Stats {
    /// Template name
    #[arg(value_parser = resource_name, add = template_names())]
    name: String,
    /// Number of the fullest instances to show, and of the paused ones
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=PAGE_ITEMS_MAX))]
    limit: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Stats {
    pub async fn run(self) -> Result<Exit, Failed> {
        let stats = self.server.client()?.template_stats(&self.name, self.limit).await;
        let stats = stats.map_err(failed)?;
        print(&if self.json { json(&stats) } else { describe(&stats) });
        Ok(Exit::Done)
    }
}

fn describe(stats: &TemplateStats) -> String {
    let TemplateStats { scanned, nearly_exhausted, paused_count, .. } = stats;
    let rows: Vec<_> = stats.fullest.iter().map(row).collect();
    let paused = stats.paused.iter().filter_map(|instance| {
        Some(format!("{}: paused {}", instance.name, describe_pause(instance.paused.as_ref()?)))
    });
    let totals = format!(
        "{scanned} examined {}s ago: {nearly_exhausted} nearly exhausted, {paused_count} paused",
        stats.age_ms / 1_000
    );
    table(&TITLES, &rows) + &notes(paused.chain([totals]))
}

fn row(instance: &InstanceStats) -> Vec<String> {
    let amount = |n| units(n, instance.counts_spend);
    // Rounded down, so that 100% means that nothing remains.
    let percent = u128::from(instance.used) * 100 / u128::from(instance.capacity.max(1));
    let [capacity, remaining, full] = if instance.open {
        [pace::OPEN, NONE, NONE].map(str::to_owned)
    } else {
        [amount(instance.capacity), amount(instance.remaining), format!("{percent}%")]
    };
    let (name, limit) = (instance.name.clone(), instance.limit.clone());
    let resets_in = cell(instance.resets_in_ms.map(duration::rough));
    vec![name, limit, capacity, amount(instance.used), remaining, full, resets_in]
}
