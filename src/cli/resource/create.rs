//! `ratequeue resource create`, and the steps that `template create` shares with it.

use clap::Args;
use ratequeue_api::ErrorCode;

use super::definition::Definition;
use super::impact::Impact;
use super::regions::Regions;
use super::target::{EditFlags, Target};
use super::{own, print_changes, wait};
use crate::cli::output::print;
use crate::cli::{Server, failed, resource_name};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource create openai/gpt-4o --preset openai --rpm 500 --tpm 90000
  ratequeue resource create openai/o3 --preset openai
  ratequeue resource create llm --preset openai --budget 'tenant:{lane}' \\
    --price input=2.50,output=10,cache_read=1.25
  ratequeue resource create claude --preset anthropic --rpm 500 --itpm 60000 --otpm 30000
  ratequeue resource create partner-api --rate 100/1m --concurrency 8
  ratequeue resource create embeddings --load-rate 2M/1m
  ratequeue resource create search --calendar 1000/day --time-zone Europe/Berlin
  ratequeue resource create shared --rate 100/1m --lane interactive,weight=4,reserve.rate=20
  ratequeue resource create tenant:acme --plan pro";

/// Create a resource from a provider preset or from simple limits
///
/// A preset corrects estimates with the reported usage, and adapts its pace to the provider's
/// headers and 429s. Under a template, the resource has only its own limits, and follows the template
/// for the budgets, prices and lanes that you do not give. Fails if the resource exists; use
/// `resource set` to change it.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Create {
    /// Resource name
    #[arg(value_parser = resource_name)]
    name: String,
    #[command(flatten)]
    creation: Creation,
}

impl Create {
    pub async fn run(self) -> Result<Exit, Failed> {
        self.creation.run(Target::Resource(&self.name), None).await
    }
}

/// The arguments for a new resource or template.
#[derive(Debug, Args)]
pub struct Creation {
    #[command(flatten)]
    definition: Definition,
    #[command(flatten)]
    flags: EditFlags,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Creation {
    /// Creates a resource, or a template with this `match`.
    pub async fn run(&self, target: Target<'_>, pattern: Option<&str>) -> Result<Exit, Failed> {
        let (name, key, config) = (target.name(), target.key(pattern), self.definition.config()?);
        let client = self.server.client()?;
        let regions = Regions::fetch(&client, [&config]).await.map_err(failed)?;
        let impact = Impact::with_templates(&client).await;
        let mut options = self.flags.options();
        options.create_only = true;
        // A put with limits inherits no queue settings.
        let body = wait::extended(&config, || false);
        let created = target.put(&client, pattern, &body, options).await.map_err(|error| {
            if error.code() != Some(ErrorCode::VersionConflict) {
                return failed(error);
            }
            let kind = target.command();
            let text =
                format!("{kind} {name} already exists. Use `ratequeue {kind} set` to change it.");
            Failed::new(Exit::Refused, text)
        })?;

        if self.json {
            print(&target.json(&created));
        } else {
            let fields = regions.created(pattern, &body, &created.placement);
            print_changes(name, &self.flags.outcome("created"), &fields);
        }
        own::warn_if_plan_is_hidden(&client, &created).await;
        impact.written(&key, None, &created);
        impact.report().await;
        Ok(Exit::Done)
    }
}
