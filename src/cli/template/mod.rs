//! `ratequeue template`.

mod stats;

use clap::{Args, Subcommand};
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::template::TemplateDetail;
use ratequeue_api::{ErrorCode, ResourceConfig, TemplateConfig};

use super::completions::template_names;
use super::messages::failed_or_unsupported;
use super::output::{Failures, json, print, table, warn};
use super::resource::definition::Definition;
use super::resource::fallback::Fallback;
use super::resource::impact::Impact;
use super::resource::regions::Regions;
use super::resource::settings::Settings;
use super::resource::view::{self, LIMIT_TITLES, limit_cells};
use super::resource::{incomplete, inventory, print_changes, print_update, wait};
use super::{Server, resource_name};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue template create users --match 'user:*' --rate 60/1m --calendar 1000/day
  ratequeue acquire user:42 -- ./job
  ratequeue template create tenants --match 'tenant:*' --spend 100/month
  ratequeue template create openai --match 'openai/*' --preset openai";

#[derive(Debug, Subcommand)]
pub enum Template {
    Create(Box<Create>),
    Set(Box<Set>),
    Get(Get),
    List(List),
    Stats(stats::Stats),
    Delete(Delete),
}

/// Create a template from a provider preset or from simple limits
///
/// The first acquire of a matching name creates an instance with limits of its own. Fails if the
/// template exists. `resource apply` also creates templates, from files.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Create {
    /// Template name
    #[arg(value_parser = resource_name)]
    name: String,
    /// Resource names to apply to: a prefix followed by *. The longest prefix wins
    #[arg(long = "match", value_name = "PREFIX*")]
    pattern: String,
    #[command(flatten)]
    definition: Definition,
    /// Print the template as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Change individual settings of a template and of all its instances
#[derive(Debug, Args)]
pub struct Set {
    /// Template name
    #[arg(value_parser = resource_name, add = template_names())]
    name: String,
    #[command(flatten)]
    settings: Settings,
    /// Print the template as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Show a template's settings and its number of instances
///
/// `template stats NAME` shows the fullest instances, and `resource list --template NAME` all.
#[derive(Debug, Args)]
pub struct Get {
    /// Template name
    #[arg(value_parser = resource_name, add = template_names())]
    name: String,
    /// Print JSON that `resource apply` accepts
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// List templates and their limits
#[derive(Debug, Args)]
pub struct List {
    /// Print JSON that `resource apply` accepts
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Delete templates and their instances
///
/// The instances lose their usage and pauses, so a tenant's budget starts again at 0. If a template
/// with a shorter prefix matches them, they return to it instead, and keep their usage.
#[derive(Debug, Args)]
pub struct Delete {
    /// Template names
    #[arg(required = true, value_parser = resource_name, add = template_names())]
    names: Vec<String>,
    /// Also delete a template whose instances have leases, rejecting the waiters and dropping the
    /// held leases
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    server: Server,
}

impl Template {
    pub async fn run(self) -> Result<Exit, Failed> {
        match self {
            Self::Create(create) => create.run().await,
            Self::Set(set) => set.run().await,
            Self::Get(get) => get.run().await,
            Self::List(list) => list.run().await,
            Self::Stats(stats) => stats.run().await,
            Self::Delete(delete) => delete.run().await,
        }
    }
}

fn failed(error: ClientError) -> Failed {
    failed_or_unsupported(error, "templates")
}

/// Reads a template that must exist.
async fn fetch(client: &Client, name: &str) -> Result<TemplateDetail, Failed> {
    client.template(name).await.map_err(failed)?.ok_or_else(|| {
        let text = format!(
            "template {name} not found. Run `ratequeue template list` to see all templates."
        );
        Failed::new(Exit::Refused, text)
    })
}

impl Create {
    async fn run(self) -> Result<Exit, Failed> {
        let (name, config) = (&self.name, self.definition.config()?);
        let client = self.server.client()?;
        let fallback = Fallback::prepare(&client, [&config]).await.map_err(failed)?;
        let regions = Regions::fetch(&client, [&config]).await.map_err(failed)?;
        let create = async |config: &ResourceConfig| {
            let template = TemplateConfig::new(&self.pattern, wait::extended(config, None));
            let created = client.create_template(name, &template).await?;
            wait::advise(&self.pattern, config);
            let fields = regions.created_template(&template, &created.base.placement);
            Ok((created, fields))
        };
        let (created, fields) = fallback.send(name, &config, create).await.map_err(|error| {
            if error.code() != Some(ErrorCode::VersionConflict) {
                return failed(error);
            }
            let text = format!(
                "template {name} already exists. Use `ratequeue template set` to change it."
            );
            Failed::new(Exit::Refused, text)
        })?;

        if self.json {
            print(&json(&created));
        } else {
            print_changes(name, "created", &fields);
        }
        let impact = Impact::with_templates(&client).await;
        impact.written(&self.pattern, None, &created);
        impact.report().await;
        Ok(Exit::Done)
    }
}

impl Set {
    async fn run(self) -> Result<Exit, Failed> {
        let mut update = self.settings.update()?;
        let client = self.server.client()?;
        let old = fetch(&client, &self.name).await?;
        self.settings.complete(&mut update, &old)?;
        let new = client.patch_template(&self.name, &update).await.map_err(failed)?;

        if self.json {
            print(&json(&new));
        } else {
            print_update(&old, &new);
        }
        let impact = Impact::new(&client);
        impact.written(&new.pattern, Some(&old), &new);
        impact.report().await;
        Ok(Exit::Done)
    }
}

impl Get {
    async fn run(self) -> Result<Exit, Failed> {
        let template = fetch(&self.server.client()?, &self.name).await?;
        print(&if self.json { json(&template) } else { describe(&template) });
        Ok(Exit::Done)
    }
}

fn describe(template: &TemplateDetail) -> String {
    let mut fields = vec![
        ("name", template.name.clone()),
        ("match", template.pattern.clone()),
        ("placement", template.placement.clone()),
        ("version", view::version(template)),
        ("instances", template.instances.to_string()),
        ("max waiting", template.queue.max_waiting.to_string()),
    ];
    fields.extend(view::timing(template));
    fields.extend(view::accounting(template));
    let limits =
        template.limits.iter().map(|(name, limit)| limit_cells(template, name, limit).to_vec());
    let limits = table(&LIMIT_TITLES, &limits.collect::<Vec<_>>());
    view::fields(&fields) + "\n" + &limits + &view::lanes(&template.lanes, None)
}

impl List {
    async fn run(self) -> Result<Exit, Failed> {
        let (templates, missing) =
            inventory::templates(&self.server.client()?).await.map_err(failed)?;
        print(&if self.json { json(&templates) } else { rows(&templates) });
        incomplete(missing).map_or(Ok(Exit::Done), Err)
    }
}

/// Formats one row per limit.
fn rows(templates: &[TemplateDetail]) -> String {
    let mut rows = Vec::new();
    for template in templates {
        for (name, limit) in &template.limits {
            let mut row = vec![
                template.name.clone(),
                template.pattern.clone(),
                template.placement.clone(),
                template.instances.to_string(),
            ];
            row.extend(limit_cells(template, name, limit));
            rows.push(row);
        }
    }
    table(&[&["TEMPLATE", "MATCH", "PLACEMENT", "INSTANCES"], &LIMIT_TITLES[..]].concat(), &rows)
}

/// Describes the instances that are deleted with a template, if it has any.
fn loss_warning(template: &TemplateDetail, impact: &Impact) -> Option<String> {
    let name = &template.name;
    (template.instances > 0 && impact.template_above(&template.pattern).is_none()).then(|| {
        format!(
            "{name}: the usage and pauses of its instances ({}) were deleted too. `ratequeue usage --by lane` shows recorded spend, and `resource set-usage` restores it",
            template.instances
        )
    })
}

impl Delete {
    async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let impact = Impact::with_templates(&client).await;
        let mut failures = Failures::default();
        for name in &self.names {
            let old = client.template(name).await.ok().flatten();
            match client.delete_template(name, self.force).await {
                Ok(()) => {
                    print(&format!("{name}: deleted\n"));
                    if let Some(old) = old {
                        loss_warning(&old, &impact).iter().for_each(|text| warn(text));
                        impact.deleted(&old.pattern, &old);
                    }
                }
                Err(error) => failures.say(name, &failed(error)),
            }
        }
        impact.report().await;
        failures.sum_up(self.names.len(), "deleted")
    }
}
