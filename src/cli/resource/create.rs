//! `ratequeue resource create`.

use clap::Args;
use ratequeue_api::{ErrorCode, ResourceConfig, ResourceDetail};

use super::definition::Definition;
use super::fallback::Fallback;
use super::impact::Impact;
use super::print_changes;
use super::regions::Regions;
use super::wait;
use crate::cli::output::{json, print};
use crate::cli::{Server, failed, resource_name};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource create openai/gpt-4o --preset openai --rpm 500 --tpm 90000
  ratequeue resource create openai/o3 --preset openai
  ratequeue resource create llm --preset openai --budget 'tenant:{lane}' --price input=2.50,output=10
  ratequeue resource create claude --preset anthropic --rpm 500 --itpm 60000 --otpm 30000
  ratequeue resource create partner-api --rate 100/1m --concurrency 8
  ratequeue resource create embeddings --load-rate 2M/1m
  ratequeue resource create search --calendar 1000/day --time-zone Europe/Berlin
  ratequeue resource create shared --rate 100/1m --lane interactive,weight=4,reserve.rate=20";

/// Create a resource from a provider preset or from simple limits
///
/// A preset corrects estimates with the reported usage, and adapts its pace to the provider's
/// headers and 429s. Fails if the resource exists; use `resource set` to change it.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Create {
    /// Resource name
    #[arg(value_parser = resource_name)]
    name: String,
    #[command(flatten)]
    definition: Definition,
    /// Print the resource as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Create {
    pub async fn run(self) -> Result<Exit, Failed> {
        let (name, config) = (&self.name, self.definition.config()?);
        let client = self.server.client()?;
        let fallback = Fallback::prepare(&client, [&config]).await.map_err(failed)?;
        let regions = Regions::fetch(&client, [&config]).await.map_err(failed)?;
        let impact = Impact::with_templates(&client).await;
        let create = async |config: &ResourceConfig| {
            let body = wait::extended(&impact.inherit(name, config, None).await, None);
            let created: ResourceDetail = client.create_resource(name, &body).await?;
            wait::advise(name, config);
            let fields = regions.created(&body, &created.placement);
            Ok((created, fields))
        };
        let (created, fields) = fallback.send(name, &config, create).await.map_err(|error| {
            if error.code() != Some(ErrorCode::VersionConflict) {
                return failed(error);
            }
            let text = format!(
                "resource {name} already exists. Use `ratequeue resource set` to change it."
            );
            Failed::new(Exit::Refused, text)
        })?;

        if self.json {
            print(&json(&created));
        } else {
            print_changes(name, "created", &fields);
        }
        impact.written(name, None, &created);
        impact.report().await;
        Ok(Exit::Done)
    }
}
