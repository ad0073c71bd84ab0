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

const LISTED_DEFAULT: u64 = 20;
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
    /// Number of the fullest instances to show, and of the paused ones [default: 20, or all with
    /// --min-utilization]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=PAGE_ITEMS_MAX))]
    limit: Option<u64>,
    /// Show the instances that have used at least this fraction of a limit, such as 0.8, and the paused
    /// ones. 0 shows all that are in use
    #[arg(long, value_parser = parse_fraction, value_name = "FRACTION")]
    min_utilization: Option<f64>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Stats {
    pub async fn run(self) -> Result<Exit, Failed> {
        let (client, min) = (self.server.client()?, self.min_utilization);
        let stats = match self.limit.or(min.is_none().then_some(LISTED_DEFAULT)) {
            Some(limit) => client.template_stats_page(&self.name, min, limit, None).await,
            None => client.all_template_stats(&self.name, min).await,
        };
        let stats = stats.map_err(failed)?;
        print(&if self.json { json(&stats) } else { describe(&stats) });
        Ok(Exit::Done)
    }
}

fn parse_fraction(text: &str) -> Result<f64, &'static str> {
    let fraction = text.parse().ok().filter(|fraction| (0.0..=1.0).contains(fraction));
    fraction.ok_or("expected 0 to 1, such as 0.8 for 80 %")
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
