//! Finds the overrides that depart from a template of the files, although no file defines them.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::Client;

use crate::cli::output::warn;
use crate::cli::resource::impact::Impact;
use crate::cli::resource::inventory::Unchecked;
use crate::cli::resource::own;

/// Maximum number of overrides that are named for one template.
const NAMES_MAX: usize = 20;

/// Warns about the overrides of each template, and returns their number. `defined` has the keys of
/// the files' definitions.
pub async fn report(
    client: &Client,
    impact: &Impact,
    defined: &BTreeSet<String>,
) -> Result<usize, Unchecked> {
    if !defined.iter().any(|key| key.contains('*')) {
        return Ok(0);
    }
    let templates = impact.templates().ok_or(Unchecked::NoTemplates)?;
    let placements: BTreeSet<_> =
        defined.iter().filter_map(|key| Some(&templates.get(key)?.placement)).collect();
    let (mut by_template, mut cursor) = (BTreeMap::<_, Vec<_>>::new(), None);
    loop {
        let page = client.resources_without_instances(PAGE_ITEMS_MAX, cursor.as_deref()).await?;
        if let Some(region) = page.unreachable.into_iter().find(|it| placements.contains(it)) {
            return Err(Unchecked::Unreachable(region));
        }
        // The application chooses the members of a plan, so membership alone is no drift.
        let departing =
            page.items.into_iter().filter(|it| !own::inherits(it) || !it.own.is_empty());
        for resource in departing.filter(|it| !defined.contains(&it.name)) {
            let plan = resource.plan.as_ref().and_then(|plan| templates.named(plan));
            let mut followed = templates.above(&resource.name).into_iter().chain(plan);
            if let Some(template) = followed.find(|it| defined.contains(&it.key)) {
                by_template.entry(&template.name).or_default().push(resource.name);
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
