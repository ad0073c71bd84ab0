//! `ratequeue resource set`.

use clap::Args;
use ratequeue_api::ResourceDetail;
use ratequeue_api::client::{Client, ClientError};

use super::check::prefix;
use super::impact::Impact;
use super::settings::Settings;
use super::{inventory, not_found, print_update};
use crate::cli::completions::resource_names;
use crate::cli::output::{json, print};
use crate::cli::{Server, failed, resource_name};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource set partner-api --rate 200/1m --concurrency 16
  ratequeue resource set openai/gpt-4o --rpm 1000
  ratequeue resource set openai/gpt-4o tpm.quota=120000
  ratequeue resource set openai/gpt-4o queue.max_wait_ms=5m feedback.max_pause_ms=30s
  ratequeue resource set openai/gpt-4o feedback.adaptive=true
  ratequeue resource set openai/gpt-4o slots.kind=concurrency slots.quota=20
  ratequeue resource set openai/gpt-4o slots=null
  ratequeue resource set openai/gpt-4o lanes.chat.weight=4 lanes.batch.max.tpm=45000
  ratequeue resource set openai/gpt-4o 'lanes.pro:*.max.tpm=20000'
  ratequeue resource set openai/gpt-4o --grants fast
  ratequeue resource set openai/gpt-4o --budget 'tenant:{lane}' usage_days=90 queue.fail_fast=true
  ratequeue resource set openai/gpt-4o --price input=2.50,output=10
  ratequeue resource set tenant:acme --spend 500/month
  ratequeue resource set gemini rpd.period=day rpd.time_zone=America/Los_Angeles";

/// Change individual settings of a resource
///
/// All changes take effect together. Changing the quota of a limit that a preset created also
/// scales its burst, unless you set the burst too. Changing feedback.adaptive switches such bursts
/// between the whole quota and a small part of it.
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
        let old = match client.resource_as(&self.name).await.map_err(failed)? {
            Some(resource) => resource,
            None => future_instance(&client, &self.name).await?,
        };
        self.settings.complete(&mut update, &old)?;
        let new: ResourceDetail =
            client.patch_resource(&self.name, &update).await.map_err(failed)?;

        if self.json {
            print(&json(&new));
        } else {
            print_update(&old, &new);
        }
        // Such a resource may be an override that lacks the copies of its template.
        let impact = if new.placement == GLOBAL && !new.regional_copies {
            Impact::with_templates(&client).await
        } else {
            Impact::new(&client)
        };
        impact.written(&self.name, Some(&old), &new);
        impact.report().await;
        Ok(Exit::Done)
    }
}

/// Returns the instance that a template would create for a name. A patch of the name overrides it.
async fn future_instance(client: &Client, name: &str) -> Result<ResourceDetail, Failed> {
    let templates = match inventory::templates(client).await {
        // The server has no templates, or the key may not list them.
        Err(ClientError::Problem(_)) => Vec::new(),
        listed => listed.map_err(failed)?.0,
    };
    let matching = templates.into_iter().filter(|view| name.starts_with(prefix(&view.pattern)));
    let Some(longest) = matching.max_by_key(|view| view.pattern.len()) else {
        return Err(not_found(client, name).await);
    };
    let mut instance = longest.base;
    instance.template = Some(std::mem::replace(&mut instance.name, name.to_owned()));
    Ok(instance)
}
