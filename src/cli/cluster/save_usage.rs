//! Saves a region's rows of usage before its last node is removed.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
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
use crate::cli::output::{note, printable};
use crate::exit::{Exit, Failed};

/// A region that is running gets this long to serve each page.
const PAGE_PATIENCE: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The field of the saved document for each `period` of the API.
const PERIODS: [(&str, &str); 2] = [("daily", "day"), ("monthly", "month")];

/// The place to which the rows are saved.
#[derive(Debug, PartialEq, Eq)]
pub enum Destination {
    /// A new file in the working directory, if the region has rows.
    Automatic,
    File(PathBuf),
    Stdout,
}

impl Destination {
    /// Interprets the value of `--save-usage`.
    pub fn of(flag: Option<PathBuf>) -> Self {
        match flag {
            None => Self::Automatic,
            Some(path) if path == Path::new("-") => Self::Stdout,
            Some(path) => Self::File(path),
        }
    }
}

/// The reason why the rows were not saved.
enum Unsaved {
    Read(String),
    Write(String),
}

impl Unsaved {
    fn writing(to: &str, error: &io::Error) -> Self {
        Self::Write(format!("cannot write {to}: {error}"))
    }
}

/// Returns the region in which only this node remains, if the cluster has other regions. Returns
/// `None` once the node's removal is recorded, because the rows were saved before that.
pub fn region_closed_by(leader: &NodeReport, id: u64) -> Option<&str> {
    let view = leader.view.as_ref().ok().filter(|view| view.regions.len() > 1)?;
    let is_leaving =
        |node| view.changes.iter().any(|it| it.node == node && it.kind == ChangeKind::Remove);
    let remains = |node: &u64| leader.knows(*node) && !is_leaving(*node);
    view.regions.iter().find_map(|(name, region)| {
        region.nodes.iter().map(|node| node.id).filter(remains).eq([id]).then_some(name.as_str())
    })
}

/// Saves the rows of a region, and returns their file, if there is one.
///
/// # Errors
/// If the rows were not saved.
pub async fn save(
    nodes: &Nodes,
    leader: &NodeReport,
    region: &str,
    to: &Destination,
) -> Result<Option<PathBuf>, Failed> {
    let polled = nodes.poll().await.unwrap_or_default();
    let mut source = Source::new(&polled, leader, region);
    let (why, advice) = match save_to(&mut source, to).await {
        Ok(path) => return Ok(path),
        Err(Unsaved::Read(_)) if *to == Destination::Automatic && source.is_joining => {
            note(&format!("region {region} has yet to join, so it has no usage to save"));
            return Ok(None);
        }
        Err(Unsaved::Read(why)) => {
            (why, "Retry once the region responds. If it is lost, see `ratequeue restore --help`")
        }
        Err(Unsaved::Write(why)) => {
            (why, "Name a new file with --save-usage FILE, or standard output with --save-usage -")
        }
    };
    let text = format!(
        "the node was not removed, because the usage of region {region} was not saved: {}. \
         {advice}. To give up that usage, use --discard-usage",
        printable(&why)
    );
    Err(Failed::new(Exit::Failed, text))
}

async fn save_to(source: &mut Source<'_>, to: &Destination) -> Result<Option<PathBuf>, Unsaved> {
    let region = source.region;
    let path = match to {
        Destination::Stdout => {
            return write_rows(source, io::stdout(), "to standard output").await.map(|()| None);
        }
        Destination::File(path) => path.clone(),
        Destination::Automatic if source.has_rows().await.map_err(Unsaved::Read)? => {
            new_path(region)
                .map_err(|error| Unsaved::writing("to the working directory", &error))?
        }
        Destination::Automatic => {
            note(&format!("region {region} has no usage to save"));
            return Ok(None);
        }
    };

    let shown = printable(&path.to_string_lossy());
    let spool = Spool::create(&path).map_err(|error| Unsaved::writing(&shown, &error))?;
    write_rows(source, &spool.file, &shown).await?;
    spool.keep().map_err(|error| Unsaved::writing(&shown, &error))?;
    note(&format!("saved the daily and monthly usage of region {region} to {shown}"));
    Ok(Some(path))
}

/// Writes `{"daily": […], "monthly": […], "region": …}`. Errors call the output `shown`.
async fn write_rows(source: &mut Source<'_>, to: impl Write, shown: &str) -> Result<(), Unsaved> {
    let (mut output, unwritable) = (BufWriter::new(to), |error| Unsaved::writing(shown, &error));
    let mut write = |text: &str| output.write_all(text.as_bytes()).map_err(unwritable);

    write("{")?;
    for (field, period) in PERIODS {
        write(&format!("\"{field}\": ["))?;
        let (mut cursor, mut separator) = (None, "");
        loop {
            for row in source.next_page(period, &mut cursor).await.map_err(Unsaved::Read)? {
                let row = serde_json::to_string(&row).map_err(|error| unwritable(error.into()))?;
                write(&format!("{separator}\n{row}"))?;
                separator = ",";
            }
            if cursor.is_none() {
                break;
            }
        }
        write("\n],\n")?;
    }
    let region = serde_json::json!(source.region);
    write(&format!("\"region\": {region}}}\n"))?;
    output.flush().map_err(unwritable)
}

/// The nodes from which a region's rows are read.
struct Source<'a> {
    /// The second takes over after an error.
    clients: [&'a Client; 2],
    region: &'a str,
    /// True if a voter of the region has responded. Otherwise both clients are the global leader.
    has_own_node: bool,
    /// True if the region's only node is still being added, so that the region may never have served.
    is_joining: bool,
}

impl<'a> Source<'a> {
    fn new(polled: &'a [NodeReport], leader: &'a NodeReport, region: &'a str) -> Self {
        // A node that is about to restore the region has a group of that name, but serves nothing.
        let mut members = polled.iter().filter(|it| leader.knows(it.node.id));
        // The region's own node serves a page without a round trip between regions.
        let own =
            members.find(|it| it.group(region).is_some_and(|own| own.voters.contains(&it.node.id)));
        let is_joining = leader.view.as_ref().is_ok_and(|view| {
            let nodes = view.regions.get(region).into_iter().flat_map(|it| &it.nodes);
            let mut added = view.changes.iter().filter(|it| it.kind == ChangeKind::Add);
            added.any(|change| nodes.clone().any(|node| node.id == change.node))
        });
        Self {
            is_joining,
            clients: [&own.unwrap_or(leader).client, &leader.client],
            region,
            has_own_node: own.is_some(),
        }
    }

    async fn has_rows(&mut self) -> Result<bool, String> {
        for (_, period) in PERIODS {
            if !self.next_page(period, &mut None).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true if the region has yet to join, or if neither this command nor the global leader
    /// reaches it. The leader needs a few seconds to notice a loss.
    async fn is_lost(&self) -> bool {
        let reaches =
            |view: ClusterView| view.regions.get(self.region).is_some_and(|it| it.reachable);
        self.is_joining
            || (!self.has_own_node
                && self.clients[0].cluster().await.is_ok_and(|view| !reaches(view)))
    }

    async fn next_page(
        &mut self,
        period: &str,
        cursor: &mut Option<String>,
    ) -> Result<Vec<DailyUsage>, String> {
        let (mut filter, deadline) = (UsageFilter::default(), Instant::now() + PAGE_PATIENCE);
        [filter.period, filter.from, filter.to] =
            [period, "1970-01-01", "9999-12-31"].map(|text| Some(text.to_owned()));
        filter.placement = Some(self.region.to_owned());
        loop {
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
fn new_path(region: &str) -> io::Result<PathBuf> {
    let now_ms = unix_ms();
    std::path::absolute(format!("usage-{region}-{}-{now_ms}.json", duration::date(now_ms)))
}
