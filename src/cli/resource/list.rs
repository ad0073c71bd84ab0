//! `ratequeue resource list`.

use std::collections::BTreeSet;

use clap::Args;
use ratequeue_api::ResourceView;
use ratequeue_api::client::{Client, ClientError};

use super::view::{LIMIT_TITLES, limit_cells};
use super::{describe_pause, inventory, own};
use crate::cli::completions::template_names;
use crate::cli::names::prefix_of;
use crate::cli::output::{JsonList, Table, cell, notes, print};
use crate::cli::{Server, failed, resource_name};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

const PAGE_ITEMS: u64 = 500;
const TITLES: [&str; 3] = ["RESOURCE", "PLACEMENT", "VERSION"];
/// The columns that appear only if a resource has a value for them.
const OPTIONAL_TITLES: [&str; 3] = ["TEMPLATE", "PLAN", "OWN"];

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

impl List {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let is_wanted = |view: &ResourceView| self.placement.iter().all(|it| view.placement == *it);
        let (mut rows, mut export, mut is_empty) = (Rows::new(), JsonList::default(), true);
        let mut missing = each(&client, &self.filter, usize::MAX, |view| {
            if is_wanted(&view) {
                is_empty = false;
                if self.json { export.push(&view) } else { rows.push(&view) }
            }
        })
        .await?;
        if let Some(wanted) = self.placement.as_ref().filter(|it| is_empty && *it != GLOBAL)
            && let Ok(cluster) = client.cluster().await
            && !cluster.regions.contains_key(wanted)
        {
            let regions = cluster.regions.into_keys().collect::<Vec<_>>().join(", ");
            let text =
                format!("there is no placement {wanted}: the cluster has {GLOBAL}, {regions}");
            return Err(Failed::new(Exit::Refused, text));
        }

        if self.json && self.filter.is_empty() {
            let (templates, unreachable) = inventory::templates(&client).await.map_err(failed)?;
            templates.iter().filter(|it| is_wanted(it)).for_each(|it| export.push(it));
            missing = missing.or(incomplete(unreachable));
        }
        print(&if self.json { export.finish() } else { rows.finish() });
        missing.map_or(Ok(Exit::Done), Err)
    }
}

/// Visits resources, a page at a time, until there were more than `enough`. Returns an error to
/// report if regions were unreachable.
pub async fn each(
    client: &Client,
    filter: &Filter,
    enough: usize,
    mut visit: impl FnMut(ResourceView),
) -> Result<Option<Failed>, Failed> {
    let prefix = filter.prefix.as_deref().and_then(prefix_of);
    let (prefix, template) = (prefix.as_deref(), filter.template.as_deref());
    let page = async |cursor: Option<String>| {
        client.resources_matching(prefix, template, PAGE_ITEMS, cursor.as_deref()).await
    };
    let (count, missing) = pages(page, enough, &mut visit).await?;
    let Some(name) = template.filter(|_| count == 0 && missing.is_none()) else {
        return Ok(missing);
    };
    match client.template(name).await {
        Ok(None) => Err(template_not_found(name)),
        Ok(Some(plan)) if plan.pattern.is_none() => {
            let visit_member = |it: ResourceView| {
                if it.plan.as_deref() == template && it.name.starts_with(prefix.unwrap_or_default())
                {
                    visit(it);
                }
            };
            each_without_instances(client, usize::MAX, visit_member).await
        }
        // A key may be allowed to read some instances, but not their template.
        Ok(Some(_)) | Err(_) => Ok(None),
    }
}

pub fn template_not_found(name: &str) -> Failed {
    let text =
        format!("template {name} not found. Run `ratequeue template list` to see all templates.");
    Failed::new(Exit::Refused, text)
}

/// Like [`each`], for the resources that are not instances of a template.
pub async fn each_without_instances(
    client: &Client,
    enough: usize,
    visit: impl FnMut(ResourceView),
) -> Result<Option<Failed>, Failed> {
    let page = async |cursor: Option<String>| {
        client.resources_without_instances(PAGE_ITEMS, cursor.as_deref()).await
    };
    Ok(pages(page, enough, visit).await?.1)
}

/// Also returns the number of resources.
async fn pages<F: Future<Output = Result<ratequeue_api::List<ResourceView>, ClientError>>>(
    read: impl Fn(Option<String>) -> F,
    enough: usize,
    mut visit: impl FnMut(ResourceView),
) -> Result<(usize, Option<Failed>), Failed> {
    let (mut count, mut cursor, mut unreachable) = (0, None, BTreeSet::new());
    loop {
        let page = read(cursor).await.map_err(failed)?;
        count += page.items.len();
        page.items.into_iter().for_each(&mut visit);
        unreachable.extend(page.unreachable);
        cursor = page.next_cursor;
        if cursor.is_none() || count > enough {
            return Ok((count, incomplete(unreachable)));
        }
    }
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

/// A table with one row per limit.
struct Rows {
    table: Table,
    /// For each of [`OPTIONAL_TITLES`], true if a resource has a value.
    is_filled: [bool; 3],
    paused: Vec<String>,
}

impl Rows {
    fn new() -> Self {
        let table = Table::new(&[&TITLES[..], &LIMIT_TITLES, &OPTIONAL_TITLES].concat());
        Self { table, is_filled: [false; 3], paused: Vec::new() }
    }

    fn push(&mut self, view: &ResourceView) {
        let own = Some(view.own.join(",")).filter(|it| own::inherits(view) && !it.is_empty());
        let optional =
            [view.template.as_ref().or(view.follows.as_ref()), view.plan.as_ref(), own.as_ref()];
        self.is_filled.iter_mut().zip(optional).for_each(|(is, value)| *is |= value.is_some());
        for (name, limit) in &view.limits {
            let mut row = vec![view.name.clone(), view.placement.clone(), view.version.to_string()];
            row.extend(limit_cells(view, name, limit));
            row.extend(optional.map(cell));
            self.table.push(&row);
        }
        if let Some(pause) = &view.paused {
            self.paused.push(format!("{}: paused {}", view.name, describe_pause(pause)));
        }
    }

    fn finish(mut self) -> String {
        let columns = (TITLES.len() + LIMIT_TITLES.len()..).zip(self.is_filled);
        columns.filter(|(_, is_filled)| !is_filled).for_each(|(column, _)| self.table.hide(column));
        self.table.finish() + &notes(self.paused)
    }
}
