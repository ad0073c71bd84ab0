//! `ratequeue resource list`.

use std::collections::BTreeSet;

use clap::Args;
use ratequeue_api::ResourceDetail;
use ratequeue_api::client::{Client, ClientError};

use super::describe_pause;
use super::view::{LIMIT_TITLES, limit_cells};
use crate::cli::completions::template_names;
use crate::cli::names::prefix_of;
use crate::cli::output::{cell, json, notes, print, table, warn};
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
    #[arg(long, visible_alias = "region", value_name = "REGION")]
    placement: Option<String>,
    /// Print JSON that `resource apply` accepts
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
    /// Show only instances of this template
    #[arg(long, value_parser = resource_name, add = template_names(), value_name = "NAME")]
    template: Option<String>,
}

impl Filter {
    pub fn is_empty(&self) -> bool {
        self.prefix.is_none() && self.template.is_none()
    }
}

impl List {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let (mut views, missing) = all(&client, &self.filter, usize::MAX).await?;
        views.retain(|view| self.placement.as_ref().is_none_or(|wanted| view.placement == *wanted));
        if let Some(wanted) = self.placement.filter(|wanted| views.is_empty() && wanted != GLOBAL)
            && let Ok(cluster) = client.cluster().await
            && !cluster.regions.contains_key(&wanted)
        {
            let regions = cluster.regions.into_keys().collect::<Vec<_>>().join(", ");
            warn(&format!("there is no placement {wanted}: the cluster has {GLOBAL}, {regions}"));
        }
        print(&if self.json { json(&views) } else { rows(&views) });
        missing.map_or(Ok(Exit::Done), Err)
    }
}

/// Reads pages until there are more than `enough` resources. Also returns an error to report if
/// regions were unreachable.
pub async fn all(
    client: &Client,
    filter: &Filter,
    enough: usize,
) -> Result<(Vec<ResourceDetail>, Option<Failed>), Failed> {
    let prefix = filter.prefix.as_deref().and_then(prefix_of);
    let (prefix, template) = (prefix.as_deref(), filter.template.as_deref());
    let page = async |cursor: Option<String>| {
        client.resources_matching(prefix, template, PAGE_ITEMS, cursor.as_deref()).await
    };
    pages(page, enough).await
}

/// Like [`all`], for the resources that are not instances of a template.
pub async fn without_instances(
    client: &Client,
    enough: usize,
) -> Result<(Vec<ResourceDetail>, Option<Failed>), Failed> {
    let page = async |cursor: Option<String>| {
        client.resources_without_instances(PAGE_ITEMS, cursor.as_deref()).await
    };
    pages(page, enough).await
}

async fn pages<F: Future<Output = Result<ratequeue_api::List<ResourceDetail>, ClientError>>>(
    read: impl Fn(Option<String>) -> F,
    enough: usize,
) -> Result<(Vec<ResourceDetail>, Option<Failed>), Failed> {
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

/// Formats one row per limit.
fn rows(views: &[ResourceDetail]) -> String {
    let has_instances = views.iter().any(|view| view.template.is_some());
    let mut rows = Vec::new();
    for view in views {
        for (name, limit) in &view.limits {
            let mut row = vec![view.name.clone(), view.placement.clone(), view.version.to_string()];
            row.extend(limit_cells(view, name, limit));
            row.extend(has_instances.then(|| cell(view.template.as_ref())));
            rows.push(row);
        }
    }
    let paused = views.iter().filter_map(|view| {
        Some(format!("{}: paused {}", view.name, describe_pause(view.paused.as_ref()?)))
    });
    let mut titles = [&["RESOURCE", "PLACEMENT", "VERSION"], &LIMIT_TITLES[..]].concat();
    titles.extend(has_instances.then_some("TEMPLATE"));
    table(&titles, &rows) + &notes(paused)
}
