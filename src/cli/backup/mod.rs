//! `ratequeue backup`, from a running cluster (`live`) or from stopped nodes (`offline`).

mod destination;
mod live;
mod offline;
mod writer;

use std::path::{Path, PathBuf};

use clap::Args;

use self::destination::Destination;
use super::cluster::Target;
use super::output::{json, print, warn};
use crate::exit::{Exit, Failed};

/// Back up a running cluster, or the data directories of stopped nodes
///
/// The backup has all resources, leases, queue positions and API keys. Use `ratequeue restore` to
/// create a new cluster from it, or to bring back one region.
///
/// A running cluster keeps serving requests. Each group is copied at one point in time, with
/// everything acknowledged before it.
///
/// With --data no quorum is needed, so this recovers a cluster that has lost its majority. The
/// backup then lacks any entries that the given nodes had not received.
#[derive(Debug, Args)]
pub struct Backup {
    /// Output file, named pipe, or - for standard output. An existing file is replaced only when
    /// the backup is complete
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Read this data directory of a stopped node instead of a running cluster. Repeat it for at
    /// least one node of each region; the newest copy of each group is used
    #[arg(long, value_name = "DIR", conflicts_with_all = ["cluster", "url"])]
    data: Vec<PathBuf>,
    /// Leave out regions that cannot be copied, with their resources, leases and usage, instead of failing.
    /// With --data, also salvage what is readable of a corrupt log
    #[arg(long)]
    allow_partial: bool,
    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

impl Backup {
    pub async fn run(self) -> Result<Exit, Failed> {
        let destination = Destination::open(&self.to)?;
        let is_stdout = destination.is_stdout();
        let summary = if self.data.is_empty() {
            live::back_up(&self.target, destination, self.allow_partial).await?
        } else {
            offline::back_up(&self.data, destination, self.allow_partial)?
        };

        let text = if self.json { json(&summary) } else { summary.line() };
        if is_stdout {
            eprint!("{text}");
        } else {
            print(&text);
        }
        Ok(Exit::Done)
    }
}

/// Warns that a region is left out if that is allowed, and fails otherwise.
fn omit_region(region: &str, why: Failed, allow_partial: bool) -> Result<(), Failed> {
    let Failed { exit, text } = why;
    if !allow_partial {
        let text =
            format!("{text}. To back up everything but region {region}, add --allow-partial");
        return Err(Failed::new(exit, text));
    }
    warn(&format!(
        "the backup lacks the resources and leases of region {region}, and its usage: {text}"
    ));
    Ok(())
}

/// Returns the path to open for reading a backup, where `-` means standard input.
pub fn source_path(path: &Path) -> &Path {
    if path == Path::new("-") { Path::new("/dev/stdin") } else { path }
}
