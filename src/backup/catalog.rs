//! Makes the catalog of an offline backup agree with the regions' resources.
//!
//! A stopped node's global log may end earlier than a regional log. A restore deletes the resources
//! that the catalog does not place in their region, so those that it has not seen yet would be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ratequeue_limiter::{
    ClaimName, Command, Placement, ResourceName, ResourceView, State, UnclaimName,
};
use ratequeue_raft::GroupBackup;

use crate::config::GLOBAL;

/// Names read per page.
const PAGE: usize = 1_000;

/// Returns the groups that have names reserved in a catalog.
pub fn placements(catalog: &State) -> BTreeSet<String> {
    let mut placements = BTreeSet::new();
    let mut page = catalog.claims(None, PAGE);
    while let Some(last) = page.last() {
        placements.extend(page.iter().map(|claim| claim.placement.to_string()));
        page = catalog.claims(Some(&last.resource), PAGE);
    }
    placements
}

/// Reserves the name of each regional template and resource for its region, unless the catalog
/// places it in another group that has it too. Returns the names that the catalog rejected.
pub fn reconcile(
    global: &mut GroupBackup,
    regions: &BTreeMap<String, GroupBackup>,
) -> Vec<ResourceName> {
    let mut rejected = Vec::new();
    for (region, group) in regions {
        let Ok(placement) = Placement::new(region) else { continue };
        let state = group.state();
        let mut page = state.templates(None, usize::MAX);
        let mut from = Bound::Unbounded;
        loop {
            // An instance is covered by the reservation of its template.
            for view in page.into_iter().filter(|view| view.template.is_none()) {
                if !has_home(&view.name, global, regions) && !reserve(global, &view, &placement) {
                    rejected.push(view.name);
                }
            }
            page = state.resources(from.as_ref(), PAGE);
            let Some(last) = page.last() else { break };
            from = Bound::Excluded(last.name.clone());
        }
    }
    rejected
}

/// Returns true if the catalog places a name in a group that has the resource.
fn has_home(
    name: &ResourceName,
    global: &GroupBackup,
    regions: &BTreeMap<String, GroupBackup>,
) -> bool {
    let Some(claim) = global.state().claim(name) else { return false };
    let placement = claim.placement.as_str();
    let home = if placement == GLOBAL { Some(global) } else { regions.get(placement) };
    home.is_some_and(|home| home.state().has_resource(name))
}

/// Replaces a name's reservation. Returns false if the catalog rejects it.
fn reserve(global: &mut GroupBackup, view: &ResourceView, placement: &Placement) -> bool {
    let name = &view.name;
    let release = global.state().claim(name).map(|old| {
        let (number, fencing_token) = (old.number, old.fencing_token);
        Command::Unclaim(UnclaimName { resource: old.resource, number, fencing_token })
    });
    let claim = ClaimName {
        resource: name.clone(),
        placement: placement.clone(),
        after: u64::MAX,
        pattern: view.pattern.clone(),
    };
    global.append(release.into_iter().chain([Command::Claim(claim)]).collect());
    global.state().claim(name).is_some()
}
