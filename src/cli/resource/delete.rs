//! `ratequeue resource delete`.

use clap::Args;
use ratequeue_api::ResourceView;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::usage::Usage;

use super::impact::Impact;
use super::target::EditFlags;
use super::{not_found, pace};
use crate::cli::completions::resource_names;
use crate::cli::output::{Failures, note, print};
use crate::cli::{Server, failed, resource_name};
use crate::exit::{Exit, Failed};

/// Delete resources, rejecting their waiters and dropping their held leases
///
/// An override returns to its template instead: it leaves its plan, and keeps its leases and usage.
/// Deleting an instance that has spend, usage of a day or more, or a manual pause needs
/// --discard-usage.
///
/// To warn about budgets that are in use, the command reads all definitions once. A script should
/// therefore pass all its names to one command.
#[derive(Debug, Args)]
pub struct Delete {
    /// Resource names
    #[arg(required = true, value_parser = resource_name, add = resource_names())]
    names: Vec<String>,
    /// Only remove overrides, and leave other names as they are
    #[arg(long)]
    override_only: bool,
    #[command(flatten)]
    flags: EditFlags,
    #[command(flatten)]
    server: Server,
}

impl Delete {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let impact = Impact::with_templates(&client).await;
        let mut failures = Failures::default();
        for name in &self.names {
            if let Err(error) = self.delete(&client, name, &impact).await {
                failures.say(name, &error);
            }
        }
        impact.report().await;
        failures.sum_up(self.names.len(), "deleted")
    }

    async fn delete(&self, client: &Client, name: &str, impact: &Impact) -> Result<(), Failed> {
        let old = match client.resource(name).await {
            // The key may delete the resource without being allowed to read it.
            Err(ClientError::Problem(_)) if !self.override_only => None,
            read => read.map_err(failed)?,
        };
        let is_defined = old.as_ref().is_some_and(|it| it.template.is_none());
        let usage = if is_defined { client.usage(name, None).await.ok() } else { None };
        let is_override = old.as_ref().is_some_and(|it| is_override(it, impact));
        let mut options = self.flags.options();
        if self.override_only {
            if !is_override {
                return leave(client, name, old.as_ref(), impact).await;
            }
            options.version = old.as_ref().map(|it| it.version);
        }

        client.delete_resource_with(name, options).await.map_err(failed)?;
        print(&format!("{name}: {}\n", self.flags.outcome("deleted")));
        old.iter().for_each(|old| impact.deleted(name, old));
        if !is_defined || self.flags.dry_run {
            return Ok(());
        }
        if let Ok(kept) = client.usage(name, None).await {
            note(&format!(
                "removed the override of {name}. It follows its template, and keeps its usage of {}",
                amounts(&kept)
            ));
        } else if let Some(lost) = usage.filter(has_spend) {
            note(&format!(
                "{name} had no template, so its usage of {} was deleted too",
                amounts(&lost)
            ));
        }
        Ok(())
    }
}

/// A definition from below feature level 10 does not name its template.
fn is_override(resource: &ResourceView, impact: &Impact) -> bool {
    resource.template.is_none()
        && (resource.follows.is_some() || !impact.parents(&resource.name, None).is_empty())
}

/// Reports a name that `--override-only` leaves as it is.
async fn leave(
    client: &Client,
    name: &str,
    old: Option<&ResourceView>,
    impact: &Impact,
) -> Result<(), Failed> {
    if old.is_none() && client.usage(name, None).await.is_err() {
        return Err(not_found(client, name).await);
    }
    if old.is_some_and(|it| it.template.is_none()) && !impact.sees_all_templates().await {
        let text = "cannot tell whether this is an override, because its template cannot be read";
        return Err(Failed::new(Exit::Refused, text));
    }
    print(&format!("{name}: unchanged\n"));
    note(&format!("{name} is not an override"));
    Ok(())
}

fn has_spend(usage: &Usage) -> bool {
    usage.limits.values().any(|it| it.counts_spend && it.used > 0)
}

/// Formats the usage of each limit: `spend_per_month=90.00`.
fn amounts(usage: &Usage) -> String {
    let each =
        usage.limits.iter().map(|(name, limit)| format!("{name}={}", pace::used_cell(limit)));
    each.collect::<Vec<_>>().join(", ")
}
