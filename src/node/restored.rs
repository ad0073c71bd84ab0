//! Restores a node at startup. The backup stays in the data directory until all nodes of the new
//! cluster have agreed on it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use ratequeue_api::cluster::{Founding, NodeView, Restored};
use ratequeue_raft::InitialMembers;
use ratequeue_storage::{DataDir, OpenError};

use super::regions::{FOUNDING, address};
use super::{StartError, initial_voters};
use crate::backup::{self, RestoreError};
use crate::config::ClusterFile;

/// Returns the backup in a data directory, if there is one.
///
/// # Errors
/// If it cannot be read.
pub fn found(data: &DataDir) -> Result<Option<Restored>, StartError> {
    let path = data.restored();
    if !path.try_exists().map_err(|error| unreadable(path.clone(), error))? {
        return Ok(None);
    }
    let checksum = backup::checksum_of(&path).map_err(|error| unreadable(path, error))?;
    Ok(Some(Restored { checksum, first_number: 0 }))
}

/// Checks that the cluster has every region of the pending backup, whose resources would otherwise
/// be dropped.
///
/// # Errors
/// If a region is missing, or the backup cannot be read.
pub fn check_regions(data: &DataDir, cluster: &ClusterFile) -> Result<(), StartError> {
    let path = data.restored();
    let manifest = backup::manifest_of(&path)
        .map_err(|why| RestoreError::Backup { file: path.display().to_string(), why })?;
    let missing = manifest.regions().find(|region| !cluster.regions.contains_key(*region));
    missing.map_or(Ok(()), |region| Err(StartError::MissingRegion(region.to_owned())))
}

/// Returns the current Unix time in microseconds, from which restored counters continue. No cluster
/// issues more than one number per microsecond, so this is ahead of any earlier restore.
pub fn first_number() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or_default()
}

/// Restores a pending backup before the groups are opened, starting over after an interrupted
/// attempt.
///
/// # Errors
/// If the backup is corrupt, or is not the one that the cluster agreed on.
pub async fn begin(
    data: &Arc<DataDir>,
    founding: Option<Founding>,
    region: &str,
) -> Result<(), StartError> {
    let Some(found) = found(data)? else {
        // The backup may just have been removed. Sync, so that a power failure cannot bring it
        // back.
        let is_settled = founding.is_none_or(|founding| founding.restored.is_none());
        let settled = if is_settled { Ok(()) } else { data.settle() };
        return settled.map_err(|error| unreadable(data.restored(), error));
    };
    let is_meant = |restored: &&Restored| restored.checksum == found.checksum;
    let Some(founding) = founding else { return Err(StartError::OtherBackup) };
    let Some(Restored { first_number, .. }) = founding.restored.as_ref().filter(is_meant) else {
        return Err(StartError::OtherBackup);
    };

    let (data, region, first) = (Arc::clone(data), region.to_owned(), *first_number);
    let founders = founders(&founding, &region);
    let beginning = tokio::task::spawn_blocking(move || {
        backup::begin(&data.restored(), &region, founders, first, &data)
    });
    let panicked = |error: tokio::task::JoinError| RestoreError::Panicked(error.to_string());
    Ok(beginning.await.map_err(panicked)??)
}

/// Returns the initial members of a node's two groups. With several nodes they are marked as
/// bootstrapping until all are present.
fn founders(founding: &Founding, region: &str) -> [InitialMembers; 2] {
    let of_region = founding.nodes.iter().filter(|node| node.region == region);
    let voters = of_region.map(|node| (node.id, address(node))).collect();
    let of_region = InitialMembers { voters, ..InitialMembers::default() };

    let ids = initial_voters(founding);
    let member = |node: &NodeView| {
        let mut address = address(node);
        if founding.nodes.len() > 1 {
            address.0 += " ";
            address.0 += FOUNDING;
        }
        (node.id, address)
    };
    let (voters, learners) =
        founding.nodes.iter().map(member).partition(|(id, _)| ids.contains(id));
    [of_region, InitialMembers { voters, learners }]
}

pub(super) fn unreadable(path: PathBuf, source: io::Error) -> StartError {
    OpenError::Io { path, source }.into()
}
