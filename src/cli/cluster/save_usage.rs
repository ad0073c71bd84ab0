//! Saves a region's rows of usage to a file before its last node is removed.

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;

use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::Client;
use ratequeue_api::daily::{DailyUsage, UsageFilter};
use ratequeue_api::key::{KeyAction, KeyScope};
use ratequeue_storage::AtomicFile;

use super::{NodeReport, Nodes};
use crate::auth::keyring::unix_ms;
use crate::cli::duration;
use crate::cli::output::{PRIVATE, printable, warn};
use crate::config::GLOBAL;
use crate::exit::Failed;

/// Saves the rows of a node's region if no other node remains in it. Only warns if that fails,
/// because scripts rely on the removal.
pub async fn before_removal(nodes: &Nodes, id: u64) -> Result<(), Failed> {
    let leader = nodes.leader(GLOBAL).await?;
    let Some(region) = region_closed_by(&leader, id) else { return Ok(()) };
    // The node itself serves a page without a round trip between regions.
    let polled = nodes.poll().await?;
    let own = polled.iter().find(|it| it.node.id == id && it.leads(region));
    match save(&own.unwrap_or(&leader).client, region).await {
        Ok(None) => eprintln!("ratequeue: region {region} has no usage to save"),
        Ok(Some(path)) => {
            let path = printable(&path.to_string_lossy());
            eprintln!("ratequeue: saved the daily and monthly usage of region {region} to {path}");
        }
        Err(why) => warn(&format!("the usage of region {region} was not saved: {why}")),
    }
    Ok(())
}

/// Returns the region whose only member is this node, if the cluster has other regions.
fn region_closed_by(leader: &NodeReport, id: u64) -> Option<&str> {
    let regions = &leader.view.as_ref().ok().filter(|view| view.regions.len() > 1)?.regions;
    regions.iter().find_map(|(name, region)| {
        let members = region.nodes.iter().map(|node| node.id).filter(|id| leader.knows(*id));
        members.eq([id]).then_some(name.as_str())
    })
}

/// Writes `{"region": …, "daily": […], "monthly": […]}` to a new file, unless there are no rows.
async fn save(client: &Client, region: &str) -> Result<Option<PathBuf>, Box<dyn Error>> {
    let reads_all = |scope: &KeyScope| {
        scope.action == KeyAction::Read && scope.resources.iter().any(|it| it == "*")
    };
    if client.own_key().await.is_ok_and(|key| !key.scopes.iter().any(reads_all)) {
        return Err("the API key needs the scope `read` on all resources".into());
    }
    let path = new_path(region)?;
    let unwritable = |error| format!("cannot write {}: {error}", path.display());
    let mut output = AtomicFile::create(&path, PRIVATE).map_err(unwritable)?;
    let mut write = |text: &str| output.file.write_all(text.as_bytes()).map_err(unwritable);

    write(&format!("{{\"region\": {}", serde_json::to_string(region)?))?;
    let mut has_rows = false;
    for (field, period) in [("daily", "day"), ("monthly", "month")] {
        write(&format!(",\n\"{field}\": ["))?;
        let (mut cursor, mut separator) = (None, "");
        loop {
            for row in next_page(client, region, period, &mut cursor).await? {
                write(&format!("{separator}\n{}", serde_json::to_string(&row)?))?;
                (separator, has_rows) = (",", true);
            }
            if cursor.is_none() {
                break;
            }
        }
        write("\n]")?;
    }
    write("}\n")?;
    if !has_rows {
        return Ok(None);
    }
    output.keep().map_err(unwritable)?;
    Ok(Some(path))
}

async fn next_page(
    client: &Client,
    region: &str,
    period: &str,
    cursor: &mut Option<String>,
) -> Result<Vec<DailyUsage>, Box<dyn Error>> {
    let mut filter = UsageFilter::default();
    [filter.placement, filter.period, filter.from, filter.to] =
        [region, period, "1970-01-01", "9999-12-31"].map(|text| Some(text.to_owned()));
    let page = client.usage_page(&filter, PAGE_ITEMS_MAX, cursor.as_deref()).await?;
    if !page.unreachable.is_empty() {
        return Err("the region is unreachable".into());
    }
    *cursor = page.next_cursor;
    Ok(page.items)
}

/// Returns an unused path in the working directory. The Unix time in it tells repeated attempts apart.
fn new_path(region: &str) -> std::io::Result<PathBuf> {
    let now_ms = unix_ms();
    let path =
        std::path::absolute(format!("usage-{region}-{}-{now_ms}.json", duration::date(now_ms)))?;
    if path.symlink_metadata().is_ok() {
        Err(std::io::ErrorKind::AlreadyExists.into())
    } else {
        Ok(path)
    }
}
