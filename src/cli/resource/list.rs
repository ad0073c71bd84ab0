//! `ratequeue resource list`.

use std::collections::BTreeSet;

use clap::Args;
use ratequeue_api::ResourceDetail;
use ratequeue_api::client::Client;

use super::{LIMIT_TITLES, describe_pause, limit_cells};
use crate::cli::output::{json, notes, print, table};
use crate::cli::{Server, failed};
use crate::exit::{Exit, Failed};

const PAGE_ITEMS: u64 = 500;

/// List resources and their limits
#[derive(Debug, Args)]
pub struct List {
    /// Print JSON that `resource apply` accepts
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl List {
    pub async fn run(self) -> Result<Exit, Failed> {
        let (views, missing) = all(&self.server.client()?, usize::MAX).await?;
        print(&if self.json { json(&views) } else { rows(&views) });
        missing.map_or(Ok(Exit::Done), Err)
    }
}

/// Reads pages until there are more than `enough` resources. Also returns an error to report if
/// regions were unreachable.
pub async fn all(
    client: &Client,
    enough: usize,
) -> Result<(Vec<ResourceDetail>, Option<Failed>), Failed> {
    let (mut views, mut cursor, mut unreachable) = (Vec::new(), None, BTreeSet::new());
    loop {
        let page = client.resources_as(PAGE_ITEMS, cursor.as_deref()).await.map_err(failed)?;
        views.extend(page.items);
        unreachable.extend(page.unreachable);
        cursor = page.next_cursor;
        if cursor.is_none() || views.len() > enough {
            break;
        }
    }
    if unreachable.is_empty() {
        return Ok((views, None));
    }

    let regions = unreachable.into_iter().collect::<Vec<_>>().join(", ");
    let text = format!(
        "the list is incomplete: the node cannot reach {regions}. Use --url with a node there, or retry later"
    );
    Ok((views, Some(Failed::new(Exit::Failed, text))))
}

/// Formats one row per limit.
fn rows(views: &[ResourceDetail]) -> String {
    let mut rows = Vec::new();
    for view in views {
        for (name, limit) in &view.limits {
            let mut row = vec![view.name.clone(), view.placement.clone(), view.version.to_string()];
            row.extend(limit_cells(name, limit));
            rows.push(row);
        }
    }
    let paused = views.iter().filter_map(|view| {
        Some(format!("{}: paused {}", view.name, describe_pause(view.paused.as_ref()?)))
    });
    table(&[&["RESOURCE", "PLACEMENT", "VERSION"], &LIMIT_TITLES[..]].concat(), &rows)
        + &notes(paused)
}
