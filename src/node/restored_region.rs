//! The backup that `ratequeue restore --region` has put into this node's data directory.
//!
//! It becomes the node's regional group when the node is adopted. The node serves nothing until
//! `cluster/restore/` has reconciled that group with the live cluster, and removed the backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ratequeue_limiter::ResourceName;
use ratequeue_raft::InitialMembers;
use ratequeue_storage::DataDir;

use super::regions::address;
use super::restored::{first_number, unreadable};
use super::{Node, StartError};
use crate::backup::region::{self, RegionBackup};
use crate::backup::{Definition, RestoreError, manifest_of};

/// The templates that need attention in the restore. A restart forgets them.
#[derive(Debug, Default)]
pub struct Templates {
    /// The templates that the operator has allowed the restore to give up.
    pub may_drop: BTreeSet<String>,
    /// The templates of the backup that the catalog no longer had.
    pub returned: BTreeSet<ResourceName>,
    /// The region's newer templates, whose `match` a template of the backup has taken back.
    pub replaced: BTreeSet<ResourceName>,
}

/// Returns true if a data directory has the backup of a region, applied or not.
pub(super) fn is_pending(data: &DataDir) -> Result<bool, StartError> {
    // The backup may just have been renamed or removed, which a power failure must not undo.
    data.settle().map_err(|error| unreadable(data.path().to_owned(), error))?;
    for path in [data.pending_region(), data.applied_region()] {
        if path.try_exists().map_err(|error| unreadable(path, error))? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Node {
    /// Returns true until the region that this node restores may serve.
    pub fn restores_region(&self) -> bool {
        self.restores_region.load(Ordering::Acquire)
    }

    /// Returns the cluster id in a backup that has not been applied, if there is one.
    ///
    /// # Errors
    /// If the backup cannot be read.
    pub fn cluster_of_backup(&self) -> Result<Option<String>, RestoreError> {
        let path = self.data.pending_region();
        if !path.try_exists()? {
            return Ok(None);
        }
        let corrupt = |why| RestoreError::Backup { file: path.display().to_string(), why };
        Ok(Some(manifest_of(&path).map_err(corrupt)?.cluster_id))
    }

    /// Makes a pending backup the regional group, with this node as its only voter.
    pub(super) async fn apply_region_backup(&self) -> Result<(), RestoreError> {
        if !self.data.pending_region().try_exists()? {
            return Ok(());
        }
        let voters = [(self.options.id, address(&self.options.own))].into();
        let members = InitialMembers { voters, ..InitialMembers::default() };
        self.with_data(|data, region| region::apply(data, region, members, first_number())).await
    }

    /// Returns the day and the definitions of the applied backup.
    ///
    /// # Errors
    /// If the backup cannot be read.
    pub async fn region_backup(&self) -> Result<(i32, Vec<Definition>), RestoreError> {
        self.with_data(|data, region| {
            let backup = RegionBackup::read(&data.applied_region(), region)?;
            Ok((backup.day(), backup.definitions()))
        })
        .await
    }

    /// Removes the backup, after which the node serves its region.
    ///
    /// # Errors
    /// On I/O errors.
    pub async fn finish_region_restore(&self) -> Result<(), RestoreError> {
        self.with_data(|data, _| Ok(data.remove_backups()?)).await?;
        self.restores_region.store(false, Ordering::Release);
        Ok(())
    }

    /// Runs blocking work on the data directory and the name of the region.
    async fn with_data<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DataDir, &str) -> Result<T, RestoreError> + Send + 'static,
    ) -> Result<T, RestoreError> {
        let (data, region) = (Arc::clone(&self.data), self.options.region.clone());
        let working = tokio::task::spawn_blocking(move || work(&data, &region));
        working.await.map_err(|error| RestoreError::Panicked(error.to_string()))?
    }
}
