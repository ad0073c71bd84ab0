//! `ratequeue restore --region`. It changes nothing in the cluster, so it is also the check that
//! comes before the old nodes are removed.

use std::path::Path;

use ratequeue_api::cluster::{ClusterView, NodeView};
use ratequeue_limiter::LEVEL_RESTORES;

use crate::backup::region::RegionBackup;
use crate::cli::cluster::{FILE, NodeReport, Nodes};
use crate::cli::connection::Access;
use crate::cli::output::printable;
use crate::cli::this_node::Described;
use crate::cluster::advice::{Recovery, WHOLE_RESTORE};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};
use crate::telemetry::notices::date_of_day;

/// Checks that the running cluster can take the region back from this backup. Returns the commands that
/// remove the region's old nodes.
pub async fn check(
    cluster: &Path,
    node: &Described,
    backup: &RegionBackup,
) -> Result<Vec<String>, Failed> {
    let access = Access::of_environment();
    let listed = Nodes::new(access.cluster(cluster)?.views(), access.clone(), FILE);
    let (url, view) = live_view(&listed).await?;
    let old = view.regions.get(&node.region).map(|it| it.nodes.clone()).unwrap_or_default();
    check_cluster(&view, node, backup)?;
    check_majority(&view, &node.region, &old)?;

    let is_running = |polled: &&NodeReport| {
        let own = polled.view.as_ref();
        own.is_ok_and(|own| own.node == polled.node.id && own.cluster_id == view.cluster_id)
    };
    let polled = Nodes::new(old.clone(), access, "the cluster").poll().await?;
    let running: Vec<u64> = polled.iter().filter(is_running).map(|it| it.node.id).collect();
    if !running.is_empty() {
        let text = format!(
            "nodes {running:?} of region {} still respond: stop them, make sure that they stay \
             off, and repeat this command",
            node.region
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    let removal = |NodeView { id, .. }: &NodeView| {
        // The file cannot list an old node whose address a new one has taken.
        let target =
            listed.region_of(*id).map_or_else(|_| format!(" --url {url}"), |_| String::new());
        format!("ratequeue cluster remove-node --id {id} --shrink --discard-usage{target}")
    };
    Ok(old.iter().map(removal).collect())
}

/// Returns the URL and the view of the global leader.
async fn live_view(nodes: &Nodes) -> Result<(String, ClusterView), Failed> {
    let polled = nodes.poll().await?;
    if !polled.iter().any(|it| it.has_voters(GLOBAL)) {
        let errors = polled.iter().filter_map(|it| Some((it.node.id, it.view.as_ref().err()?)));
        if let Some((id, why)) = errors.clone().find(|(_, why)| why.needs_key()) {
            let text = format!(
                "node {id} requires an API key: set RATEQUEUE_API_KEY. Its response was: {why}"
            );
            return Err(Failed::new(Exit::Failed, text));
        }
        let errors: Vec<String> = errors.map(|(id, why)| format!("\n  node {id}: {why}")).collect();
        let text = format!(
            "--region needs a running cluster, but no member responds. If all regions are lost, \
             restore the whole cluster without --region{}",
            errors.concat()
        );
        return Err(Failed::new(Exit::Unavailable, text));
    }
    let NodeReport { node, view, .. } = nodes.leader(GLOBAL).await?;
    Ok((node.http, view.map_err(|why| Failed::new(Exit::Unavailable, why.to_string()))?))
}

fn check_cluster(
    view: &ClusterView,
    node: &Described,
    backup: &RegionBackup,
) -> Result<(), Failed> {
    let (theirs, ours) =
        (&backup.manifest.cluster_id, view.cluster_id.as_deref().unwrap_or("none"));
    if theirs != ours {
        let text = format!(
            "the backup is of another cluster: it has the id {}, and this cluster has {ours}. A \
             restore of the whole cluster changes the id too",
            printable(theirs)
        );
        return Err(Failed::new(Exit::Data, text));
    }
    let level = view.groups.get(GLOBAL).map_or(0, |group| group.feature_level);
    if level < LEVEL_RESTORES {
        let text = format!(
            "--region needs feature level {LEVEL_RESTORES}, but the cluster is at level {level}. \
             Do not remove the region's nodes. Instead, {WHOLE_RESTORE}"
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    let mut members = view.regions.values().flat_map(|region| &region.nodes);
    if members.any(|NodeView { id, .. }| *id == node.id) {
        let text = format!(
            "node {} is a member of the cluster: give the new node an id that was never used",
            node.id
        );
        return Err(Failed::new(Exit::Usage, text));
    }
    Ok(())
}

/// Checks that the global group can spare the old nodes. It may have a leader only because one of them
/// still runs.
fn check_majority(view: &ClusterView, region: &str, old: &[NodeView]) -> Result<(), Failed> {
    let old = old.iter().map(|node| node.id).collect();
    let global = view.groups.get(GLOBAL);
    match global.map(|it| Recovery::choose(it.feature_level, &it.voters, &old)) {
        Some(Recovery::Region) => Ok(()),
        Some(Recovery::Cluster) | None => {
            let text = format!(
                "group {GLOBAL} has no majority without region {region}, so the whole cluster must \
                 be restored: {WHOLE_RESTORE}"
            );
            Err(Failed::new(Exit::Failed, text))
        }
    }
}

/// Describes the prepared node, and the rest of the procedure.
pub fn summary(node: &Described, backup: &RegionBackup, removals: &[String]) -> String {
    let Described { id, region, .. } = node;
    let removals: String = removals.iter().map(|command| format!("  {command}\n")).collect();
    format!(
        "Prepared node {id} to restore region {region} from backup {} of {}.\n\
         The region's usage since that backup is lost.\n\
         Next, start this node, and run these commands with RATEQUEUE_CLUSTER set:\n{removals}  \
         ratequeue cluster add-node --id {id}\n\
         Then start and add the region's other new nodes, and run `ratequeue cluster rebalance`.\n",
        backup.checksum,
        date_of_day(backup.day()),
    )
}
