//! `ratequeue resource set`, and the steps that `template set` shares with it.

use clap::Args;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ResourcePatch, TemplateView};

use super::impact::Impact;
use super::instance::MayCreate;
use super::settings::Settings;
use super::target::{EditFlags, Target, without_match};
use super::{diff, inventory, not_found, own, print_changes};
use crate::cli::completions::resource_names;
use crate::cli::output::print;
use crate::cli::{Server, failed, resource_name};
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
  ratequeue resource set openai/gpt-4o --price input=2.50,output=10,cache_read=1.25
  ratequeue resource set openai/gpt-4o --follow limits.rpm --follow prices
  ratequeue resource set tenant:acme --spend 500/month
  ratequeue resource set tenant:acme --plan pro --create
  ratequeue resource set gemini rpd.period=day rpd.time_zone=America/Los_Angeles";

/// Change individual settings of a resource
///
/// All changes take effect together. Under a template, the named fields become the resource's own, and
/// the others go on following the template. Changing the quota of a limit that a preset created also
/// scales its burst, unless you set the burst too. Changing feedback.adaptive switches such bursts
/// between the whole quota and a small part of it.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Set {
    /// Resource name
    #[arg(value_parser = resource_name, add = resource_names())]
    name: String,
    #[command(flatten)]
    update: Update,
    #[command(flatten)]
    may_create: MayCreate,
}

impl Set {
    pub async fn run(self) -> Result<Exit, Failed> {
        let read = async |client: &Client| {
            if let Some(resource) = client.resource(&self.name).await.map_err(failed)? {
                return Ok(without_match(resource));
            }
            self.may_create.check(client, &self.name).await?;
            future_instance(client, &self.name).await
        };
        self.update.run(Target::Resource(&self.name), read).await
    }
}

/// The arguments for changing a resource or template.
#[derive(Debug, Args)]
pub struct Update {
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    flags: EditFlags,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Update {
    /// Patches the definition that `read` returns.
    pub async fn run(
        &self,
        target: Target<'_>,
        read: impl AsyncFnOnce(&Client) -> Result<TemplateView, Failed>,
    ) -> Result<Exit, Failed> {
        let (mut update, client) = (self.settings.update()?, self.server.client()?);
        let old = read(&client).await?;
        let base = rebased(&client, target, &mut update, &old).await;
        self.settings.complete(&mut update, base.as_ref().unwrap_or(&old))?;
        // An empty patch would make an instance an override.
        let new = match update == ResourcePatch::default() {
            true => old.clone(),
            false => target.patch(&client, &update, self.flags.options()).await.map_err(failed)?,
        };

        if self.json {
            print(&target.json(&new));
        } else {
            let changes = diff::between(&old, &new);
            let outcome = if changes.is_empty() {
                "unchanged".to_owned()
            } else {
                self.flags.outcome("changed")
            };
            print_changes(target.name(), &outcome, &changes);
        }
        if matches!(update.plan, Some(Some(_))) {
            own::warn_if_plan_is_hidden(&client, &new).await;
        }
        let impact = Impact::new(&client);
        impact.written(&target.key(new.pattern.as_deref()), Some(&old), &new);
        impact.report().await;
        Ok(Exit::Done)
    }
}

/// Returns the definition that the rest of a patch applies to, if the patch changes the plan or drops
/// own fields. The patch itself reports any error.
async fn rebased(
    client: &Client,
    target: Target<'_>,
    update: &mut ResourcePatch,
    old: &TemplateView,
) -> Option<TemplateView> {
    Settings::follow_bursts(update, old);
    let mut first = ResourcePatch::default();
    (first.plan, first.follow) = (update.plan.clone(), update.follow.clone());
    if first == ResourcePatch::default() || first == *update {
        return None;
    }
    let options = EditFlags { dry_run: true, discard_usage: true }.options();
    target.patch(&client.clone().with_warning_handler(|_| {}), &first, options).await.ok()
}

/// Returns the instance that a template would create for a name. A patch of the name overrides it.
async fn future_instance(client: &Client, name: &str) -> Result<TemplateView, Failed> {
    let templates = match inventory::templates(client).await {
        // The server has no templates, or the key may not list them.
        Err(ClientError::Problem(_)) => Vec::new(),
        listed => listed.map_err(failed)?.0,
    };
    let with = |pattern: String| templates.iter().find(|it| it.pattern.as_ref() == Some(&pattern));
    let Some(longest) = inventory::enclosing(name).find_map(with) else {
        return Err(not_found(client, name).await);
    };
    let mut instance = longest.base.clone();
    instance.template = Some(std::mem::replace(&mut instance.name, name.to_owned()));
    (instance.own, instance.follows) = (Vec::new(), None);
    Ok(without_match(instance))
}
