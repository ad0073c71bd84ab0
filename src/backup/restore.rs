//! Writes what a node of a new cluster begins with. All nodes have to begin with the same, so
//! nothing here may depend on the machine: no clock, no chance.

use std::fs::File;
use std::io::{self, BufReader};
use std::ops::Bound;
use std::path::Path;

use ratequeue_limiter::{
    ApiKey, BadName, Command, Condition, DeleteResource, RequestId, ResourceName, State, next_epoch,
};
use ratequeue_raft::{BadCopy, Copied, Founders, NotBegun};
use ratequeue_storage::{
    DataDir, GroupName, InvalidGroupName, StateError, StateOptions, StateStore,
};

use super::file::{BackupFile, Damaged, Manifest};
use crate::config::GLOBAL;

/// Resources that are looked at in one piece.
const PIECE: usize = 1_000;

/// Why a node does not begin with a backup.
#[derive(Debug, thiserror::Error)]
pub enum NotRestored {
    /// The backup cannot be read.
    #[error("{file}: {why}")]
    Backup {
        file: String,
        #[source]
        why: Damaged,
    },
    /// The copy of a group cannot be used.
    #[error("{file}: the copy of group {group}: {why}")]
    Copy {
        file: String,
        group: String,
        #[source]
        why: BadCopy,
    },
    /// The system refuses something in the data folder.
    #[error("the data folder: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Name(#[from] InvalidGroupName),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Begin(#[from] NotBegun),
    /// A request that the restore makes has no name.
    #[error(transparent)]
    Request(#[from] BadName),
    /// It panicked.
    #[error("the restore has failed: {0}")]
    Panicked(String),
}

impl NotRestored {
    /// Whether the backup is at fault, and not the machine.
    pub fn is_about_data(&self) -> bool {
        matches!(self, Self::Backup { .. } | Self::Copy { .. })
    }
}

/// Writes what both groups of a node begin with: that of its region, and the global one. Numbers go
/// on from `first` at the least. Blocks.
///
/// # Errors
/// [`NotRestored`]. The backup is still there then, and all can be done again.
pub fn begin(
    backup: &Path,
    region: &str,
    founders: [Founders; 2],
    first: u64,
    data: &DataDir,
) -> Result<(), NotRestored> {
    let (mut own, mut global) =
        (Copied::empty(GroupName::new(region)?), Copied::empty(GroupName::new(GLOBAL)?));
    let mut highest = 0;
    read(backup, |group, copied| {
        highest = highest.max(copied.highest_number());
        if group == region {
            own = copied;
        } else if group == GLOBAL {
            global = copied;
        }
    })?;

    let first = if first > highest { first } else { next_epoch(highest) };
    own.state_mut().begin_epoch(first);
    global.state_mut().begin_epoch(first);
    delete_foreign(own.state_mut(), global.state(), region, first)?;

    data.begin_anew()?;
    let (store, _) = StateStore::open(data.state_dir(), StateOptions::default())?;
    let [of_region, of_global] = founders;
    for (copy, group, founders) in [(own, region, of_region), (global, GLOBAL, of_global)] {
        copy.begin_group(&store, &data.log_dir(&GroupName::new(group)?), founders, first)?;
    }
    store.close();
    Ok(data.has_begun()?)
}

/// Reads a whole backup; `each` is given every group as it comes, before it is known whether the
/// rest is as it was written. Gives the first line and the checksum. Blocks.
///
/// # Errors
/// [`NotRestored::Backup`] or [`NotRestored::Copy`].
pub fn read(
    path: &Path,
    mut each: impl FnMut(&str, Copied),
) -> Result<(Manifest, String), NotRestored> {
    let shown = path.display().to_string();
    let damaged = |why: Damaged| NotRestored::Backup { file: shown.clone(), why };
    let file = File::open(path).map_err(|error| damaged(error.into()))?;
    let (mut backup, manifest) = BackupFile::open(BufReader::new(file)).map_err(damaged)?;

    for name in &manifest.groups {
        let copied = Copied::read(GroupName::new(name.clone())?, || {
            let frame = backup.frame()?;
            let missing = || io::Error::new(io::ErrorKind::UnexpectedEof, "it is missing");
            if frame.is_empty() { Err(missing()) } else { Ok(frame) }
        });
        let copied = copied.map_err(|why| {
            let (file, group) = (shown.clone(), name.clone());
            NotRestored::Copy { file, group, why }
        })?;
        each(name, copied);
    }
    let checksum = backup.verify().map_err(damaged)?;
    Ok((manifest, checksum))
}

/// Returns the API keys that a cluster restored from this copy of the global group accepts at
/// `now_ms`. They include keys that were revoked after the backup was taken.
pub fn valid_keys(global: &Copied, now_ms: u64) -> Vec<ApiKey> {
    let mut keys = global.state().api_keys(None, usize::MAX);
    keys.retain(|key| !key.has_ended(now_ms));
    keys
}

/// Deletes the resources of a region that the catalog does not have there.
fn delete_foreign(
    state: &mut State,
    catalog: &State,
    region: &str,
    index: u64,
) -> Result<(), NotRestored> {
    let is_here = |name: &ResourceName| {
        catalog.claim(name).is_some_and(|claim| claim.placement.as_str() == region)
    };
    let mut after: Option<ResourceName> = None;
    loop {
        let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let names = state.resources(from, PIECE).into_iter().map(|view| view.name);
        let names: Vec<ResourceName> = names.collect();
        let Some(last) = names.last().cloned() else { return Ok(()) };
        for resource in names.into_iter().filter(|name| !is_here(name)) {
            let request = RequestId::new(&format!("restore-{index}-{}", state.resources_len()))?;
            let condition = Condition::Any;
            let delete = DeleteResource { request, resource, condition };
            state.apply(index, state.now(), vec![Command::DeleteResource(delete)]);
        }
        after = Some(last);
    }
}
