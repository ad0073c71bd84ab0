//! The `--cluster` and `--id` options, which select a node of a cluster file.

use std::path::{Path, PathBuf};

use clap::Args;
use rustix::system::uname;

use crate::config::{ClusterFile, NodeConfig};
use crate::exit::{Exit, Failed};
use crate::server::addresses::ids_with_host;

#[derive(Debug, Args)]
pub struct ThisNode {
    /// Cluster file
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE")]
    cluster: PathBuf,
    /// Node ID [default: the node whose HTTP address has this machine's host name]
    #[arg(long, env = "RATEQUEUE_ID", value_name = "N")]
    id: Option<u64>,
}

/// A node with its cluster file.
pub struct Described {
    pub file: ClusterFile,
    pub id: u64,
    pub region: String,
    pub node: NodeConfig,
}

impl ThisNode {
    pub fn new(cluster: PathBuf, id: Option<u64>) -> Self {
        Self { cluster, id }
    }

    /// Reads the cluster file and finds the node in it.
    pub fn read(&self) -> Result<Described, Failed> {
        let file = ClusterFile::read(&self.cluster)?;
        let id = self.id.map_or_else(|| own_id(&file, &self.cluster), Ok)?;
        let Some((region, node)) = file.node(id) else {
            let text = format!(
                "{} has no node {id}: its nodes are {:?}",
                self.cluster.display(),
                file.ids()
            );
            return Err(Failed::new(Exit::Usage, text));
        };
        let (region, node) = (region.to_owned(), node.clone());
        Ok(Described { file, id, region, node })
    }
}

/// Finds this machine in the file by its host name.
fn own_id(file: &ClusterFile, path: &Path) -> Result<u64, Failed> {
    let system = uname();
    let host = system.nodename().to_string_lossy();
    let ids = ids_with_host(file, &host);
    if let [id] = ids.as_slice() {
        return Ok(*id);
    }
    let found = if ids.is_empty() { "no node".to_owned() } else { format!("nodes {ids:?}") };
    let text = format!(
        "{} has {found} with this machine's host name, {host}: choose one of {:?} with --id",
        path.display(),
        file.ids()
    );
    Err(Failed::new(Exit::Usage, text))
}
