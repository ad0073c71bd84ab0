//! Which node of a cluster file a command is for: `--cluster` and `--id`.

use std::path::{Path, PathBuf};

use clap::Args;
use rustix::system::uname;

use crate::config::{ClusterFile, NodeConfig};
use crate::exit::{Exit, Failed};
use crate::server::addresses::ids_at;

#[derive(Debug, Args)]
pub struct ThisNode {
    /// The file that describes the cluster
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE")]
    cluster: PathBuf,
    /// Which of its nodes this is. Without it: the one whose address for callers has the name of
    /// this machine
    #[arg(long, env = "RATEQUEUE_ID", value_name = "N")]
    id: Option<u64>,
}

/// A node as its cluster file describes it.
pub struct Described {
    pub file: ClusterFile,
    pub id: u64,
    pub region: String,
    pub node: NodeConfig,
}

impl ThisNode {
    /// # Errors
    ///
    /// The file cannot be read, has no such node, or does not tell which one this machine is.
    pub fn read(&self) -> Result<Described, Failed> {
        let file = ClusterFile::read(&self.cluster)?;
        let id = self.id.map_or_else(|| own_id(&file, &self.cluster), Ok)?;
        let Some((region, node)) = file.node(id) else {
            let text =
                format!("{} has no node {id}: it has {:?}", self.cluster.display(), file.ids());
            return Err(Failed::new(Exit::Usage, text));
        };
        let (region, node) = (region.to_owned(), node.clone());
        Ok(Described { file, id, region, node })
    }
}

/// The node of the file that this machine is, by its name.
fn own_id(file: &ClusterFile, path: &Path) -> Result<u64, Failed> {
    let system = uname();
    let host = system.nodename().to_string_lossy();
    let ids = ids_at(file, &host);
    if let [id] = ids.as_slice() {
        return Ok(*id);
    }
    let found = if ids.is_empty() { "no node".to_owned() } else { format!("nodes {ids:?}") };
    let text = format!(
        "{} has {found} at the name of this machine, {host}: say with --id which of {:?} it is",
        path.display(),
        file.ids()
    );
    Err(Failed::new(Exit::Usage, text))
}
