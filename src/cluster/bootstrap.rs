//! Bootstraps a cluster. The nodes form its groups once they all agree on its configuration.
//!
//! ```text
//!  adopt         each node stores the cluster id and the content of the cluster file
//!  agree         each node checks over the peer link that all others store the same
//!  form regions  by the lowest id of each region, once all agree
//!  form global   by its voter with the lowest id, once every region has a leader
//!  complete      the global leader adds the remaining nodes as learners or voters
//! ```
//! Every step is retried until it succeeds, so any node may restart in between. A node that was
//! adopted to join an existing cluster stores no bootstrap configuration and never forms a group
//! here.

use std::collections::BTreeMap;
use std::sync::Arc;

use ratequeue_api::cluster::{ClusterView, Founding, NodeView};
use ratequeue_raft::{Address, Group, NodeId};

use super::Refused;
use super::book::{AddressBook, Change, Entry};
use super::survey::ask_all;
use super::votes::rebalance_voters;
use crate::config::GLOBAL;
use crate::node::peer_calls::PeerError;
use crate::node::regions::{address, is_founding};
use crate::node::{Member, Node, initial_voters, possible_voters};

/// Assigns a node to a cluster, to bootstrap it or to join it. Returns the id of its cluster.
///
/// # Errors
/// [`Refused::NotFounded`] if the request conflicts with the node's configuration.
pub async fn adopt(
    node: &Arc<Node>,
    cluster_id: &str,
    founding: Option<&Founding>,
) -> Result<String, Refused> {
    let _one_at_a_time = node.changes.admitting.lock().await;
    let groups = node.member().map(Member::groups).into_iter().flatten();
    let is_formed = groups.into_iter().any(|group| !group.status().voters.is_empty());
    if !is_formed {
        check_region_backup(node, cluster_id, founding)?;
        let known = node.founding();
        let restored = known.as_ref().and_then(|known| known.restored.clone());
        let own = Founding { restored, ..node.options.cluster.founding() };
        check(node.member().is_some(), known.as_ref(), &own, founding)?;
        let is_new = node.member().is_none();
        if founding.is_some() || is_new {
            node.set_founding(founding).map_err(|error| Refused::NotFounded(error.to_string()))?;
        }
    } else {
        check_begun(node.founds().as_ref(), founding)?;
    }
    node.join(cluster_id)
        .await
        .map_err(|error| Refused::NotFounded(format!("this node cannot join: {error}")))
}

/// Checks that a node with the backup of a region joins the cluster from which that was taken.
fn check_region_backup(
    node: &Node,
    cluster_id: &str,
    founding: Option<&Founding>,
) -> Result<(), Refused> {
    let own = node.cluster_of_backup().map_err(|error| Refused::NotFounded(error.to_string()))?;
    match own {
        Some(own) if founding.is_some() || own != cluster_id => Err(Refused::NotFounded(format!(
            "this node was prepared by `restore --region`, and can only join the cluster of that \
             backup ({own}) with `ratequeue cluster add-node`"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Checks an adoption of a node without groups. It may bootstrap only the cluster in its own file,
/// and never one that it was adopted to join.
pub(super) fn check(
    is_adopted: bool,
    known: Option<&Founding>,
    own: &Founding,
    founding: Option<&Founding>,
) -> Result<(), Refused> {
    let refused = |text: String| Err(Refused::NotFounded(text));
    match founding {
        Some(_) if is_adopted && known.is_none() => refused(
            "this node was adopted to join a cluster and cannot bootstrap one: give it an empty \
             data directory"
                .to_owned(),
        ),
        None if own.restored.is_some() => refused(
            "this node was restored from a backup to bootstrap a cluster: give it an empty data \
             directory to join one instead"
                .to_owned(),
        ),
        None if is_adopted && known.is_some() => refused(
            "this node is waiting to bootstrap its cluster: repeat `ratequeue cluster init`, or \
             give it an empty data directory"
                .to_owned(),
        ),
        Some(founding) => match difference(own, founding) {
            Some(text) => {
                refused(format!("this node was started with another cluster file: {text}"))
            }
            None => Ok(()),
        },
        None => Ok(()),
    }
}

/// Checks that a node which has formed its region continues with the same configuration.
pub(super) fn check_begun(
    begun: Option<&Founding>,
    founding: Option<&Founding>,
) -> Result<(), Refused> {
    let (Some(begun), Some(founding)) = (begun, founding) else { return Ok(()) };
    match difference(begun, founding) {
        Some(text) => Err(Refused::NotFounded(format!(
            "this node has started to bootstrap its cluster with another file: {text}. Start all \
             nodes with that file and repeat `ratequeue cluster init`, or give every node an \
             empty data directory"
        ))),
        None => Ok(()),
    }
}

/// Describes the first difference between two bootstrap configurations.
fn difference(ours: &Founding, theirs: &Founding) -> Option<String> {
    let by_id = |founding: &Founding| -> BTreeMap<NodeId, NodeView> {
        founding.nodes.iter().map(|node| (node.id, node.clone())).collect()
    };

    let (here, there) = (by_id(ours), by_id(theirs));
    let text = |node: Option<&NodeView>| {
        let of = |node: &NodeView| {
            format!("in region {} at {}, peer {}", node.region, node.http, node.peer)
        };
        node.map_or_else(|| "absent".to_owned(), of)
    };

    let ids = here.keys().chain(there.keys());
    let differs = ids.copied().find(|id| here.get(id) != there.get(id));
    if let Some(id) = differs {
        return Some(format!(
            "there node {id} is {}, here it is {}",
            text(there.get(&id)),
            text(here.get(&id))
        ));
    }

    if ours.voters_per_region != theirs.voters_per_region {
        return Some("global.voters_per_region differs".to_owned());
    }

    if ours.round_trip_ms != theirs.round_trip_ms {
        return Some("global.round_trip_ms differs".to_owned());
    }

    let backup = |founding: &Founding| {
        let restored = founding.restored.as_ref();
        restored.map_or_else(|| "nothing".to_owned(), |of| format!("backup {}", of.checksum))
    };
    let (here, there) = (backup(ours), backup(theirs));
    (here != there).then(|| format!("there it starts from {there}, here from {here}"))
}

/// Takes the next bootstrap step, and returns what it is waiting for.
pub async fn step(node: &Node, member: &Member) -> Result<Option<String>, Refused> {
    let Some(founding) = node.founds() else { return Ok(None) };
    let own = node.options.id;
    let views = match agreement(&founding, ask_all(node, &founding.nodes).await) {
        Ok(views) => views,
        Err(waits) => return Ok(Some(waits.to_string())),
    };
    let (name, group) = (member.region.name(), &member.region);
    if group.status().voters.is_empty()
        && let Some(here) = region_to_form(&founding, own, name, &views)
    {
        group.form(here.into_iter().map(|node| (node.id, address(node))).collect()).await?;
    }

    if member.global.status().voters.is_empty() && forms_global(&founding, own, &views) {
        let waiting: Vec<u64> =
            views.iter().filter(|view| !has_leader(view)).map(|view| view.node).collect();
        if !waiting.is_empty() {
            return Ok(Some(format!("nodes {waiting:?} have no leader in their regions yet")));
        }
        let voters = initial_voters(&founding);
        let voters = founding.nodes.iter().filter(|node| voters.contains(&node.id));
        let entry = |node: &NodeView| Entry { node: node.clone(), change: Some(Change::Founding) };
        member.global.form(voters.map(|node| (node.id, entry(node).address())).collect()).await?;
    }
    Ok(Some("the groups are being formed".to_owned()))
}

/// Returns a region's voters if this node, as its lowest id, must form the group.
pub(super) fn region_to_form<'a>(
    founding: &'a Founding,
    own: NodeId,
    region: &str,
    views: &[ClusterView],
) -> Option<Vec<&'a NodeView>> {
    let here: Vec<_> = founding.nodes.iter().filter(|node| node.region == region).collect();
    let is_first = here.first().is_some_and(|first| first.id == own);
    (is_first && !is_formed(views, region)).then_some(here)
}

/// Returns true if this node, as the lowest voter id, must form the global group.
pub(super) fn forms_global(founding: &Founding, own: NodeId, views: &[ClusterView]) -> bool {
    let voters = initial_voters(founding);
    voters.first() == Some(&own) && !is_formed(views, GLOBAL)
}

fn is_formed(views: &[ClusterView], group: &str) -> bool {
    views.iter().any(|view| has_voters(view, group))
}

/// The reason why the bootstrap cannot start yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum Disagreement {
    #[error("node {node} is unreachable: {why}")]
    Silent {
        node: NodeId,
        #[source]
        why: PeerError,
    },
    #[error("node {node} is bootstrapping another cluster: {difference}")]
    OtherCluster { node: NodeId, difference: String },
    #[error("node {0} was adopted to join a cluster, not to bootstrap one")]
    Joins(NodeId),
    #[error(
        "node {0} belongs to an existing cluster with other voters: give this node an empty data \
         directory, then run `ratequeue cluster add-node`"
    )]
    Formed(NodeId),
}

/// Returns the views of all nodes if they all have the same bootstrap configuration.
pub(super) fn agreement(
    founding: &Founding,
    asked: Vec<(NodeView, Result<ClusterView, PeerError>)>,
) -> Result<Vec<ClusterView>, Disagreement> {
    let mut views = Vec::new();
    for (node, view) in asked {
        let view = view.map_err(|why| Disagreement::Silent { node: node.id, why })?;
        match &view.founding {
            Some(theirs) => {
                let numbers = founding.restored != theirs.restored;
                let difference = difference(founding, theirs).or_else(|| {
                    numbers.then(|| "its restored counters start from another number".to_owned())
                });
                if let Some(difference) = difference {
                    return Err(Disagreement::OtherCluster { node: node.id, difference });
                }
            }
            // That node learned of the completed bootstrap before this one.
            None if has_voters(&view, GLOBAL) => {
                let theirs = view.groups.get(GLOBAL).map(|group| &group.voters);
                let ours = possible_voters(founding);
                if theirs.is_none_or(|theirs| !ours.iter().any(|ours| ours.iter().eq(theirs))) {
                    return Err(Disagreement::Formed(node.id));
                }
            }
            None => return Err(Disagreement::Joins(node.id)),
        }
        views.push(view);
    }

    Ok(views)
}

fn has_voters(view: &ClusterView, group: &str) -> bool {
    view.groups.get(group).is_some_and(|group| !group.voters.is_empty())
}

/// Returns true if a node knows a leader of its region.
pub(super) fn has_leader(view: &ClusterView) -> bool {
    let mut own = view.groups.iter().filter(|(name, _)| *name != GLOBAL);
    own.any(|(_, group)| group.leader.is_some() && group.settled)
}

/// Enables elections in a restored cluster once all its nodes are present, and otherwise returns
/// what it is waiting for. Until then nothing is acknowledged, so a node can safely be restored
/// again.
pub async fn gather(node: &Node, member: &Member) -> Option<String> {
    let founding = node.founding().filter(|founding| founding.restored.is_some())?;
    // Use the uncommitted membership: the bootstrap may have completed, and a node been lost since.
    let known = member.global.addresses();
    let is_over = !known.is_empty() && !known.values().any(is_founding);
    if !is_over && let Err(waits) = agreement(&founding, ask_all(node, &founding.nodes).await) {
        let advice = "If that node is lost, restore again with a cluster file that omits it";
        return Some(format!("{waits}. {advice}"));
    }
    member.groups().into_iter().for_each(Group::may_lead);
    None
}

/// Completes the bootstrap on the global leader by adding the remaining nodes and voters.
pub async fn complete(
    node: &Node,
    member: &Member,
    book: &AddressBook,
) -> Result<Option<String>, Refused> {
    let founding = node.founding();
    let nodes = founding.map(|founding| founding.nodes).unwrap_or_default();
    let missing = nodes.iter().filter(|node| book.get(node.id).is_none());
    let missing: BTreeMap<NodeId, Address> = missing.map(|node| (node.id, address(node))).collect();
    if !missing.is_empty() {
        member.global.add_learners(missing).await?;
        return Ok(Some("the remaining nodes are being added".to_owned()));
    }
    if let Some(progress) = rebalance_voters(node, member, book).await? {
        return Ok(Some(progress));
    }

    let founders = book.changes().filter_map(|(id, _)| book.get(id));
    let settled =
        founders.map(|entry| (entry.node.id, Entry::settled(entry.node.clone()).address()));
    member.global.add_learners(settled.collect()).await?;
    Ok(None)
}
