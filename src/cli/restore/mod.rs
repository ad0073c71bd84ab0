//! `ratequeue restore`.

mod region;

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use clap::Args;
use ratequeue_limiter::ApiKey;
use ratequeue_storage::{AtomicFile, DataDir};

use super::backup::source_path;
use super::output::{PRIVATE, cell, print, printable, table, warn};
use super::this_node::{Described, ThisNode};
use super::{block_on, duration};
use crate::auth::keyring::unix_ms;
use crate::backup::region::RegionBackup;
use crate::backup::{CopyError, Manifest, RestoreError, copy, read, valid_keys};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};
use crate::node::DEV_REGION;

/// Initialize a node's data directory from a backup
///
/// Run this for every node of the new cluster, then start the nodes and run `ratequeue cluster
/// init`. Nodes and addresses come from the cluster file and may differ from the original ones, but
/// every region of the backup needs nodes. Without a cluster file, the directory is prepared for
/// `ratequeue dev`.
///
/// Leases and fencing tokens issued after the backup are invalid in the new cluster. API keys
/// revoked after the backup are valid again: the command lists the keys, so that you can revoke
/// them.
///
/// With --region, one new node brings a lost region back while the other regions keep serving. Run
/// it before you remove the region's old nodes: it checks the backup against the running cluster,
/// changes nothing there, and prints the next steps. It takes the API key and the CA certificate
/// from RATEQUEUE_API_KEY and RATEQUEUE_CA.
#[derive(Debug, Args)]
pub struct Restore {
    /// Backup written by `ratequeue backup`: a file, a named pipe, or - for standard input
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Cluster file; not needed for `ratequeue dev`
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE")]
    cluster: Option<PathBuf>,
    /// Node ID [default: the node whose HTTP address has this machine's host name]
    #[arg(long, env = "RATEQUEUE_ID", value_name = "N", requires = "cluster")]
    id: Option<u64>,
    /// The node's data directory, which must be empty or missing
    #[arg(long, env = "RATEQUEUE_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Restore only this region, into a running cluster
    #[arg(long, value_name = "NAME", requires = "cluster")]
    region: Option<String>,
}

impl Restore {
    pub fn run(self) -> Result<Exit, Failed> {
        let node = self.cluster.clone().map(|file| ThisNode::new(file, self.id).read());
        let node = node.transpose()?;
        let data = DataDir::open(&self.data)
            .map_err(|error| Failed::new(Exit::Data, error.to_string()))?;
        if let Some(identity) = data.identity() {
            let text = format!(
                "{} already holds node {} of a cluster: use an empty directory. To replace a node \
                 that lost its data, use `ratequeue cluster replace-node`",
                self.data.display(),
                identity.node
            );
            return Err(Failed::new(Exit::Data, text));
        }
        data.remove_partial_backups().map_err(|error| self.write_error(&error))?;

        if let (Some(region), Some(node), Some(cluster)) = (&self.region, &node, &self.cluster) {
            return self.prepare_region(region, node, cluster, &data);
        }

        let pending = self.receive(&data.restored())?;
        let contents = Contents::read(pending.temporary_path(), &self.from)?;
        contents.check_regions(node.as_ref())?;
        self.keep(pending, &data)?;

        for region in &contents.manifest.missing_regions {
            warn(&format!(
                "the backup lacks region {region} and its usage rows: create its resources again"
            ));
        }
        print(&(contents.summary(node.as_ref(), &self.data) + &contents.key_warning()));
        Ok(Exit::Done)
    }

    fn prepare_region(
        &self,
        region: &str,
        node: &Described,
        cluster: &Path,
        data: &DataDir,
    ) -> Result<Exit, Failed> {
        if node.region != region {
            let text = format!("node {} is in region {}, not {region}", node.id, node.region);
            return Err(Failed::new(Exit::Usage, text));
        }
        let pending = self.receive(&data.pending_region())?;
        let backup = RegionBackup::read(pending.temporary_path(), region);
        let backup = backup.map_err(|error| unusable(error, &self.from))?;
        block_on(async {
            let removals = region::check(cluster, node, &backup).await?;
            self.keep(pending, data)?;
            print(&region::summary(node, &backup, &removals));
            Ok(Exit::Done)
        })
    }

    /// Leaves a checked backup for the node to find, in place of any earlier one.
    fn keep(&self, pending: AtomicFile, data: &DataDir) -> Result<(), Failed> {
        data.remove_backups().and_then(|()| pending.keep()).map_err(|it| self.write_error(&it))
    }

    /// Copies the backup into the data directory. It is checked there, because a pipe can be read
    /// only once.
    fn receive(&self, to: &Path) -> Result<AtomicFile, Failed> {
        let unreadable = |error: &dyn std::error::Error| {
            Failed::new(Exit::Data, format!("{}: {error}", self.from.display()))
        };
        let source = File::open(source_path(&self.from)).map_err(|error| unreadable(&error))?;
        let pending = AtomicFile::create(to, PRIVATE);
        let pending = pending.map_err(|error| self.write_error(&error))?;
        match copy(BufReader::new(source), &pending.file) {
            Ok(()) => Ok(pending),
            Err(CopyError::Read(error)) => Err(unreadable(&error)),
            Err(CopyError::Write(error)) => Err(self.write_error(&error)),
        }
    }

    fn write_error(&self, error: &io::Error) -> Failed {
        Failed::new(Exit::Failed, format!("{}: {error}", self.data.display()))
    }
}

/// Converts an error in the copy of a backup, and makes it name the original.
fn unusable(mut error: RestoreError, source: &Path) -> Failed {
    if let RestoreError::Backup { file, .. }
    | RestoreError::Copy { file, .. }
    | RestoreError::NoRegion { file, .. } = &mut error
    {
        *file = source.display().to_string();
    }
    let exit = if error.is_about_data() { Exit::Data } else { Exit::Failed };
    Failed::new(exit, error.to_string())
}

/// The contents of a verified backup.
struct Contents {
    manifest: Manifest,
    checksum: String,
    resources: usize,
    leases: usize,
    /// The API keys that the restored cluster will accept.
    keys: Vec<ApiKey>,
}

impl Contents {
    /// Reads the backup at `path`. Errors name `source`, from which it was copied.
    fn read(path: &Path, source: &Path) -> Result<Self, Failed> {
        let (mut resources, mut leases, mut keys) = (0, 0, Vec::new());
        let read = read(path, |group, copied| {
            if group == GLOBAL {
                keys = valid_keys(&copied, unix_ms());
            }
            resources += copied.state().resources_len();
            leases += copied.state().leases_live();
        });
        let (manifest, checksum) = read.map_err(|error| unusable(error, source))?;
        Ok(Self { manifest, checksum, resources, leases, keys })
    }

    /// Checks that every region of the backup has nodes, because its resources would otherwise be
    /// lost. Without `node`, the only region is that of `ratequeue dev`.
    fn check_regions(&self, node: Option<&Described>) -> Result<(), Failed> {
        let has_nodes = |region: &str| {
            node.map_or(region == DEV_REGION, |node| node.file.regions.contains_key(region))
        };
        let Some(missing) = self.manifest.regions().find(|region| !has_nodes(region)) else {
            return Ok(());
        };
        let problem = if node.is_some() {
            "which is missing from the cluster file: every region of the backup needs nodes"
                .to_owned()
        } else {
            format!(
                "but `ratequeue dev` runs only region {DEV_REGION}: pass a cluster file with that \
                 region to --cluster, and start the node with `ratequeue node`"
            )
        };
        Err(Failed::new(Exit::Usage, format!("the backup has region {missing}, {problem}")))
    }

    /// Lists the keys, because a backup knows nothing of later revocations and rotations.
    fn key_warning(&self) -> String {
        if self.keys.is_empty() {
            return String::new();
        }
        let row = |key: &ApiKey| {
            let (created, expires) =
                (duration::date(key.created_at_ms), key.expires_at_ms.map(duration::date));
            vec![key.id.to_string(), key.name.to_string(), created, cell(expires)]
        };
        let rows: Vec<_> = self.keys.iter().map(row).collect();
        format!(
            "\nThese API keys will be valid, with the secrets they had when the backup was taken:\n{}\n\
             If any was revoked or rotated since then, do that again as soon as the cluster is up:\n  \
             ratequeue key revoke ID\n",
            table(&["ID", "NAME", "CREATED", "EXPIRES"], &rows)
        )
    }

    fn summary(&self, node: Option<&Described>, data: &Path) -> String {
        let Self { manifest, checksum, resources, leases, .. } = self;
        let id = node.map_or(1, |node| node.id);
        let mut others = node.map(|node| node.file.ids()).unwrap_or_default();
        others.retain(|other| *other != id);
        let next = match (node, others.is_empty()) {
            (None, _) => "run `ratequeue dev` with the same --data".to_owned(),
            (Some(_), true) => "start the node".to_owned(),
            (Some(_), false) => format!(
                "restore nodes {others:?} too, start all nodes, and run `ratequeue cluster init`"
            ),
        };
        format!(
            "Restored node {id} from backup {checksum} of cluster {} into {}: {resources} \
             resources, {leases} leases.\nNext: {next}.\n",
            printable(&manifest.cluster),
            data.display()
        )
    }
}
