//! Makes a restored region agree with the live catalog.
//!
//! While the region was away, any node could release its names and create them elsewhere. Such a
//! release may still be on its way, and it removes a reservation by its number. So the region first
//! gives each of its reservations a new number, and only then reads which names it has kept.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use ratequeue_limiter::{
    ClaimName, Command, Condition, DeleteResource, FenceClaims, Placement, RequestId, ResourceName,
};

use super::{Obstacle, submit, templates};
use crate::backup::Definition;
use crate::cluster::Refused;
use crate::node::catalog::needs_reservation;
use crate::node::{Member, Node};

/// Names per read, and commands in flight.
const BATCH: usize = 256;

/// The names that a restore cannot bring back.
pub struct Names {
    /// In the backup, but no longer reserved for the region.
    pub dropped: Vec<ResourceName>,
    /// Reserved for the region, but not in the backup. The sweep releases these reservations.
    pub missing: Vec<ResourceName>,
}

/// Deletes the definitions of the backup that the catalog no longer places in the region. It fails
/// rather than delete a template that the operator has not given up.
pub async fn reconcile(
    node: &Node,
    member: &Member,
    region: &Placement,
    definitions: &[Definition],
) -> Result<Names, Refused> {
    let is_kept = |definition: &&Definition| {
        member.global.read(|catalog| templates::is_reserved(catalog, region, definition))
    };
    raise_fence(member).await?;
    templates::reserve(node, member, region, definitions).await?;
    for (nth, batch) in definitions.chunks(BATCH).enumerate() {
        node.changes.show(Some(format!(
            "node {} has checked {} names",
            node.options.id,
            nth * BATCH
        )));
        let renewals = batch.iter().filter(is_kept).cloned().map(|(resource, pattern)| {
            let placement = region.clone();
            let claim = ClaimName { resource, placement, after: u64::MAX, pattern };
            // If the name has moved meanwhile, the read below shows it.
            member.global.submit(Command::Claim(claim))
        });
        try_join_all(renewals).await?;
    }

    member.global.read_barrier().await?;
    let dropped = definitions.iter().filter(|definition| !is_kept(definition));
    let dropped: Vec<ResourceName> = dropped.map(|(name, _)| name.clone()).collect();
    // The templates go first, so that a deleted override cannot become an instance of one.
    let (first, resources) = dropped.split_at(dropped.partition_point(|it| it.is_template()));
    if let Some(name) = first.iter().find(|name| !templates::may_drop(node, member, name)) {
        return Err(Obstacle::TemplateReleased(name.template_name().to_owned()).into());
    }
    node.restored_templates.lock().returned.retain(|name| !first.contains(name));
    for batch in first.chunks(1).chain(resources.chunks(BATCH)) {
        try_join_all(batch.iter().map(|name| delete(member, name))).await?;
    }

    let mut lost: Vec<_> = node.restored_templates.lock().replaced.iter().cloned().collect();
    lost.extend(missing(member, region, definitions).await);
    Ok(Names { dropped, missing: lost })
}

/// Makes every later creation in the region renew its reservation. The backup lacks the fences that
/// the old region raised after it.
async fn raise_fence(member: &Member) -> Result<(), Refused> {
    let number = member.global.read_applied(|_, _, index| index);
    // A fence names a resource that must not exist.
    let resource = ResourceName::new(&unique_name()).map_err(Obstacle::from)?;
    submit(&member.region, Command::Fence(FenceClaims { resource, number })).await.map(drop)
}

async fn delete(member: &Member, name: &ResourceName) -> Result<(), Refused> {
    // An earlier attempt may have turned an override into an instance, whose usage must stay.
    if !member.region.read(|state| needs_reservation(state, name)) {
        return Ok(());
    }
    let delete = DeleteResource {
        request: RequestId::new(&unique_name()).map_err(Obstacle::from)?,
        resource: name.clone(),
        condition: Condition::Any,
        force: name.is_template(),
        scope: None,
    };
    submit(&member.region, Command::DeleteResource(delete)).await.map(drop)
}

/// Lists the names that are reserved for a region, except for these definitions.
pub async fn missing(
    member: &Member,
    region: &Placement,
    definitions: &[Definition],
) -> Vec<ResourceName> {
    let known: BTreeSet<&ResourceName> = definitions.iter().map(|(name, _)| name).collect();
    let (mut missing, mut after) = (Vec::new(), None);
    loop {
        let page = member.global.read(|state| state.claims(after.as_ref(), BATCH));
        let Some(last) = page.last() else { return missing };
        after = Some(last.resource.clone());
        let own = page.into_iter().filter(|claim| claim.placement == *region);
        missing.extend(own.map(|claim| claim.resource).filter(|name| !known.contains(name)));
        tokio::task::yield_now().await;
    }
}

fn unique_name() -> String {
    format!("restore-{:016x}", rand::random::<u64>())
}
