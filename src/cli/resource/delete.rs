//! `ratequeue resource delete`.

use clap::Args;
use ratequeue_api::ResourceDetail;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::usage::Usage;
use serde_json::json;

use super::impact::Impact;
use super::{not_found, pace};
use crate::cli::completions::resource_names;
use crate::cli::output::{Failures, note, print};
use crate::cli::{Server, failed, resource_name};
use crate::exit::{Exit, Failed};

/// Delete resources, rejecting their waiters and dropping their held leases
///
/// An override returns to its template instead, and keeps its leases and usage. Deleting an instance
/// of a template resets its usage. Standard error says which of these happened.
///
/// To warn about budgets that are in use, the command reads all definitions once. A script should
/// therefore pass all its names to one command.
#[derive(Debug, Args)]
pub struct Delete {
    /// Resource names
    #[arg(required = true, value_parser = resource_name, add = resource_names())]
    names: Vec<String>,
    /// Only remove overrides, and leave other names as they are, so that no usage is reset
    #[arg(long)]
    override_only: bool,
    #[command(flatten)]
    server: Server,
}

impl Delete {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let impact = Impact::with_templates(&client).await;
        let mut failures = Failures::default();
        for name in &self.names {
            let result = if self.override_only {
                remove_override(&client, name, &impact).await
            } else {
                delete(&client, name, &impact).await.map_err(failed)
            };
            if let Err(error) = result {
                failures.say(name, &error);
            }
        }
        impact.report().await;
        failures.sum_up(self.names.len(), "deleted")
    }
}

async fn delete(client: &Client, name: &str, impact: &Impact) -> Result<(), ClientError> {
    let (old, is_unread): (Option<ResourceDetail>, _) = match client.resource_as(name).await {
        // The key may delete the resource without being allowed to read it.
        Err(ClientError::Problem(_)) => (None, true),
        read => (read?, false),
    };
    let before = if old.is_some() { client.usage(name, None).await.ok() } else { None };
    client.delete_resource(name).await?;
    print(&format!("{name}: deleted\n"));
    if is_unread {
        note(&format!("{name} could not be read. Unless it was an override, its usage is gone"));
    }
    let Some(old) = old else { return Ok(()) };
    impact.deleted(name, &old);

    let lost = before.as_ref().map(amounts).unwrap_or_else(|| "an unknown amount".to_owned());
    if old.template.is_some() {
        let pause = if old.paused.is_some() { ", and its pause has ended" } else { "" };
        note(&format!("{name} had no override, so its usage was reset from {lost}{pause}"));
    } else if let Some(kept) = usage_under_template(client, name, impact).await {
        note(&removed(name, &kept));
    } else if before.is_some_and(|it| it.limits.values().any(|it| it.counts_spend && it.used > 0)) {
        note(&format!("{name} had no template, so its usage of {lost} was deleted too"));
    }
    Ok(())
}

/// Reads the usage of a deleted name, which it has only if a template matches it.
async fn usage_under_template(client: &Client, name: &str, impact: &Impact) -> Option<Usage> {
    if impact.template_above(name).is_none() && impact.sees_all_templates().await {
        return None;
    }
    client.usage(name, None).await.ok()
}

async fn remove_override(client: &Client, name: &str, impact: &Impact) -> Result<(), Failed> {
    let old: Option<ResourceDetail> = client.resource_as(name).await.map_err(failed)?;
    let template = match impact.template_above(name) {
        Some(above) => client.template(&above.name).await.map_err(failed)?,
        None if impact.sees_all_templates().await => None,
        None => {
            let text =
                "cannot tell whether this is an override, because its template cannot be read";
            return Err(Failed::new(Exit::Refused, text));
        }
    };
    let (old, template) = match (old, template) {
        (None, None) => return Err(not_found(client, name).await),
        (Some(old), Some(template)) if old.template.is_none() => (old, template),
        _ => {
            print(&format!("{name}: unchanged\n"));
            note(&format!("{name} is not an override"));
            return Ok(());
        }
    };

    // If another client removes the override first, the instance has the version of its template.
    // The condition must not hold for that.
    let mut version = old.version;
    if version == template.version {
        let patched = client.patch_resource::<ResourceDetail>(name, &json!({})).await;
        version = patched.map_err(failed)?.version;
    }
    client.delete_resource_version(name, version).await.map_err(failed)?;
    print(&format!("{name}: deleted\n"));
    impact.deleted(name, &old);
    if let Ok(kept) = client.usage(name, None).await {
        note(&removed(name, &kept));
    }
    Ok(())
}

fn removed(name: &str, kept: &Usage) -> String {
    format!(
        "removed the override of {name}. It follows its template, and keeps its usage of {}",
        amounts(kept)
    )
}

/// Formats the usage of each limit: `spend_per_month=90.00`.
fn amounts(usage: &Usage) -> String {
    let each =
        usage.limits.iter().map(|(name, limit)| format!("{name}={}", pace::used_cell(limit)));
    each.collect::<Vec<_>>().join(", ")
}
