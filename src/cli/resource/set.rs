//! `ratequeue resource set`.

use clap::Args;
use ratequeue_api::ResourceDetail;

use super::settings::{Settings, complete};
use super::{fetch, print_update};
use crate::cli::completions::resource_names;
use crate::cli::output::{json, print};
use crate::cli::{Server, failed, resource_name};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource set openai/gpt-4o tpm.quota=120000
  ratequeue resource set openai/gpt-4o queue.max_wait_ms=5m feedback.max_pause_ms=30s
  ratequeue resource set openai/gpt-4o slots.kind=concurrency slots.quota=20
  ratequeue resource set openai/gpt-4o slots=null
  ratequeue resource set openai/gpt-4o lanes.chat.weight=4 lanes.batch.max.tpm=45000
  ratequeue resource set gemini rpd.period=day rpd.time_zone=America/Los_Angeles";

/// Change individual settings of a resource
///
/// All changes take effect together. Changing the quota of a limit that a preset created also
/// scales its burst, unless you set the burst too.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Set {
    /// Resource name
    #[arg(value_parser = resource_name, add = resource_names())]
    name: String,
    #[command(flatten)]
    settings: Settings,
    /// Print the resource as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Set {
    pub async fn run(self) -> Result<Exit, Failed> {
        let mut update = self.settings.update()?;
        let client = self.server.client()?;
        let old = fetch(&client, &self.name).await?;
        complete(&mut update, &old)?;
        let new: ResourceDetail =
            client.patch_resource(&self.name, &update).await.map_err(failed)?;

        if self.json {
            print(&json(&new));
        } else {
            print_update(&old, &new);
        }
        Ok(Exit::Done)
    }
}
