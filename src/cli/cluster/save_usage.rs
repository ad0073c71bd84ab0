//! Saves a region's rows of usage to a file before its last node is removed.

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ratequeue_api::ErrorCode;
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::Client;
use ratequeue_api::cluster::{ChangeKind, ClusterView};
use ratequeue_api::daily::{DailyUsage, UsageFilter};

use super::spool::Spool;
use super::{NodeReport, Nodes};
use crate::auth::keyring::unix_ms;
use crate::cli::duration;
use crate::cli::output::{printable, warn};

/// A region that is running gets this long to serve each page.
const PAGE_PATIENCE: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Returns the region in which only this node remains, if the cluster has other regions.
pub fn region_closed_by(leader: &NodeReport, id: u64) -> Option<&str> {
    let view = leader.view.as_ref().ok().filter(|view| view.regions.len() > 1)?;
    let is_leaving =
        |node| view.changes.iter().any(|it| it.node == node && it.kind == ChangeKind::Remove);
    let remains = |node: &u64| leader.knows(*node) && (*node == id || !is_leaving(*node));
    view.regions.iter().find_map(|(name, region)| {
        region.nodes.iter().map(|node| node.id).filter(remains).eq([id]).then_some(name.as_str())
    })
}

/// Saves the rows of a region, and returns the file. Only warns if that fails, because scripts rely on
/// the removal.
pub async fn save_or_warn(nodes: &Nodes, leader: &NodeReport, region: &str) -> Option<PathBuf> {
    // The region's own node serves a page without a round trip between regions.
    let polled = nodes.poll().await.unwrap_or_default();
    // A node that is about to restore the region has a group of that name, but serves nothing.
    let mut members = polled.iter().filter(|it| leader.knows(it.node.id));
    let own =
        members.find(|it| it.group(region).is_some_and(|own| own.voters.contains(&it.node.id)));
    let mut source = Source {
        clients: [&own.unwrap_or(leader).client, &leader.client],
        region,
        has_own_node: own.is_some(),
        has_filter: true,
    };
    match save(&mut source).await {
        Ok(Some(path)) => {
            let shown = printable(&path.to_string_lossy());
            eprintln!("ratequeue: saved the daily and monthly usage of region {region} to {shown}");
            return Some(path);
        }
        Ok(None) => eprintln!("ratequeue: region {region} has no usage to save"),
        Err(why) => warn(&format!("the usage of region {region} was not saved: {why}")),
    }
    if source.is_lost().await {
        warn(&format!(
            "removing its last node drops the resources and usage of region {region}. Keep any \
             surviving data directory and the latest backup, which still have them: see \
             `ratequeue restore --help`"
        ));
    }
    None
}

/// Writes `{"daily": […], "monthly": […], "region": …}` to a new file, unless there are no rows.
async fn save(source: &mut Source<'_>) -> Result<Option<PathBuf>, Box<dyn Error>> {
    let region = source.region;
    let path = new_path(region)?;
    let unwritable = |error| format!("cannot write {}: {error}", path.display());
    let mut output = Spool::create(&path).map_err(unwritable)?;
    let mut write = |text: &str| output.file.write_all(text.as_bytes()).map_err(unwritable);

    write("{")?;
    let mut has_rows = false;
    for (field, period) in [("daily", "day"), ("monthly", "month")] {
        write(&format!("\"{field}\": ["))?;
        let (mut cursor, mut separator) = (None, "");
        loop {
            for row in source.next_page(period, &mut cursor).await? {
                write(&format!("{separator}\n{}", serde_json::to_string(&row)?))?;
                (separator, has_rows) = (",", true);
            }
            if cursor.is_none() {
                break;
            }
        }
        write("\n],\n")?;
    }
    write(&format!("\"region\": {}}}\n", serde_json::json!(source.has_filter.then_some(region))))?;
    if !has_rows {
        return Ok(None);
    }
    output.keep().map_err(unwritable)?;
    Ok(Some(path))
}

/// The nodes from which a region's rows are read.
struct Source<'a> {
    /// The second takes over after an error.
    clients: [&'a Client; 2],
    region: &'a str,
    /// True if a voter of the region has responded. Otherwise both clients are the global leader.
    has_own_node: bool,
    /// False once a node of an earlier release has rejected `placement`.
    has_filter: bool,
}

impl Source<'_> {
    /// Returns true if neither this command nor the global leader reaches the region. The leader needs
    /// a few seconds to notice a loss.
    async fn is_lost(&self) -> bool {
        let reaches =
            |view: ClusterView| view.regions.get(self.region).is_some_and(|it| it.reachable);
        !self.has_own_node && self.clients[0].cluster().await.is_ok_and(|view| !reaches(view))
    }

    async fn next_page(
        &mut self,
        period: &str,
        cursor: &mut Option<String>,
    ) -> Result<Vec<DailyUsage>, String> {
        let (mut filter, deadline) = (UsageFilter::default(), Instant::now() + PAGE_PATIENCE);
        [filter.period, filter.from, filter.to] =
            [period, "1970-01-01", "9999-12-31"].map(|text| Some(text.to_owned()));
        loop {
            filter.placement = self.has_filter.then(|| self.region.to_owned());
            let why = match self.clients[0]
                .usage_page(&filter, PAGE_ITEMS_MAX, cursor.as_deref())
                .await
            {
                Ok(page) if page.unreachable.iter().any(|name| name == self.region) => {
                    "the region is unreachable".to_owned()
                }
                Ok(page) => {
                    *cursor = page.next_cursor;
                    return Ok(page.items);
                }
                Err(error)
                    if self.has_filter
                        && error.code() == Some(ErrorCode::BadRequest)
                        && error.to_string().contains("placement") =>
                {
                    warn(
                        "this node cannot list the usage of one region, so the file has all rows that the API key may read",
                    );
                    self.has_filter = false;
                    continue;
                }
                Err(error)
                    if matches!(
                        error.code(),
                        Some(ErrorCode::BadRequest | ErrorCode::Forbidden | ErrorCode::NotFound)
                    ) =>
                {
                    return Err(error.to_string());
                }
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline || self.is_lost().await {
                return Err(why);
            }
            self.clients.reverse();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns a path in the working directory. The Unix time in it tells repeated attempts apart.
fn new_path(region: &str) -> std::io::Result<PathBuf> {
    let now_ms = unix_ms();
    std::path::absolute(format!("usage-{region}-{}-{now_ms}.json", duration::date(now_ms)))
}
