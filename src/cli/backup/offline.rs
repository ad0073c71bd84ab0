//! Builds a backup from the data directories of stopped nodes.
//!
//! Each group is rebuilt from the directory with the most up-to-date log, by Raft's own rule. The
//! log is replayed to its end, because a node learns late that an entry is committed. All
//! reading is done on temporary copies, so the directories never change.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ratequeue_raft::{GroupBackup, OpenError, Replay};
use ratequeue_storage::{DataCopy, GroupName, LogId, OnBadSector, is_bad_sector};

use super::destination::Destination;
use super::omit_region;
use super::writer::{Summary, Writer};
use crate::auth::keyring::unix_ms;
use crate::backup::{Manifest, placements, reconcile};
use crate::cli::output::warn;
use crate::cli::verify_log::{Stopped, of_data};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};
use crate::node::regions::parse;

const SALVAGE_HINT: &str = ". To back up what is still readable, add --allow-partial";

/// Backs up the groups in these data directories.
pub fn back_up(
    directories: &[PathBuf],
    destination: Destination,
    allow_partial: bool,
) -> Result<Summary, Failed> {
    let nodes = open_all(directories, &destination.temporary_dir(), allow_partial)?;
    let mut manifest = manifest_of(&nodes)?;
    let mut global = rebuild(&nodes, GLOBAL, allow_partial)?;

    // A region without resources may still have usage rows, and a removed one may still have names.
    let mut names = placements(global.state());
    let members = global.members();
    names.extend(members.iter().filter_map(|(id, address)| Some(parse(*id, address)?.region)));
    names.extend(nodes.iter().flat_map(|node| node.stopped.groups.clone()));
    names.remove(GLOBAL);
    let mut regions = BTreeMap::new();
    for region in names {
        match rebuild(&nodes, &region, allow_partial) {
            Ok(group) => drop(regions.insert(region, group)),
            Err(why) if why.exit == Exit::Data && !allow_partial => return Err(why),
            Err(why) => {
                omit_region(&region, why, allow_partial)?;
                manifest.missing_regions.push(region);
            }
        }
    }
    for name in reconcile(&mut global, &regions) {
        warn(&format!("resource {name} does not fit into the catalog and will not be restored"));
    }

    let groups: Vec<_> = regions.into_iter().chain([(GLOBAL.to_owned(), global)]).collect();
    manifest.groups = groups.iter().map(|(name, _)| name.clone()).collect();
    let mut writer = Writer::create(destination, manifest)?;
    for (name, mut group) in groups {
        for frame in group.frames() {
            let (frame, kind) = frame
                .map_err(|error| Failed::new(Exit::Failed, format!("group {name}: {error}")))?;
            writer.push(&name, &frame, kind.records())?;
        }
    }
    let summary = writer.finish()?;
    warn(
        "the newest entries may be missing: this backup has only what these nodes had received. \
         After a restore, check recent changes to resources and API keys",
    );
    Ok(summary)
}

/// An open copy of a data directory.
struct Source {
    /// The original directory.
    path: PathBuf,
    stopped: Stopped,
    /// It must be the last field, so that the files are closed before they are deleted.
    copy: DataCopy,
}

impl Source {
    fn open(path: &Path, temporary_dir: &Path, allow_partial: bool) -> Result<Self, Failed> {
        Stopped::check(path)?;
        let copy = copy(path, temporary_dir, allow_partial)?;
        let stopped = Stopped::open(copy.path())
            .map_err(|Failed { exit, text }| Failed::new(exit, of_original(&text, &copy, path)))?;
        Ok(Self { path: path.to_owned(), stopped, copy })
    }

    fn unreadable(&self, error: &OpenError) -> Failed {
        let exit = if error.is_damaged() { Exit::Data } else { Exit::Failed };
        let text = of_original(&error.to_string(), &self.copy, &self.path);
        // A recovery has no cluster in which a node could be replaced.
        let cause = [". This node must not vote", ". Replace this node"]
            .iter()
            .find_map(|advice| text.split_once(advice))
            .map_or(text.as_str(), |(cause, _)| cause);
        Failed::new(exit, format!("{}: {cause}", self.path.display()))
    }
}

/// Copies a directory, and warns about the parts that the disk cannot read.
fn copy(path: &Path, temporary_dir: &Path, allow_partial: bool) -> Result<DataCopy, Failed> {
    let on_bad_sector = if allow_partial { OnBadSector::FillWithZeros } else { OnBadSector::Fail };
    let copy = DataCopy::new(path, temporary_dir, on_bad_sector).map_err(|error| {
        let mut failed = of_data(&error);
        if let ratequeue_storage::OpenError::Io { path: file, source } = &error
            && is_bad_sector(source)
            && file.starts_with(path)
            && !allow_partial
        {
            failed.text += SALVAGE_HINT;
        }
        failed
    })?;
    for (file, bytes) in copy.unreadable() {
        let file = file.display();
        warn(&format!("{file}: {bytes} bytes are unreadable (I/O error), and count as corrupt"));
    }
    Ok(copy)
}

/// Makes a message name the original directory instead of its copy.
fn of_original(text: &str, copy: &DataCopy, original: &Path) -> String {
    text.replace(&copy.path().display().to_string(), &original.display().to_string())
}

/// Copies and opens each directory once.
fn open_all(
    directories: &[PathBuf],
    temporary_dir: &Path,
    allow_partial: bool,
) -> Result<Vec<Source>, Failed> {
    let mut seen = BTreeSet::new();
    let is_new = |path: &&PathBuf| seen.insert(path.canonicalize().unwrap_or((*path).clone()));
    directories
        .iter()
        .filter(is_new)
        .map(|path| Source::open(path, temporary_dir, allow_partial))
        .collect()
}

/// Returns a manifest without groups, after checking that the nodes belong to one cluster.
fn manifest_of(nodes: &[Source]) -> Result<Manifest, Failed> {
    let mut identities =
        nodes.iter().filter_map(|node| Some((&node.path, node.stopped.data.identity()?)));
    let Some((first_path, first)) = identities.next() else {
        return Err(Failed::new(Exit::Usage, "--data names no initialized node"));
    };
    if let Some((path, other)) = identities.find(|(_, other)| other.cluster_id != first.cluster_id)
    {
        let text = format!(
            "{} and {} belong to different clusters ({} and {})",
            first_path.display(),
            path.display(),
            first.cluster_id,
            other.cluster_id
        );
        return Err(Failed::new(Exit::Usage, text));
    }
    Ok(Manifest::new(&first.cluster_name, &first.cluster_id, unix_ms(), Vec::new()))
}

/// A group's state as one directory has it.
struct Candidate<'a> {
    node: &'a Source,
    last: LogId,
    state: GroupBackup,
    /// The corruption, if the state was salvaged.
    corruption: Option<String>,
}

/// Rebuilds a group's state from the most up-to-date of the nodes that can be read, or with
/// `allow_partial` salvaged.
fn rebuild(nodes: &[Source], group: &str, allow_partial: bool) -> Result<GroupBackup, Failed> {
    let name = GroupName::new(group).map_err(|error| Failed::new(Exit::Data, error.to_string()))?;
    let mut errors = Vec::new();
    let members = nodes.iter().filter(|node| node.stopped.groups.iter().any(|own| own == group));
    let candidates = members.filter_map(|node| {
        read(node, &name, allow_partial).map_err(|error| errors.push(error)).ok().flatten()
    });
    let newest = candidates.max_by_key(|found| (found.last, found.corruption.is_none()));

    let Some(Candidate { node, last, state, corruption }) = newest else {
        let text =
            format!("no directory has the data of group {group}: add --data for one of its nodes");
        let mut failed = errors.pop().unwrap_or_else(|| Failed::new(Exit::Failed, text));
        if failed.exit == Exit::Data && !allow_partial {
            failed.text += SALVAGE_HINT;
        }
        return Err(failed);
    };
    let path = node.path.display();
    for error in errors {
        warn(&format!("using {path} for group {group} instead of {}", error.text));
    }
    if let Some(corruption) = corruption {
        warn(&format!(
            "salvaged group {group} up to entry {}; any later entries are lost: {corruption}",
            last.index
        ));
    }
    Ok(state)
}

/// Reads a group from one directory. Returns `None` if the group is empty there.
fn read<'a>(
    node: &'a Source,
    group: &GroupName,
    allow_partial: bool,
) -> Result<Option<Candidate<'a>>, Failed> {
    let Stopped { data, store, .. } = &node.stopped;
    let log_dir = data.log_dir(group);
    let replayed = Replay::open(&log_dir, store, group.clone())
        .and_then(|replay| Ok((replay.last(), GroupBackup::replayed(replay)?)));
    match replayed {
        Ok((last, state)) => Ok(last.map(|last| Candidate { node, last, state, corruption: None })),
        Err(error @ OpenError::Damaged { .. }) if allow_partial => {
            let corruption = node.unreadable(&error);
            let salvaged = GroupBackup::salvaged(&log_dir, store, group.clone());
            let Some((state, last)) = salvaged.map_err(|error| node.unreadable(&error))? else {
                return Err(corruption);
            };
            Ok(Some(Candidate { node, last, state, corruption: Some(corruption.text) }))
        }
        Err(error) => Err(node.unreadable(&error)),
    }
}
