//! One region of a backup, from which a node brings that region back into a running cluster.

use std::path::Path;

use ratequeue_limiter::next_epoch;
use ratequeue_raft::{BackupReadError, GroupBackup, InitialMembers};
use ratequeue_storage::{DataDir, GroupName, StateOptions, StateStore};

use super::file::Manifest;
use super::restore::{Definition, RestoreError, definitions, read};

/// A region's group, as a backup has it.
#[derive(Debug)]
pub struct RegionBackup {
    pub manifest: Manifest,
    pub checksum: String,
    group: GroupBackup,
}

impl RegionBackup {
    /// Verifies a whole backup, and returns one region of it. Blocks.
    ///
    /// # Errors
    /// If the backup is corrupt, or lacks the region.
    pub fn read(path: &Path, region: &str) -> Result<Self, RestoreError> {
        let mut found = None;
        let (manifest, checksum) = read(path, |name, group| {
            if name == region {
                found = Some(group);
            }
        })?;
        let Some(group) = found else {
            let (file, region) = (path.display().to_string(), region.to_owned());
            let others = manifest.regions().map(str::to_owned).collect();
            return Err(RestoreError::NoRegion { file, region, others });
        };
        Ok(Self { manifest, checksum, group })
    }

    /// Returns the UTC day from which usage may be missing. A survivor's directory can be much older
    /// than the backup that was made from it.
    pub fn day(&self) -> i32 {
        self.manifest.day().min(self.group.state().usage_day().unwrap_or(i32::MAX))
    }

    /// Lists the templates, and then the resources.
    pub fn definitions(&self) -> Vec<Definition> {
        definitions(self.group.state())
    }
}

/// Initializes a node's regional group from its pending backup, starting over after an interrupted
/// attempt. Log indexes, lease numbers and fencing tokens continue from at least `first`. Blocks.
///
/// # Errors
/// [`RestoreError`]. The backup then remains pending.
pub fn apply(
    data: &DataDir,
    region: &str,
    members: InitialMembers,
    first: u64,
) -> Result<(), RestoreError> {
    let path = data.pending_region();
    let mut group = RegionBackup::read(&path, region)?.group;
    let highest = group.highest_number();
    let first = if first > highest { first } else { next_epoch(highest) };
    group.state_mut().prepare_to_rejoin(first).map_err(|why| RestoreError::Copy {
        file: path.display().to_string(),
        group: region.to_owned(),
        why: BackupReadError::Damaged(why.to_string()),
    })?;

    data.remove_partial_restore()?;
    let (store, _) = StateStore::open(data.state_dir(), StateOptions::default())?;
    group.restore_group(&store, &data.log_dir(&GroupName::new(region)?), members, first)?;
    store.close();
    Ok(data.mark_region_applied()?)
}
