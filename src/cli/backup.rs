//! `ratequeue backup` and `ratequeue restore`.

use std::fs::File;
use std::io::{IsTerminal, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use futures::StreamExt;
use ratequeue_api::cluster::Role;
use ratequeue_raft::CopyPiece;
use ratequeue_storage::{DataDir, WholeFile};
use serde::Serialize;

use super::cluster::{NodeReport, Place, refuse_without_key};
use super::failed;
use super::output::{PRIVATE, json, print};
use super::this_node::{Described, ThisNode};
use crate::auth::keyring::unix_ms;
use crate::backup::{BackupFile, Manifest, Splitter, read};
use crate::config::{ClusterFile, GLOBAL};
use crate::exit::{Exit, Failed};

/// How often the progress is shown.
const SHOWN_EVERY: Duration = Duration::from_millis(200);

/// Copies all that a running cluster has into a file: limits, leases, places in the queue, API keys
///
/// Each group is copied as of one moment, with everything that was acknowledged before. The cluster
/// goes on meanwhile. `ratequeue restore` makes a new cluster of the file.
#[derive(Debug, Args)]
pub struct Backup {
    /// The file to write. One that is there is replaced once the new one is whole
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Says as JSON what was written
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    place: Place,
}

/// What was written.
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
        let nodes = self.place.nodes().await?;
        let asked = nodes.ask().await?;
        refuse_without_key(&asked)?;
        let view = asked.iter().filter_map(|asked| asked.view.as_ref().ok());
        let view = view.max_by_key(|view| view.cluster_id.is_some());
        let Some((view, cluster_id)) =
            view.and_then(|view| Some((view, view.cluster_id.as_ref()?)))
        else {
            let text = "there is no formed cluster to back up: no node that is part of one answers";
            return Err(Failed::new(Exit::Unavailable, text.to_owned()));
        };

        let known = nodes.regions();
        if let Some(missing) = view.regions.keys().find(|region| !known.contains(region.as_str())) {
            let text = format!(
                "the cluster has the region {missing}, and the file has not: give --url, or the file as it is now"
            );
            return Err(Failed::new(Exit::Usage, text));
        }

        // What is global last: then it knows of each resource in the copies whether it is still
        // there.
        let groups: Vec<String> = known.into_iter().chain([GLOBAL]).map(str::to_owned).collect();
        let manifest = Manifest::new(&view.name, cluster_id, unix_ms(), groups.clone());
        let cannot = |error: std::io::Error| {
            Failed::new(Exit::Failed, format!("{}: {error}", self.to.display()))
        };
        let whole = WholeFile::create(&self.to, PRIVATE).map_err(cannot)?;
        let mut backup = BackupFile::create(&whole.file, &manifest).map_err(cannot)?;

        let mut progress = Progress::default();
        for group in &groups {
            copy(&asked, group, &mut backup, &mut progress).await?;
        }
        progress.end();
        let bytes = backup.bytes();
        let (mut file, checksum) = backup.finish().map_err(cannot)?;
        // An attempt that broke off may have got further.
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

/// Adds the copy of a group, from the first of its nodes that gives a whole one.
async fn copy(
    asked: &[NodeReport],
    group: &str,
    backup: &mut BackupFile<&File>,
    progress: &mut Progress,
) -> Result<(), Failed> {
    // A follower can do it as well as the leader, which has more to do.
    let mut members: Vec<(bool, &NodeReport)> = Vec::new();
    for asked in asked {
        if let Some(view) = asked.group(group).filter(|view| !view.voters.is_empty()) {
            members.push((view.role == Role::Leader, asked));
        }
    }
    members.sort_by_key(|(leads, _)| *leads);

    let mut why = "no node of it answers".to_owned();
    for (_, member) in members {
        let (mark, records) = (backup.mark(), progress.records);
        match copy_from(member, group, backup, progress).await {
            Ok(()) => return Ok(()),
            Err(NotWhole::File(error)) => return Err(Failed::new(Exit::Failed, error.to_string())),
            Err(error) => why = format!("node {}: {error}", member.node.id),
        }
        progress.records = records;
        backup.go_back(mark).map_err(|error| Failed::new(Exit::Failed, error.to_string()))?;
    }
    Err(Failed::new(Exit::Unavailable, format!("group {group} could not be copied: {why}")))
}

/// Why a copy is not whole.
#[derive(Debug, thiserror::Error)]
enum NotWhole {
    #[error("{}", .0.text)]
    Refused(Failed),
    #[error("the answer broke off: {0}")]
    Cut(std::io::Error),
    #[error("the answer ended too early")]
    Short,
    #[error(transparent)]
    Copy(#[from] ratequeue_raft::BadCopy),
    #[error("the backup cannot be written: {0}")]
    File(std::io::Error),
}

async fn copy_from(
    member: &NodeReport,
    group: &str,
    backup: &mut BackupFile<&File>,
    progress: &mut Progress,
) -> Result<(), NotWhole> {
    let opened = member.client.copy(group).await;
    let mut answer = opened.map_err(|error| NotWhole::Refused(failed(error)))?;
    let mut splitter = Splitter::default();
    while let Some(bytes) = answer.next().await {
        splitter.push(&bytes.map_err(NotWhole::Cut)?);
        while let Some(frame) = splitter.pop() {
            backup.push(&frame).map_err(NotWhole::File)?;
            match CopyPiece::of(frame)? {
                CopyPiece::Begin => {}
                CopyPiece::Records(records) => progress.add(group, records, backup.bytes()),
                CopyPiece::End => return Ok(()),
            }
        }
    }
    Err(NotWhole::Short)
}

/// Shows at a terminal how far it is.
#[derive(Debug, Default)]
struct Progress {
    records: u64,
    shown: Option<Instant>,
}

impl Progress {
    fn add(&mut self, group: &str, records: usize, bytes: u64) {
        self.records = self.records.saturating_add(u64::try_from(records).unwrap_or(u64::MAX));
        let is_due = self.shown.is_none_or(|shown| shown.elapsed() > SHOWN_EVERY);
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

/// Has a node that does not run yet begin with a backup; for each node of a new cluster
///
/// Nodes, regions and addresses are those of the cluster file, which may be others than before;
/// each region of the backup needs nodes. Afterwards the nodes are started and the cluster is
/// formed, as any new one. Leases and fencing tokens that were given out after the backup never
/// count again.
#[derive(Debug, Args)]
pub struct Restore {
    /// The file that `ratequeue backup` has written
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    #[command(flatten)]
    this: ThisNode,
    /// The data folder of the node: empty, or not there yet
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
                "{} is the folder of node {} of a cluster: give an empty one. A node that lost its data is replaced with \
                 `ratequeue cluster replace-node`",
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
        print(&contents.said(&file, id, &self.data));
        Ok(Exit::Done)
    }
}

/// Puts a backup into the folder of a node, to begin with.
fn keep(backup: &Path, data: &DataDir) -> std::io::Result<()> {
    let mut whole = WholeFile::create(&data.restored(), PRIVATE)?;
    std::io::copy(&mut File::open(backup)?, &mut whole.file)?;
    whole.keep()
}

/// What is in a backup that is whole.
struct Contents {
    manifest: Manifest,
    checksum: String,
    resources: usize,
    leases: usize,
}

impl Contents {
    fn read(path: &Path) -> Result<Self, Failed> {
        let (mut resources, mut leases) = (0, 0);
        let read = read(path, |_, copied| {
            resources += copied.state().resources_len();
            leases += copied.state().leases_live();
        });
        let (manifest, checksum) = read.map_err(|error| {
            let exit = if error.is_about_data() { Exit::Data } else { Exit::Failed };
            Failed::new(exit, error.to_string())
        })?;
        Ok(Self { manifest, checksum, resources, leases })
    }

    /// What lives in a region that has no nodes would be lost.
    fn fit(&self, file: &ClusterFile) -> Result<(), Failed> {
        let is_there = |group: &&String| *group == GLOBAL || file.regions.contains_key(*group);
        let Some(missing) = self.manifest.groups.iter().find(|group| !is_there(group)) else {
            return Ok(());
        };
        let text = format!(
            "the backup has the region {missing}, and the cluster file has none of this name: each region of the backup needs nodes"
        );
        Err(Failed::new(Exit::Usage, text))
    }

    fn said(&self, file: &ClusterFile, id: u64, data: &Path) -> String {
        let Self { manifest, checksum, resources, leases } = self;
        let others: Vec<u64> = file.ids().into_iter().filter(|other| *other != id).collect();
        let next = if others.is_empty() {
            "start it".to_owned()
        } else {
            format!(
                "do the same for the nodes {others:?}, start all, and run `ratequeue cluster init`. API keys are those of the backup"
            )
        };
        format!(
            "node {id} will begin with backup {checksum} of cluster {}, which is in {} now: {resources} resources, {leases} leases. \
             Next: {next}\n",
            manifest.cluster,
            data.display()
        )
    }
}
