//! `ratequeue resource list`.

use std::collections::BTreeSet;

use clap::Args;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ResourceView, TemplateView};
use serde::Serialize;

use super::view::{LIMIT_TITLES, limit_cells};
use super::{describe_pause, inventory, own};
use crate::cli::completions::template_names;
use crate::cli::names::prefix_of;
use crate::cli::output::{cell, json, notes, print, table};
use crate::cli::{Server, failed, resource_name};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

const PAGE_ITEMS: u64 = 500;

/// List resources and their limits
#[derive(Debug, Args)]
pub struct List {
    #[command(flatten)]
    filter: Filter,
    /// Show only resources of this region, or `global`
    #[arg(long, value_name = "REGION")]
    placement: Option<String>,
    /// Print JSON that `resource apply` accepts. Without --prefix and --template, the templates and
    /// plans follow the resources
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Options that select resources.
#[derive(Debug, Args)]
pub struct Filter {
    /// Show only resources whose names start with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Show only instances of this template, or members of this plan
    #[arg(long, value_parser = resource_name, add = template_names(), value_name = "NAME")]
    template: Option<String>,
}

impl Filter {
    pub fn is_empty(&self) -> bool {
        self.prefix.is_none() && self.template.is_none()
    }
}

/// An item of an export. A template has every field of a resource, and also `instances`.
#[derive(Serialize)]
#[serde(untagged)]
enum Exported<'a> {
    Resource(&'a ResourceView),
    Template(&'a TemplateView),
}

impl List {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let (mut views, mut missing) = all(&client, &self.filter, usize::MAX).await?;
        let is_wanted = |view: &ResourceView| self.placement.iter().all(|it| view.placement == *it);
        views.retain(is_wanted);
        if let Some(wanted) = self.placement.as_ref().filter(|it| views.is_empty() && *it != GLOBAL)
            && let Ok(cluster) = client.cluster().await
            && !cluster.regions.contains_key(wanted)
        {
            let regions = cluster.regions.into_keys().collect::<Vec<_>>().join(", ");
            let text =
                format!("there is no placement {wanted}: the cluster has {GLOBAL}, {regions}");
            return Err(Failed::new(Exit::Refused, text));
        }

        let mut templates = Vec::new();
        if self.json && self.filter.is_empty() {
            let (listed, unreachable) = inventory::templates(&client).await.map_err(failed)?;
            templates.extend(listed.into_iter().filter(|it| is_wanted(it)));
            missing = missing.or(incomplete(unreachable));
        }
        let items =
            views.iter().map(Exported::Resource).chain(templates.iter().map(Exported::Template));
        print(&if self.json { json(&Vec::from_iter(items)) } else { rows(&views) });
        missing.map_or(Ok(Exit::Done), Err)
    }
}

/// Reads pages until there are more than `enough` resources. Also returns an error to report if
/// regions were unreachable.
pub async fn all(
    client: &Client,
    filter: &Filter,
    enough: usize,
) -> Result<(Vec<ResourceView>, Option<Failed>), Failed> {
    let prefix = filter.prefix.as_deref().and_then(prefix_of);
    let (prefix, template) = (prefix.as_deref(), filter.template.as_deref());
    let page = async |cursor: Option<String>| {
        client.resources_matching(prefix, template, PAGE_ITEMS, cursor.as_deref()).await
    };
    let (views, missing) = pages(page, enough).await?;
    let Some(name) = template.filter(|_| views.is_empty() && missing.is_none()) else {
        return Ok((views, missing));
    };
    match client.template(name).await {
        Ok(None) => Err(template_not_found(name)),
        Ok(Some(plan)) if plan.pattern.is_none() => {
            let (mut members, missing) = without_instances(client, usize::MAX).await?;
            members.retain(|it| {
                it.plan.as_deref() == template && it.name.starts_with(prefix.unwrap_or_default())
            });
            Ok((members, missing))
        }
        // A key may be allowed to read some instances, but not their template.
        Ok(Some(_)) | Err(_) => Ok((views, missing)),
    }
}

pub fn template_not_found(name: &str) -> Failed {
    let text =
        format!("template {name} not found. Run `ratequeue template list` to see all templates.");
    Failed::new(Exit::Refused, text)
}

/// Like [`all`], for the resources that are not instances of a template.
pub async fn without_instances(
    client: &Client,
    enough: usize,
) -> Result<(Vec<ResourceView>, Option<Failed>), Failed> {
    let page = async |cursor: Option<String>| {
        client.resources_without_instances(PAGE_ITEMS, cursor.as_deref()).await
    };
    pages(page, enough).await
}

async fn pages<F: Future<Output = Result<ratequeue_api::List<ResourceView>, ClientError>>>(
    read: impl Fn(Option<String>) -> F,
    enough: usize,
) -> Result<(Vec<ResourceView>, Option<Failed>), Failed> {
    let (mut views, mut cursor, mut unreachable) = (Vec::new(), None, BTreeSet::new());
    loop {
        let page = read(cursor).await.map_err(failed)?;
        views.extend(page.items);
        unreachable.extend(page.unreachable);
        cursor = page.next_cursor;
        if cursor.is_none() || views.len() > enough {
            break;
        }
    }
    Ok((views, incomplete(unreachable)))
}

/// Returns the error for a list that lacks the items of these regions, if there are any.
pub fn incomplete(unreachable: BTreeSet<String>) -> Option<Failed> {
    if unreachable.is_empty() {
        return None;
    }

    let regions = unreachable.into_iter().collect::<Vec<_>>().join(", ");
    let text = format!(
        "the list is incomplete: the node cannot reach {regions}. Use --url with a node there, or retry later"
    );
    Some(Failed::new(Exit::Failed, text))
}

/// The cells of the columns that appear only if a resource has a value for them.
fn inheritance(view: &ResourceView) -> [(&'static str, Option<String>); 3] {
    let own = Some(view.own.join(",")).filter(|it| own::inherits(view) && !it.is_empty());
    let template = view.template.clone().or_else(|| view.follows.clone());
    [("TEMPLATE", template), ("PLAN", view.plan.clone()), ("OWN", own)]
}

/// Formats one row per limit.
fn rows(views: &[ResourceView]) -> String {
    let filled = views.iter().flat_map(inheritance).filter(|(_, value)| value.is_some());
    let shown: BTreeSet<_> = filled.map(|(title, _)| title).collect();
    let optional = |view| inheritance(view).into_iter().filter(|(title, _)| shown.contains(title));
    let mut rows = Vec::new();
    for view in views {
        for (name, limit) in &view.limits {
            let mut row = vec![view.name.clone(), view.placement.clone(), view.version.to_string()];
            row.extend(limit_cells(view, name, limit));
            row.extend(optional(view).map(|(_, value)| cell(value)));
            rows.push(row);
        }
    }
    let paused = views.iter().filter_map(|view| {
        Some(format!("{}: paused {}", view.name, describe_pause(view.paused.as_ref()?)))
    });
    let mut titles = [&["RESOURCE", "PLACEMENT", "VERSION"], &LIMIT_TITLES[..]].concat();
    titles.extend(views.first().into_iter().flat_map(optional).map(|(title, _)| title));
    table(&titles, &rows) + &notes(paused)
}
