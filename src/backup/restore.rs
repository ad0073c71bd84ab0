//! Initializes a node's data directory from a backup. All nodes must produce the same state, so
//! this code must not use a clock or randomness.

use std::fs::File;
use std::io::{self, BufReader};
use std::ops::Bound;
use std::path::Path;

use ratequeue_limiter::{
    ApiKey, BadName, Command, Condition, DeleteResource, RequestId, ResourceView, State, next_epoch,
};
use ratequeue_raft::{BackupReadError, GroupBackup, InitialMembers, RestoreGroupError};
use ratequeue_storage::{
    DataDir, GroupName, InvalidGroupName, StateError, StateOptions, StateStore,
};

use super::file::{BackupFile, Damaged, Manifest};
use crate::config::GLOBAL;

/// Resources read per page.
const PIECE: usize = 1_000;

/// An error restoring a node from a backup.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error("{file}: {why}")]
    Backup {
        file: String,
        #[source]
        why: Damaged,
    },
    /// A group's data in the backup is unusable.
    #[error("{file}: group {group}: {why}")]
    Copy {
        file: String,
        group: String,
        #[source]
        why: BackupReadError,
    },
    /// An I/O error in the data directory.
    #[error("data directory: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Name(#[from] InvalidGroupName),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Begin(#[from] RestoreGroupError),
    /// A generated request id is invalid.
    #[error(transparent)]
    Request(#[from] BadName),
    /// The restore panicked.
    #[error("the restore has failed: {0}")]
    Panicked(String),
}

impl RestoreError {
    /// Returns true if the backup is at fault rather than the machine.
    pub fn is_about_data(&self) -> bool {
        matches!(self, Self::Backup { .. } | Self::Copy { .. })
    }
}

/// Initializes a node's regional and global groups. Log indexes, lease numbers and fencing tokens
/// continue from at least `first`. Blocks.
///
/// # Errors
/// [`RestoreError`]. The backup remains, so the restore can be repeated.
pub fn begin(
    backup: &Path,
    region: &str,
    founders: [InitialMembers; 2],
    first: u64,
    data: &DataDir,
) -> Result<(), RestoreError> {
    let (mut own, mut global) =
        (GroupBackup::empty(GroupName::new(region)?), GroupBackup::empty(GroupName::new(GLOBAL)?));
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

    data.remove_partial_restore()?;
    let (store, _) = StateStore::open(data.state_dir(), StateOptions::default())?;
    let [of_region, of_global] = founders;
    for (copy, group, founders) in [(own, region, of_region), (global, GLOBAL, of_global)] {
        copy.restore_group(&store, &data.log_dir(&GroupName::new(group)?), founders, first)?;
    }
    store.close();
    Ok(data.finish_restore()?)
}

/// Reads and verifies a backup, and returns its manifest and checksum. `each` receives every group
/// before the file's checksum is verified. Blocks.
///
/// # Errors
/// [`RestoreError::Backup`] or [`RestoreError::Copy`].
pub fn read(
    path: &Path,
    mut each: impl FnMut(&str, GroupBackup),
) -> Result<(Manifest, String), RestoreError> {
    let shown = path.display().to_string();
    let damaged = |why: Damaged| RestoreError::Backup { file: shown.clone(), why };
    let file = File::open(path).map_err(|error| damaged(error.into()))?;
    let (mut backup, manifest) = BackupFile::open(BufReader::new(file)).map_err(damaged)?;

    for name in &manifest.groups {
        let copied = GroupBackup::read(GroupName::new(name.clone())?, || {
            let frame = backup.frame()?;
            let missing = || io::Error::new(io::ErrorKind::UnexpectedEof, "its data is missing");
            if frame.is_empty() { Err(missing()) } else { Ok(frame) }
        });
        let copied = copied.map_err(|why| {
            let (file, group) = (shown.clone(), name.clone());
            RestoreError::Copy { file, group, why }
        })?;
        each(name, copied);
    }
    let checksum = backup.verify().map_err(damaged)?;
    Ok((manifest, checksum))
}

/// Returns the API keys that a cluster restored from this copy of the global group accepts at
/// `now_ms`. They include keys that were revoked after the backup was taken.
pub fn valid_keys(global: &GroupBackup, now_ms: u64) -> Vec<ApiKey> {
    let mut keys = global.state().api_keys(None, usize::MAX);
    keys.retain(|key| !key.has_ended(now_ms));
    keys
}

/// Deletes the templates and resources that the catalog does not place in this region. An instance
/// has no entry in the catalog, and stays or goes with its template.
fn delete_foreign(
    state: &mut State,
    catalog: &State,
    region: &str,
    index: u64,
) -> Result<(), RestoreError> {
    let is_foreign = |view: &ResourceView| {
        view.template.is_none()
            && catalog.claim(&view.name).is_none_or(|claim| claim.placement.as_str() != region)
    };
    let mut foreign = state.templates(None, usize::MAX);
    foreign.retain(is_foreign);
    let mut from = Bound::Unbounded;
    loop {
        let page = state.resources(from.as_ref(), PIECE);
        let Some(last) = page.last() else { break };
        from = Bound::Excluded(last.name.clone());
        foreign.extend(page.into_iter().filter(is_foreign));
    }

    for (nth, view) in foreign.into_iter().enumerate() {
        let request = RequestId::new(&format!("restore-{index}-{nth}"))?;
        let (resource, force) = (view.name, view.pattern.is_some());
        let delete =
            DeleteResource { request, resource, condition: Condition::Any, force, scope: None };
        state.apply(index, state.now(), vec![Command::DeleteResource(delete)]);
    }
    Ok(())
}
