//! Gets the templates of a restored region their reservations back.
//!
//! Dropping a template resets the usage of all its instances, so only the operator may decide that.
//! For a template `tenants` of the backup, with the `match` `tenant:*`:
//!
//! | The catalog has | The restore |
//! |---|---|
//! | That reservation | Keeps it |
//! | None, after a delete, or after `tenant:new` was created and deleted elsewhere | Reserves it again |
//! | A newer template of this region with that name or `match`, which was lost | Replaces that reservation |
//! | `tenant:new`, or a template with that name or an overlapping `match`, elsewhere | Stops |

use ratequeue_limiter::{ClaimName, ClaimView, Command, Placement, ResourceName, State, caps};

use super::{Obstacle, describe, submit};
use crate::backup::Definition;
use crate::cluster::Refused;
use crate::node::{Member, Node};

/// Returns true if the catalog places a definition of the backup in the region.
pub fn is_reserved(catalog: &State, region: &Placement, (name, pattern): &Definition) -> bool {
    catalog.claim(name).is_some_and(|it| it.placement == *region && it.pattern == *pattern)
}

/// Returns true if the operator has given up a template. An earlier attempt may have deleted it.
pub fn may_drop(node: &Node, member: &Member, name: &ResourceName) -> bool {
    let is_named = node.restored_templates.lock().may_drop.contains(name.template_name());
    is_named || !member.region.read(|state| state.has_resource(name))
}

/// Returns the reservations in a template's way: those of the region, and some of other placements.
fn conflicts(
    member: &Member,
    region: &Placement,
    template: &Definition,
) -> (Vec<ClaimView>, Vec<ClaimView>) {
    let (name, pattern) = template;
    let mut found = member.global.read(|catalog| {
        if is_reserved(catalog, region, template) {
            return Vec::new();
        }
        let against = |pattern| catalog.claims_against(pattern, region, caps::SAMPLE_NAMES_MAX);
        catalog.claim(name).into_iter().chain(pattern.iter().flat_map(against)).collect()
    });
    found.sort_by(|one, other| one.resource.cmp(&other.resource));
    found.dedup();
    found.into_iter().partition(|claim| claim.placement == *region)
}

/// Checks that no other placement has taken the names of a template that the region must keep.
pub fn check(node: &Node, member: &Member, region: &Placement) -> Result<(), Obstacle> {
    for view in member.region.read(|state| state.templates(None, usize::MAX)) {
        let template = (view.name, view.pattern);
        let (_, elsewhere) = conflicts(member, region, &template);
        if !elsewhere.is_empty() && !may_drop(node, member, &template.0) {
            let shown = |it: &ClaimView| format!("{} in {}", describe(&it.resource), it.placement);
            let conflicts = elsewhere.iter().map(shown).collect::<Vec<_>>().join(", ");
            let template = template.0.template_name().to_owned();
            return Err(Obstacle::TemplateConflict { template, conflicts });
        }
    }
    Ok(())
}

/// Reserves the templates again that have lost their reservations, unless other placements are in
/// their way.
pub async fn reserve(
    node: &Node,
    member: &Member,
    region: &Placement,
    definitions: &[Definition],
) -> Result<(), Refused> {
    for template in definitions.iter().filter(|(name, _)| name.is_template()) {
        let (newer, elsewhere) = conflicts(member, region, template);
        if !elsewhere.is_empty() || member.global.read(|it| is_reserved(it, region, template)) {
            continue;
        }
        let (resource, pattern) = template.clone();
        for claim in newer {
            if definitions.iter().all(|(name, _)| *name != claim.resource) {
                node.restored_templates.lock().replaced.insert(claim.resource.clone());
            }
            member.release_from_lost_region(&claim).await?;
        }

        let shown = describe(&resource);
        tracing::warn!(resource = shown, "restoring it, although it may have been deleted");
        node.restored_templates.lock().returned.insert(resource.clone());
        let claim = ClaimName { resource, placement: region.clone(), after: u64::MAX, pattern };
        let index = submit(&member.global, Command::Claim(claim)).await?;
        member.global.wait_applied(index).await?;
    }
    Ok(())
}
