//! `ratequeue backup` and `ratequeue restore`.

use std::fs::File;
use std::io::{IsTerminal, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use futures::StreamExt;
use ratequeue_api::cluster::Role;
use ratequeue_limiter::ApiKey;
use ratequeue_raft::BackupFrame;
use ratequeue_storage::{AtomicFile, DataDir};
use serde::Serialize;

use super::cluster::{NodeReport, Target, check_authenticated};
use super::output::{PRIVATE, cell, json, print, table};
use super::this_node::{Described, ThisNode};
use super::{duration, failed};
use crate::auth::keyring::unix_ms;
use crate::backup::{BackupFile, Manifest, Splitter, read, valid_keys};
use crate::config::{ClusterFile, GLOBAL};
use crate::exit::{Exit, Failed};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Back up a running cluster to a file
///
/// The backup has all resources, leases, queue positions and API keys. Each group is copied at one
/// point in time, with everything acknowledged before it. The cluster keeps serving requests. Use
/// `ratequeue restore` to create a new cluster from the file.
#[derive(Debug, Args)]
pub struct Backup {
    /// Output file; an existing file is replaced only when the backup is complete
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// The summary of a backup.
#[derive(Debug, Serialize)]
struct Written {
    file: PathBuf,
    cluster: String,
    groups: Vec<String>,
    records: u64,
    bytes: u64,
    checksum: String,
}

impl Backup {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.target.nodes().await?;
        let polled = nodes.poll().await?;
        check_authenticated(&polled)?;
        let view = polled.iter().filter_map(|polled| polled.view.as_ref().ok());
        let view = view.max_by_key(|view| view.cluster_id.is_some());
        let Some((view, cluster_id)) =
            view.and_then(|view| Some((view, view.cluster_id.as_ref()?)))
        else {
            let text = "no cluster to back up: no bootstrapped node is reachable";
            return Err(Failed::new(Exit::Unavailable, text.to_owned()));
        };

        let known = nodes.regions();
        if let Some(missing) = view.regions.keys().find(|region| !known.contains(region.as_str())) {
            let text = format!(
                "region {missing} is missing from the cluster file: update the file, or use --url"
            );
            return Err(Failed::new(Exit::Usage, text));
        }

        // Copy the global group last, so that its catalog says which of the copied resources still
        // exist.
        let groups: Vec<String> = known.into_iter().chain([GLOBAL]).map(str::to_owned).collect();
        let manifest = Manifest::new(&view.name, cluster_id, unix_ms(), groups.clone());
        let cannot = |error: std::io::Error| {
            Failed::new(Exit::Failed, format!("{}: {error}", self.to.display()))
        };
        let whole = AtomicFile::create(&self.to, PRIVATE).map_err(cannot)?;
        let mut backup = BackupFile::create(&whole.file, &manifest).map_err(cannot)?;

        let mut progress = Progress::default();
        for group in &groups {
            copy(&polled, group, &mut backup, &mut progress).await?;
        }
        progress.end();
        let bytes = backup.bytes();
        let (mut file, checksum) = backup.finish().map_err(cannot)?;
        // A failed attempt may have written beyond the end.
        let end = file.stream_position().map_err(cannot)?;
        file.set_len(end).map_err(cannot)?;
        whole.keep().map_err(cannot)?;

        let (cluster, records) = (view.name.clone(), progress.records);
        let written = Written { file: self.to, cluster, groups, records, bytes, checksum };
        if self.json {
            print(&json(&written));
        } else {
            print(&written.line());
        }
        Ok(Exit::Done)
    }
}

impl Written {
    fn line(&self) -> String {
        format!(
            "{}: cluster {}, groups {}, {} records, {}, checksum {}\n",
            self.file.display(),
            self.cluster,
            self.groups.join(" "),
            self.records,
            megabytes(self.bytes),
            self.checksum
        )
    }
}

fn megabytes(bytes: u64) -> String {
    let tenths = bytes.div_ceil(100_000);
    format!("{}.{} MB", tenths / 10, tenths % 10)
}

/// Appends a group's state, from the first node that delivers all of it.
async fn copy(
    polled: &[NodeReport],
    group: &str,
    backup: &mut BackupFile<&File>,
    progress: &mut Progress,
) -> Result<(), Failed> {
    // Prefer followers, which are less busy.
    let mut members: Vec<(bool, &NodeReport)> = Vec::new();
    for polled in polled {
        if let Some(view) = polled.group(group).filter(|view| !view.voters.is_empty()) {
            members.push((view.role == Role::Leader, polled));
        }
    }
    members.sort_by_key(|(leads, _)| *leads);

    let mut why = "none of its nodes is reachable".to_owned();
    for (_, member) in members {
        let (mark, records) = (backup.mark(), progress.records);
        match copy_from(member, group, backup, progress).await {
            Ok(()) => return Ok(()),
            Err(CopyError::File(error)) => {
                return Err(Failed::new(Exit::Failed, error.to_string()));
            }
            Err(error) => why = format!("node {}: {error}", member.node.id),
        }
        progress.records = records;
        backup.go_back(mark).map_err(|error| Failed::new(Exit::Failed, error.to_string()))?;
    }
    Err(Failed::new(Exit::Unavailable, format!("group {group} could not be copied: {why}")))
}

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("{}", .0.text)]
    Refused(Failed),
    #[error("connection lost: {0}")]
    Disconnected(std::io::Error),
    #[error("the response was truncated")]
    Truncated,
    #[error(transparent)]
    Copy(#[from] ratequeue_raft::BackupReadError),
    #[error("cannot write the backup: {0}")]
    File(std::io::Error),
}

async fn copy_from(
    member: &NodeReport,
    group: &str,
    backup: &mut BackupFile<&File>,
    progress: &mut Progress,
) -> Result<(), CopyError> {
    let opened = member.client.copy(group).await;
    let mut response = opened.map_err(|error| CopyError::Refused(failed(error)))?;
    let mut splitter = Splitter::default();
    while let Some(bytes) = response.next().await {
        splitter.push(&bytes.map_err(CopyError::Disconnected)?);
        while let Some(frame) = splitter.pop() {
            backup.push(&frame).map_err(CopyError::File)?;
            match BackupFrame::of(frame)? {
                BackupFrame::Begin => {}
                BackupFrame::Records(records) => progress.add(group, records, backup.bytes()),
                BackupFrame::End => return Ok(()),
            }
        }
    }
    Err(CopyError::Truncated)
}

/// A progress line, shown only on a terminal.
#[derive(Debug, Default)]
struct Progress {
    records: u64,
    shown: Option<Instant>,
}

impl Progress {
    fn add(&mut self, group: &str, records: usize, bytes: u64) {
        self.records = self.records.saturating_add(u64::try_from(records).unwrap_or(u64::MAX));
        let is_due = self.shown.is_none_or(|shown| shown.elapsed() > PROGRESS_INTERVAL);
        if is_due && std::io::stderr().is_terminal() {
            self.shown = Some(Instant::now());
            let _ = write!(
                std::io::stderr(),
                "\r\x1b[K{group}: {} records, {}",
                self.records,
                megabytes(bytes)
            );
        }
    }

    fn end(&self) {
        if self.shown.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

/// Initialize a node's data directory from a backup
///
/// Run this for every node of the new cluster, then start the nodes and run `ratequeue cluster
/// init`. Nodes and addresses come from the cluster file and may differ from the original ones, but
/// every region of the backup needs nodes.
///
/// Leases and fencing tokens issued after the backup are invalid in the new cluster. API keys
/// revoked after the backup are valid again: the command lists the keys, so that you can revoke
/// them.
#[derive(Debug, Args)]
pub struct Restore {
    /// Backup file written by `ratequeue backup`
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    #[command(flatten)]
    this: ThisNode,
    /// The node's data directory, which must be empty or missing
    #[arg(long, env = "RATEQUEUE_DATA", value_name = "DIR")]
    data: PathBuf,
}

impl Restore {
    pub fn run(self) -> Result<Exit, Failed> {
        let Described { file, id, .. } = self.this.read()?;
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

        let contents = Contents::read(&self.from)?;
        contents.fit(&file)?;
        let kept = keep(&self.from, &data);
        kept.map_err(|error| {
            Failed::new(Exit::Failed, format!("{}: {error}", self.data.display()))
        })?;
        print(&(contents.summary(&file, id, &self.data) + &contents.key_warning()));
        Ok(Exit::Done)
    }
}

/// Copies a backup into a data directory, where the node finds it at startup.
fn keep(backup: &Path, data: &DataDir) -> std::io::Result<()> {
    let mut whole = AtomicFile::create(&data.restored(), PRIVATE)?;
    std::io::copy(&mut File::open(backup)?, &mut whole.file)?;
    whole.keep()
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
    fn read(path: &Path) -> Result<Self, Failed> {
        let (mut resources, mut leases, mut keys) = (0, 0, Vec::new());
        let read = read(path, |group, copied| {
            if group == GLOBAL {
                keys = valid_keys(&copied, unix_ms());
            }
            resources += copied.state().resources_len();
            leases += copied.state().leases_live();
        });
        let (manifest, checksum) = read.map_err(|error| {
            let exit = if error.is_about_data() { Exit::Data } else { Exit::Failed };
            Failed::new(exit, error.to_string())
        })?;
        Ok(Self { manifest, checksum, resources, leases, keys })
    }

    /// Checks that every region of the backup has nodes, because its resources would otherwise be
    /// lost.
    fn fit(&self, file: &ClusterFile) -> Result<(), Failed> {
        let is_there = |group: &&String| *group == GLOBAL || file.regions.contains_key(*group);
        let Some(missing) = self.manifest.groups.iter().find(|group| !is_there(group)) else {
            return Ok(());
        };
        let text = format!(
            "the backup has region {missing}, which is missing from the cluster file: every \
             region of the backup needs nodes"
        );
        Err(Failed::new(Exit::Usage, text))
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

    fn summary(&self, file: &ClusterFile, id: u64, data: &Path) -> String {
        let Self { manifest, checksum, resources, leases, .. } = self;
        let others: Vec<u64> = file.ids().into_iter().filter(|other| *other != id).collect();
        let next = if others.is_empty() {
            "start the node".to_owned()
        } else {
            format!(
                "restore nodes {others:?} too, start all nodes, and run `ratequeue cluster init`"
            )
        };
        format!(
            "Restored node {id} from backup {checksum} of cluster {} into {}: {resources} \
             resources, {leases} leases.\nNext: {next}.\n",
            manifest.cluster,
            data.display()
        )
    }
}
