//! Brings a region back into a running cluster, as the join of a node that holds its backup. See
//! `docs/internals/decisions/0090-restore-one-region.md`.
//!
//! ```text
//!  record_lost     the global leader notes each old node as it is removed
//!  check           it admits the new node once the region is empty and those nodes are silent
//!  step            the new node reconciles the region's names, records the restore, and serves
//!  reject_retired  from then on, every node rejects the old ones
//! ```

mod names;
mod templates;

use futures::future::join_all;
use ratequeue_api::cluster::NodeView;
use ratequeue_limiter::{
    BadName, Command, LEVEL_RESTORES, LostNode, NameSample, Placement, Refusal, RegionRestore,
    ResourceName, State,
};
use ratequeue_raft::{Group, NodeId};

use super::book::AddressBook;
use super::survey::response_timeout;
use super::{Refused, region, removal};
use crate::backup::RestoreError;
use crate::node::peer_calls::{PeerAnswer, PeerCall, PeerError, RestoreStatus};
use crate::node::{Member, Node};
use crate::telemetry::notices::date_of_day;

/// A reason why a region cannot be restored now, or why a node cannot join it.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "node {node} has a backup of region {region}, which still has the nodes {others:?}. To \
         restore the region, stop those and run `ratequeue cluster remove-node --id N --shrink \
         --discard-usage` for each. To add an ordinary node, give it an empty data directory"
    )]
    HasNodes { node: NodeId, region: String, others: Vec<NodeId> },
    #[error(
        "the old nodes {nodes:?} of region {region} still respond: stop them, make sure that they \
         stay off, and retry"
    )]
    StillRunning { region: String, nodes: Vec<NodeId> },
    #[error(
        "the cluster has no record of the old nodes of region {0}, and so could not keep them \
         out: they were removed below feature level {LEVEL_RESTORES}. Restore the whole cluster \
         from the backup instead"
    )]
    UnknownNodes(String),
    #[error(
        "node {0} belonged to a region that was lost, and its id cannot be used again: give the \
         node a new id and an empty data directory"
    )]
    OldId(NodeId),
    #[error(
        "the restore has stopped, because template {template} and its instances' usage would be \
         lost. These names conflict with it: {conflicts}. Delete them and repeat this command, or \
         give the template up with `--drop-template {template}`"
    )]
    TemplateConflict { template: String, conflicts: String },
    #[error("template {0} has lost its reservation, and is reserved again")]
    TemplateReleased(String),
    /// An obstacle as the node with the backup describes it.
    #[error("{0}")]
    Reported(String),
    #[error("the restore cannot continue yet: {0:?}")]
    Rejected(Refusal),
    #[error(transparent)]
    Backup(#[from] RestoreError),
    #[error(transparent)]
    Name(#[from] BadName),
}

/// Records a node that leaves without its regional group.
pub(super) async fn record_lost(member: &Member, node: &NodeView) -> Result<(), Refused> {
    if member.global.level() >= LEVEL_RESTORES
        && let Ok(region) = Placement::new(&node.region)
    {
        let lost = LostNode { id: node.id, region, peer: node.peer.clone() };
        member.global.submit_local(Command::RecordLostNode(lost)).await?;
    }
    Ok(())
}

/// Logs the names that a lost region had, for an operator who has to create them again.
pub(super) async fn log_names(member: &Member, region: &Placement) {
    for resource in names::missing(member, region, &[]).await.iter().map(describe) {
        tracing::info!(resource, %region, "removed with its region");
    }
}

/// Keeps the old nodes of a restored region from joining again.
pub(super) fn check_id(member: &Member, new: &NodeView) -> Result<(), Obstacle> {
    let is_retired = member.global.read(|state| state.retired_nodes().contains(&new.id));
    if is_retired { Err(Obstacle::OldId(new.id)) } else { Ok(()) }
}

/// Asks a node that has just responded whether it holds a backup of its region.
pub(super) async fn has_backup(
    node: &Node,
    member: &Member,
    new: &NodeView,
) -> Result<bool, PeerError> {
    let call = PeerCall::RestoresRegion;
    let answer = member.regions.call_node(new, &call, response_timeout(node)).await?;
    let PeerAnswer::RestoresRegion(has_backup) = answer else { return Err(PeerError::Failed) };
    Ok(has_backup)
}

/// Checks that a node with a backup can become the only node of its region.
pub(super) async fn check(
    node: &Node,
    member: &Member,
    book: &AddressBook,
    new: &NodeView,
) -> Result<(), Obstacle> {
    let region = new.region.clone();
    let others: Vec<NodeId> = book.region(&region).into_iter().collect();
    if !others.is_empty() {
        return Err(Obstacle::HasNodes { node: new.id, region, others });
    }
    let lost = member.global.read(|state| state.lost_nodes(&region));
    if lost.is_empty() {
        return Err(Obstacle::UnknownNodes(region));
    }
    if lost.iter().any(|old| old.id == new.id) {
        return Err(Obstacle::OldId(new.id));
    }
    check_silent(node, member, book, &region).await
}

/// Checks that no old node of a region responds to this one.
async fn check_silent(
    node: &Node,
    member: &Member,
    book: &AddressBook,
    region: &str,
) -> Result<(), Obstacle> {
    let mut lost = member.global.read(|state| state.lost_nodes(region));
    // Such an id has been given to a node of another region since.
    lost.retain(|old| book.get(old.id).is_none());
    let probes = lost.iter().map(async |old| {
        let probing = member.regions.peers()?.probe(old.id, &old.peer);
        tokio::time::timeout(response_timeout(node), probing).await.ok()?.ok().map(|()| old.id)
    });
    let nodes: Vec<NodeId> = join_all(probes).await.into_iter().flatten().collect();
    if nodes.is_empty() {
        return Ok(());
    }
    Err(Obstacle::StillRunning { region: region.to_owned(), nodes })
}

/// Completes the restore on the node with the backup, once its join is recorded. Every part can be
/// repeated after a crash.
pub(super) async fn step(node: &Node, member: &Member) -> Result<Option<String>, Refused> {
    let (id, name) = (node.options.id, member.region.name());
    if !region::is_first(id, name, &AddressBook::of(&member.global.members_applied())) {
        return Ok(None);
    }
    member.region.read_barrier().await?;
    member.global.read_barrier().await?;
    let book = AddressBook::of(&member.global.members_applied());
    if !region::is_first(id, name, &book) {
        return Ok(None);
    }
    // An old node that is partitioned from the global leader may still be visible from here.
    check_silent(node, member, &book, name).await?;

    let region = Placement::new(name).map_err(Obstacle::from)?;
    templates::check(node, member, &region)?;
    let (backup_day, definitions) = node.region_backup().await.map_err(Obstacle::from)?;
    let names = names::reconcile(node, member, &region, &definitions).await?;
    let (dropped, missing) = (NameSample::of(&names.dropped), NameSample::of(&names.missing));
    let day = removal::today();
    let restore = RegionRestore { region, node: id, backup_day, day, dropped, missing };
    let index = submit(&member.global, Command::RecordRestore(Box::new(restore))).await?;
    member.global.wait_applied(index).await?;

    for resource in names.dropped.iter().map(describe) {
        tracing::warn!(resource, "not restored: it was deleted, or recreated elsewhere");
    }
    for resource in names.missing.iter().map(describe) {
        tracing::warn!(resource, "not restored: it is newer than the backup");
    }
    node.finish_region_restore().await.map_err(Obstacle::from)?;
    Ok(Some(format!("region {name} is restored")))
}

/// Submits a command that must succeed, and returns its log index.
async fn submit(group: &Group, command: Command) -> Result<u64, Refused> {
    let applied = group.submit(command).await?;
    applied.outcome.map_err(Obstacle::Rejected)?;
    Ok(applied.index)
}

/// Has the peer link reject the old nodes of restored regions.
pub(super) fn reject_retired(member: &Member) {
    let mut retired = member.global.read(|state| state.retired_nodes().to_vec());
    // Before the restore, such an id may have been given to a node of another region.
    retired.retain(|id| member.global.address_of(*id).is_none());
    if let Some(peers) = member.regions.peers() {
        peers.set_retired(retired.into_iter().collect());
    }
}

/// Returns the state of the restore on this node, as of the current catalog.
pub async fn own_status(node: &Node) -> RestoreStatus {
    let mut obstacle = None;
    if let Some(member) = node.member().filter(|_| node.restores_region())
        && let Ok(region) = Placement::new(member.region.name())
        && member.global.read_barrier().await.is_ok()
    {
        obstacle = templates::check(node, member, &region).err().map(|it| it.to_string());
    }
    let returned: Vec<_> = node.restored_templates.lock().returned.iter().cloned().collect();
    RestoreStatus { obstacle, returned: NameSample::of(&returned) }
}

/// Asks a region's first node for the state of its restore.
async fn status(node: &Node, member: &Member, new: &NodeView) -> Result<RestoreStatus, PeerError> {
    if new.id == node.options.id {
        return Ok(own_status(node).await);
    }
    let call = PeerCall::RestoreStatus;
    let answer = member.regions.call_node(new, &call, response_timeout(node)).await?;
    let PeerAnswer::RestoreStatus(status) = answer else { return Err(PeerError::Failed) };
    Ok(status)
}

/// Checks that a joining node does not wait for the operator to let its restore continue.
pub(super) async fn check_progress(
    node: &Node,
    member: &Member,
    book: &AddressBook,
    new: &NodeView,
) -> Result<(), Obstacle> {
    let is_lost = member.global.read(|state| !state.lost_nodes(&new.region).is_empty());
    if !is_lost || !region::is_first(new.id, &new.region, book) {
        return Ok(());
    }
    // The progress of the change shows a node that does not respond.
    let obstacle = status(node, member, new).await.ok().and_then(|status| status.obstacle);
    obstacle.map_or(Ok(()), |text| Err(Obstacle::Reported(text)))
}

/// Describes what a restore by this node has lost and brought back, as further lines of a response.
pub(super) async fn summary(
    node: &Node,
    member: &Member,
    new: &NodeView,
) -> Result<String, PeerError> {
    let is_own = |it: &&RegionRestore| it.node == new.id && it.region.as_str() == new.region;
    let find = |state: &State| state.restores().iter().rfind(is_own).cloned();
    let Some(RegionRestore { region, backup_day, dropped, missing, .. }) = member.global.read(find)
    else {
        return Ok(String::new());
    };
    let mut text = format!(
        "\nRegion {region} is restored from a backup of {}. Its usage since then is lost.",
        date_of_day(backup_day)
    );
    for (title, NameSample { count, first }) in [
        ("Not restored, because deleted or recreated elsewhere", dropped),
        ("Not restored, because newer than the backup", missing),
        (
            "Restored, although possibly deleted after the backup",
            status(node, member, new).await?.returned,
        ),
    ] {
        let mut names: Vec<String> = first.iter().map(describe).collect();
        let more = count.saturating_sub(first.len() as u64);
        names.extend((more > 0).then(|| format!("{more} more in the log of node {}", new.id)));
        if count > 0 {
            text += &format!("\n{title}: {}", names.join(", "));
        }
    }
    Ok(text)
}

fn describe(name: &ResourceName) -> String {
    if name.is_template() { format!("template {}", name.template_name()) } else { name.to_string() }
}
