//! `ratequeue template`.

mod stats;

use clap::{Args, Subcommand};
use ratequeue_api::client::Client;
use ratequeue_api::template::TemplateView;

use super::completions::template_names;
use super::failed;
use super::output::{Failures, cell, json, note, print, table};
use super::resource::create::Creation;
use super::resource::impact::Impact;
use super::resource::set::Update;
use super::resource::target::{EditFlags, Target};
use super::resource::view::{self, LIMIT_TITLES, limit_cells};
use super::resource::{incomplete, inventory, template_not_found};
use super::{Server, resource_name};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue template create users --match 'user:*' --rate 60/1m --calendar 1000/day
  ratequeue acquire user:42 -- ./job
  ratequeue template create tenants --match 'tenant:*' --spend 100/month
  ratequeue template create pro --spend 500/month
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

/// Create a template or a plan from a provider preset or from simple limits
///
/// The first acquire of a matching name creates an instance with limits of its own. Fails if the
/// template exists. `resource apply` also creates templates, from files.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, mut_arg("plan", |arg| arg.hide(true)))]
pub struct Create {
    /// Template name
    #[arg(value_parser = resource_name)]
    name: String,
    /// Resource names to apply to: a prefix followed by *. The longest prefix wins. A template without
    /// it is a plan, which applies to the resources that get it with --plan
    #[arg(long = "match", value_name = "PREFIX*")]
    pattern: Option<String>,
    #[command(flatten)]
    creation: Creation,
}

/// Change individual settings of a template, and of the names that follow it
#[derive(Debug, Args)]
#[command(mut_arg("plan", |arg| arg.hide(true)))]
pub struct Set {
    /// Template name
    #[arg(value_parser = resource_name, add = template_names())]
    name: String,
    #[command(flatten)]
    update: Update,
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
/// Deleting instances that have spend, usage of a day or more, or a manual pause needs --discard-usage.
/// If a template with a shorter prefix matches them, they return to it instead, and keep their usage.
/// Overrides and the members of a plan keep their settings.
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
    flags: EditFlags,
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

/// Reads a template that must exist.
async fn fetch(client: &Client, name: &str) -> Result<TemplateView, Failed> {
    client.template(name).await.map_err(failed)?.ok_or_else(|| template_not_found(name))
}

impl Create {
    async fn run(self) -> Result<Exit, Failed> {
        let name = &self.name;
        let exit = self.creation.run(Target::Template(name), self.pattern.as_deref()).await?;
        if self.pattern.is_none() {
            note(&format!(
                "{name} has no --match, so it is a plan, which no name follows yet. Add one with \
                 `ratequeue resource set NAME --plan {name}`"
            ));
        }
        Ok(exit)
    }
}

impl Set {
    async fn run(self) -> Result<Exit, Failed> {
        let read = async |client: &Client| fetch(client, &self.name).await;
        self.update.run(Target::Template(&self.name), read).await
    }
}

impl Get {
    async fn run(self) -> Result<Exit, Failed> {
        let template = fetch(&self.server.client()?, &self.name).await?;
        print(&if self.json { json(&template) } else { describe(&template) });
        Ok(Exit::Done)
    }
}

fn describe(template: &TemplateView) -> String {
    let mut fields = vec![
        ("name", template.name.clone()),
        ("match", template.pattern.clone().unwrap_or_else(|| "none: this is a plan".to_owned())),
        ("placement", template.placement.clone()),
        ("version", view::version(template)),
        (
            if template.pattern.is_some() { "instances" } else { "members" },
            template.instances.to_string(),
        ),
    ];
    fields.extend(view::inheritance(template));
    fields.push(("max waiting", template.queue.max_waiting.to_string()));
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
fn rows(templates: &[TemplateView]) -> String {
    let mut rows = Vec::new();
    for template in templates {
        for (name, limit) in &template.limits {
            let mut row = vec![
                template.name.clone(),
                cell(template.pattern.as_ref()),
                template.placement.clone(),
                template.instances.to_string(),
            ];
            row.extend(limit_cells(template, name, limit));
            rows.push(row);
        }
    }
    table(&[&["TEMPLATE", "MATCH", "PLACEMENT", "INSTANCES"], &LIMIT_TITLES[..]].concat(), &rows)
}

impl Delete {
    async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let impact = Impact::with_templates(&client).await;
        let (mut failures, mut options) = (Failures::default(), self.flags.options());
        options.force = self.force;
        for name in &self.names {
            let old = client.template(name).await.ok().flatten();
            match client.delete_template_with(name, options).await {
                Ok(()) => {
                    print(&format!("{name}: {}\n", self.flags.outcome("deleted")));
                    if let Some(old) = old {
                        impact.deleted(&Target::Template(name).key(old.pattern.as_deref()), &old);
                    }
                }
                Err(error) => failures.say(name, &failed(error)),
            }
        }
        impact.report().await;
        failures.sum_up(self.names.len(), "deleted")
    }
}
