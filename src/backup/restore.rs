//! Initializes a node's data directory from a backup. All nodes must produce the same state, so
//! this code must not use a clock or randomness.

use std::fs::File;
use std::io::{self, BufReader};
use std::ops::Bound;
use std::path::Path;

use ratequeue_limiter::{
    ApiKey, BadName, Command, Condition, DeleteResource, LEVEL_RESTORES, NamePattern, Placement,
    RegionRemoval, RequestId, ResourceName, State, next_epoch,
};
use ratequeue_raft::{BackupReadError, GroupBackup, InitialMembers, RestoreGroupError};
use ratequeue_storage::{
    DataDir, GroupName, InvalidGroupName, LostDays, StateError, StateOptions, StateStore,
};

use super::file::{BackupFile, Damaged, Manifest};
use crate::config::GLOBAL;

/// Resources read per page.
const PIECE: usize = 1_000;
const DAY_US: u64 = 24 * 60 * 60 * 1_000_000;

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
    /// The backup lacks the region that is to be restored.
    #[error("{file} does not have region {region}, only {others:?}")]
    NoRegion { file: String, region: String, others: Vec<String> },
    /// An I/O error in the data directory.
    #[error("data directory: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Name(#[from] InvalidGroupName),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Begin(#[from] RestoreGroupError),
    /// A generated request id, or the name of a region, is invalid.
    #[error(transparent)]
    Request(#[from] BadName),
    /// The restore panicked.
    #[error("the restore has failed: {0}")]
    Panicked(String),
}

impl RestoreError {
    /// Returns true if the backup is at fault rather than the machine.
    pub fn is_about_data(&self) -> bool {
        matches!(self, Self::Backup { .. } | Self::Copy { .. } | Self::NoRegion { .. })
    }
}

/// Initializes a node's regional and global groups. Log indexes, lease numbers and fencing tokens
/// continue from at least `first`, which is the Unix time of the restore in microseconds. Blocks.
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
    let (mut highest, mut oldest_day) = (0, i32::MAX);
    let (manifest, _) = read(backup, |group, copied| {
        highest = highest.max(copied.highest_number());
        // A survivor's directory can be much older than the backup that was made from it.
        oldest_day = oldest_day.min(copied.state().usage_day().unwrap_or(i32::MAX));
        if group == region {
            own = copied;
        } else if group == GLOBAL {
            global = copied;
        }
    })?;

    let today = i32::try_from(first / DAY_US).unwrap_or(i32::MAX);
    let lost = LostDays { from: oldest_day.min(manifest.day()), to: today.max(manifest.day()) };
    let first = if first > highest { first } else { next_epoch(highest) };
    own.state_mut().begin_epoch(first);
    global.state_mut().begin_epoch(first);
    delete_foreign(own.state_mut(), global.state(), region, first)?;
    record_missing(global.state_mut(), &manifest, first)?;

    data.remove_partial_restore()?;
    let (store, _) = StateStore::open(data.state_dir(), StateOptions::default())?;
    let [of_region, of_global] = founders;
    for (copy, group, founders) in [(own, region, of_region), (global, GLOBAL, of_global)] {
        copy.restore_group(&store, &data.log_dir(&GroupName::new(group)?), founders, first)?;
    }
    store.close();
    data.write_lost_days(lost)?;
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

/// Records the regions that a partial backup lacks as removed, so that usage reports warn of them.
fn record_missing(global: &mut State, manifest: &Manifest, index: u64) -> Result<(), BadName> {
    // The rules of an earlier level have no such record.
    if global.feature_level() < LEVEL_RESTORES {
        return Ok(());
    }
    for region in &manifest.missing_regions {
        let removal = RegionRemoval { region: Placement::new(region)?, day: manifest.day() };
        global.apply(index, global.now(), vec![Command::RecordRemoval(removal)]);
    }
    Ok(())
}

/// The name of a resource or a template, and the `match` of a template that has one.
pub type Definition = (ResourceName, Option<NamePattern>);

/// Lists a group's templates, and then its resources. An instance has no entry in the catalog, and
/// stays or goes with its template.
pub(super) fn definitions(state: &State) -> Vec<Definition> {
    let (mut page, mut from) = (state.templates(None, usize::MAX), Bound::Unbounded);
    let mut found = Vec::new();
    loop {
        let own = page.into_iter().filter(|view| view.template.is_none());
        found.extend(own.map(|view| (view.name, view.pattern)));
        page = state.resources(from.as_ref(), PIECE);
        let Some(last) = page.last() else { return found };
        from = Bound::Excluded(last.name.clone());
    }
}

/// Deletes the templates and resources that the catalog does not place in this region.
fn delete_foreign(
    state: &mut State,
    catalog: &State,
    region: &str,
    index: u64,
) -> Result<(), RestoreError> {
    let mut foreign = definitions(state);
    foreign
        .retain(|(name, _)| catalog.claim(name).is_none_or(|it| it.placement.as_str() != region));
    for (nth, (resource, _)) in foreign.into_iter().enumerate() {
        let request = RequestId::new(&format!("restore-{index}-{nth}"))?;
        let force = resource.is_template();
        let delete =
            DeleteResource { request, resource, condition: Condition::Any, force, scope: None };
        state.apply(index, state.now(), vec![Command::DeleteResource(delete)]);
    }
    Ok(())
}
