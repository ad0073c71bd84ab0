//! Finds the overrides that replace a template of the files, although no file defines them.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::Client;
use serde::Deserialize;

use super::impact::Impact;
use super::inventory::Unchecked;
use crate::cli::output::warn;

/// Maximum number of overrides that are named for one template.
const NAMES_MAX: usize = 20;

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// Warns about the overrides of each template, and returns their number. `defined` has the names of
/// the files' resources, and the `match` of their templates.
pub async fn report(
    client: &Client,
    impact: &Impact,
    defined: &BTreeSet<String>,
) -> Result<usize, Unchecked> {
    if !defined.iter().any(|key| key.ends_with('*')) {
        return Ok(0);
    }
    let placements: BTreeSet<_> =
        defined.iter().filter_map(|key| Some(impact.template(key)?.placement)).collect();
    if !impact.has_templates() {
        return Err(Unchecked::NoTemplates);
    }
    let (mut by_template, mut cursor) = (BTreeMap::<_, Vec<_>>::new(), None);
    loop {
        let page =
            client.resources_without_instances::<Named>(PAGE_ITEMS_MAX, cursor.as_deref()).await?;
        if let Some(region) = page.unreachable.into_iter().find(|it| placements.contains(it)) {
            return Err(Unchecked::Unreachable(region));
        }
        for Named { name } in page.items.into_iter().filter(|it| !defined.contains(&it.name)) {
            if let Some(template) =
                impact.template_above(&name).filter(|it| defined.contains(&it.key))
            {
                by_template.entry(template.name).or_default().push(name);
            }
        }
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }

    for (template, names) in &by_template {
        let (named, others) = names.split_at(names.len().min(NAMES_MAX));
        let others =
            if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        warn(&format!(
            "template {template} has overrides that no file defines: {}{others}",
            named.join(", ")
        ));
    }
    Ok(by_template.values().map(Vec::len).sum())
}
