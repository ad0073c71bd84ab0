//! Builds a backup from the data directories of stopped nodes.
//!
//! Each group is rebuilt from the directory with the most up-to-date log, by Raft's own rule. The
//! log is replayed to its end, because a node learns late that an entry is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ratequeue_raft::{GroupBackup, Replay};
use ratequeue_storage::GroupName;

use super::destination::Destination;
use super::omit_region;
use super::writer::{Summary, Writer};
use crate::auth::keyring::unix_ms;
use crate::backup::{Manifest, placements, reconcile};
use crate::cli::output::warn;
use crate::cli::verify_log::Stopped;
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// Backs up the groups in these data directories.
pub fn back_up(
    directories: &[PathBuf],
    destination: Destination,
    allow_partial: bool,
) -> Result<Summary, Failed> {
    let nodes = open_all(directories)?;
    let mut manifest = manifest_of(&nodes)?;
    let mut global = rebuild(&nodes, GLOBAL)?;

    // A region without resources has nothing to lose, so it needs no directory.
    let mut names = placements(global.state());
    names.extend(nodes.iter().flat_map(|node| node.groups.clone()));
    names.remove(GLOBAL);
    let mut regions = BTreeMap::new();
    for region in names {
        match rebuild(&nodes, &region) {
            Ok(group) => drop(regions.insert(region, group)),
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

/// Opens and locks each directory once.
fn open_all(directories: &[PathBuf]) -> Result<Vec<Stopped>, Failed> {
    let mut seen = BTreeSet::new();
    let is_new = |path: &&PathBuf| seen.insert(path.canonicalize().unwrap_or((*path).clone()));
    directories.iter().filter(is_new).map(|path| Stopped::open(path)).collect()
}

/// Returns a manifest without groups, after checking that the nodes belong to one cluster.
fn manifest_of(nodes: &[Stopped]) -> Result<Manifest, Failed> {
    let mut identities =
        nodes.iter().filter_map(|node| Some((node.data.path(), node.data.identity()?)));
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

/// Rebuilds a group's state from the most up-to-date of the nodes that can be read.
fn rebuild(nodes: &[Stopped], group: &str) -> Result<GroupBackup, Failed> {
    let name = GroupName::new(group).map_err(|error| Failed::new(Exit::Data, error.to_string()))?;
    let mut newest: Option<(&Path, Replay)> = None;
    let mut errors = Vec::new();
    for node in nodes.iter().filter(|node| node.groups.iter().any(|own| own == group)) {
        let path = node.data.path();
        match Replay::open(&node.data.log_dir(&name), &node.store, name.clone()) {
            Ok(replay) => {
                if replay.last() > newest.as_ref().and_then(|(_, newest)| newest.last()) {
                    newest = Some((path, replay));
                }
            }
            Err(error) => errors.push(unreadable(path, &error)),
        }
    }

    let Some((path, replay)) = newest else {
        let text =
            format!("no directory has the data of group {group}: add --data for one of its nodes");
        return Err(errors.pop().unwrap_or_else(|| Failed::new(Exit::Failed, text)));
    };
    for error in errors {
        warn(&format!("using {} for group {group} instead of {}", path.display(), error.text));
    }
    GroupBackup::replayed(replay).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, error: &ratequeue_raft::OpenError) -> Failed {
    let exit = if error.is_damaged() { Exit::Data } else { Exit::Failed };
    Failed::new(exit, format!("{}: {error}", path.display()))
}
