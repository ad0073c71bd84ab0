//! `ratequeue cluster init`.
//!
//! Sends the cluster id and the initial configuration to every node. The nodes create their groups
//! once all of them agree. The node with the lowest id picks the cluster id: it keeps the first one
//! offered and returns it to later requests. Concurrent and repeated runs therefore produce the
//! same cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use futures::future::try_join_all;
use ratequeue_api::ErrorCode;
use ratequeue_api::cluster::{AdoptRequest, Founding, NodeView, Restored, UnreachedNode};

use ratequeue_api::key::{CreateKeyRequest, KeyAction, KeyScope};

use super::nodes::client_of;
use super::{CONNECT_TIMEOUT, FILE, NodeReport, Nodes, POLL_INTERVAL, PollError, is_formed};
use crate::cli::connection::Access;
use crate::cli::{failed, print};
use crate::cluster::advice::WHOLE_RESTORE;
use crate::config::{ClusterFile, GLOBAL};
use crate::exit::{Exit, Failed};
use crate::node::restored::first_number;
use crate::server::auth::administrator_key;

/// The end of the error for a bootstrap that takes too long.
pub const CONTINUES: &str =
    "The bootstrap continues in the background: check `ratequeue cluster status`";

/// Time allowed for electing leaders.
const READY_TIMEOUT: Duration = Duration::from_secs(15);
/// Further time allowed, in round trips between regions.
const READY_ROUND_TRIPS: u32 = 60;

/// Bootstrap a new cluster
///
/// Start all nodes first. If they require API keys and the cluster has none, this creates and
/// prints an admin key. Running it again changes nothing.
#[derive(Debug, Args)]
pub struct Init {
    /// Cluster file
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE", required_unless_present = "url")]
    cluster: Option<PathBuf>,
    /// Ask the node at this URL to bootstrap the cluster, when only that node is reachable
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    access: Access,
}

impl Init {
    pub async fn run(self) -> Result<Exit, Failed> {
        let formed = match (&self.url, &self.cluster) {
            (Some(url), _) => bootstrap_via(url, &self.access).await?,
            (None, Some(file)) => {
                let file = self.access.cluster(file)?;
                let nodes = Nodes::new(file.views(), self.access.clone(), FILE);
                init(&nodes, &file, READY_TIMEOUT).await?
            }
            (None, None) => return Ok(Exit::Usage),
        };
        formed.report(&self.access).await?;
        Ok(Exit::Done)
    }
}

/// A bootstrapped cluster.
#[derive(Debug)]
pub struct Bootstrapped {
    name: String,
    id: String,
    /// The number of nodes.
    count: usize,
    /// The nodes that were contacted.
    nodes: Vec<NodeReport>,
}

impl Bootstrapped {
    /// Prints the result, and the first API key if there was none.
    pub async fn report(&self, access: &Access) -> Result<(), Failed> {
        let Self { name, id, count, nodes } = self;
        print(&format!("cluster {name} ({id}) is formed: {count} nodes\n"));
        create_first_key(nodes, access).await
    }
}

/// Asks one node to bootstrap the cluster from its own cluster file.
async fn bootstrap_via(url: &str, access: &Access) -> Result<Bootstrapped, Failed> {
    let client = client_of(url, access)?;
    let round_trip = Duration::from_millis(client.cluster().await.map_err(failed)?.round_trip_ms);
    // The node first has to contact all others.
    let until = Instant::now() + READY_TIMEOUT + round_trip * READY_ROUND_TRIPS * 2;
    loop {
        let response = client.form().await.map_err(failed)?;
        if response.formed {
            break;
        }
        if Instant::now() > until {
            let why = response.waits_for.unwrap_or_else(|| "it has just started".to_owned());
            let text =
                format!("the cluster is not bootstrapped yet, and the node keeps trying: {why}");
            return Err(Failed::new(Exit::Failed, text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let view = client.cluster().await.map_err(failed)?;
    let all: Vec<NodeView> =
        view.regions.values().flat_map(|region| region.nodes.iter().cloned()).collect();
    let own = all.iter().find(|node| node.id == view.node).cloned();
    let (name, id) = (view.name.clone(), view.cluster_id.clone().unwrap_or_default());
    let report = own.map(|node| NodeReport { node, client, view: Ok(view) });
    Ok(Bootstrapped { name, id, count: all.len(), nodes: report.into_iter().collect() })
}

/// Bootstraps the cluster, and waits for every group to have a leader: up to `within`, and longer
/// if the regions are far apart.
pub async fn init(
    nodes: &Nodes,
    file: &ClusterFile,
    within: Duration,
) -> Result<Bootstrapped, Failed> {
    let polled = nodes.poll().await?;
    let unreachable: Vec<_> = polled
        .iter()
        .filter_map(|polled| polled.view.as_ref().err().map(|why| (polled, why)))
        .collect();
    if let Some((polled, _)) = unreachable.iter().find(|(_, why)| why.needs_key()) {
        let id = polled.node.id;
        let text = format!(
            "node {id} belongs to a bootstrapped cluster and requires an API key: pass one with \
             --api-key. To replace a node that lost its data, give it a new id and run `ratequeue \
             cluster replace-node`. To add a node, run `ratequeue cluster add-node`"
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    if let Some((first, why)) = unreachable.first() {
        let ids: Vec<_> = unreachable.iter().map(|(polled, _)| polled.node.id).collect();
        // A TLS error comes from a running node, and has its own advice.
        let is_running = ["certificate", "TLS"].iter().any(|word| why.to_string().contains(word));
        let advice = if is_running { "" } else { ": start them first" };
        let text = format!("nodes {ids:?} are unreachable{advice}. Node {}: {why}", first.node.id);
        return Err(Failed::new(Exit::Failed, text));
    }

    let restored = restored(&polled)?;
    if restored.is_none() {
        check_not_empty(&polled)?;
        check_no_new_regions(nodes, &polled).await?;
    }
    let founding = Founding { restored, ..file.founding() };
    let (cluster_id, founding) = adopt_all(file, founding, &polled).await?;
    let is_restored = founding.restored.is_some();
    if !is_restored {
        // Restored nodes wait on their own until they all reach each other.
        check_peers_reachable(file, &founding, &polled, &cluster_id).await?;
    }
    let within = within + file.round_trip() * READY_ROUND_TRIPS;
    let nodes = wait_ready(nodes, within).await?;
    Ok(Bootstrapped { name: file.name.clone(), id: cluster_id, count: nodes.len(), nodes })
}

/// Creates and prints the first API key, if the nodes require keys and there is none.
async fn create_first_key(polled: &[NodeReport], access: &Access) -> Result<(), Failed> {
    let requires_keys =
        |polled: &&NodeReport| polled.view.as_ref().is_ok_and(|view| view.requires_keys);
    let Some(node) = polled.iter().find(requires_keys) else { return Ok(()) };
    let scopes = KeyAction::ALL.map(KeyScope::on_all).to_vec();
    let request = CreateKeyRequest {
        name: "administrator".to_owned(),
        scopes,
        expires_in_ms: None,
        requests_per_s: None,
    };
    // Without a key, the server creates one only if the cluster has none. With the user's key, every
    // run would create another.
    let client = access.anonymous().client(&node.client.urls().join(","), READY_TIMEOUT)?;
    let client = client.with_connect_timeout(CONNECT_TIMEOUT).map_err(failed)?;
    match client.create_key(&request).await {
        Ok(made) => print(&administrator_key(&made.key)),
        Err(error) if error.code() == Some(ErrorCode::Unauthenticated) => {}
        Err(error) => return Err(failed(error)),
    }
    Ok(())
}

/// Returns the backup that the cluster starts from, which must be the same on all nodes. A restored
/// node cannot join a running cluster, because it would have lost acknowledged writes.
fn restored(polled: &[NodeReport]) -> Result<Option<Restored>, Failed> {
    let is_new = |polled: &&NodeReport| polled.cluster_id().is_none();
    let of_new = polled.iter().filter(is_new).find_map(|polled| Some((polled, polled.restored()?)));
    let Some((new, backup)) = of_new else {
        return Ok(polled.iter().find_map(NodeReport::restored).cloned());
    };

    let id = new.node.id;
    let is_formed = |polled: &&NodeReport| !is_new(polled) && polled.restored().is_none();
    if polled.iter().any(|polled| is_formed(&polled)) {
        let text = format!(
            "the cluster is already bootstrapped, but node {id} was restored from a backup and \
             would lack acknowledged writes. Give it an empty data directory and a new id, and \
             run `ratequeue cluster replace-node --id {id} --with NEW`"
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    let has_same = |polled: &&NodeReport| {
        polled.restored().is_some_and(|restored| restored.checksum == backup.checksum)
    };
    let others: Vec<u64> =
        polled.iter().filter(|polled| !has_same(polled)).map(|polled| polled.node.id).collect();
    if !others.is_empty() {
        let text = format!(
            "node {id} was restored from backup {}, but nodes {others:?} were not: run `ratequeue \
             restore` with the same backup for every node before starting it",
            backup.checksum
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    // Keep a number that a node already has, because it may have started from it.
    let reported = polled.iter().filter_map(|polled| Some(polled.restored()?.first_number)).max();
    let first_number = reported.filter(|number| *number > 0).unwrap_or_else(first_number);
    Ok(Some(Restored { first_number, ..backup.clone() }))
}

/// Rejects empty nodes next to a bootstrapped one: either they lost their data or it belongs to
/// another cluster, and an operator must decide. During bootstrap a node may start over unless it
/// has voted.
fn check_not_empty(polled: &[NodeReport]) -> Result<(), Failed> {
    let empty: Vec<u64> = polled
        .iter()
        .filter(|polled| polled.cluster_id().is_none())
        .map(|polled| polled.node.id)
        .collect();

    let Some(id) = empty.first() else { return Ok(()) };
    let formed = polled.iter().find(|polled| polled.has_voters(GLOBAL));
    let voted = empty.iter().find(|id| polled.iter().any(|polled| polled.knows(**id)));

    let text = match (formed, voted) {
        (Some(formed), _) if empty.len() * 2 > polled.len() => format!(
            "node {} belongs to another cluster ({}), and nodes {empty:?} are empty: nothing was \
             formed. Give it an empty data directory or, if this is that cluster and the \
             other nodes have lost their data, {WHOLE_RESTORE}",
            formed.node.id,
            formed.cluster_id().unwrap_or_default()
        ),
        (Some(_), _) => format!(
            "the cluster is already bootstrapped, but node {id} is empty. A node that lost its \
             data cannot rejoin under its old id: give it a new id and run `ratequeue cluster \
             replace-node --id {id} --with NEW`. If it is a new node, run `ratequeue cluster \
             add-node --id {id}`"
        ),
        (None, Some(id)) => format!(
            "node {id} lost its data during bootstrap and may have voted. The cluster has no data \
             yet: stop all nodes, empty their data directories, start them, and run `ratequeue \
             cluster init` again"
        ),
        (None, None) => return Ok(()),
    };

    Err(Failed::new(Exit::Failed, text))
}

/// Rejects a region without a group once the global group, which is created last, exists. The
/// region is new or its real nodes are missing from the file, and a second group would grant
/// everything twice.
async fn check_no_new_regions(nodes: &Nodes, polled: &[NodeReport]) -> Result<(), Failed> {
    if !is_formed(polled, GLOBAL) {
        return Ok(());
    }
    // Poll again, because a concurrent run may have created both meanwhile.
    let polled = nodes.poll().await?;
    let Some(region) = nodes.regions().into_iter().find(|region| !is_formed(&polled, region))
    else {
        return Ok(());
    };
    let text = format!(
        "the cluster is already bootstrapped, and the nodes that this file lists for region \
         {region} are not part of it: run `ratequeue cluster add-node --id N` for each node of a \
         new region, and keep the nodes of existing regions in the file"
    );
    Err(Failed::new(Exit::Failed, text))
}

/// Makes every node adopt the same cluster id, and returns it with the agreed configuration.
async fn adopt_all(
    file: &ClusterFile,
    mut founding: Founding,
    polled: &[NodeReport],
) -> Result<(String, Founding), Failed> {
    let known = polled.iter().find_map(NodeReport::cluster_id);
    let mut cluster_id =
        known.map_or_else(|| format!("{:032x}", rand::random::<u128>()), str::to_owned);
    for (nth, polled) in polled.iter().enumerate() {
        let (id, request) =
            (polled.node.id, adoption(file, &founding, &polled.node, &cluster_id, Vec::new()));
        let response = polled.client.adopt(&request).await.map_err(|error| {
            let what = if nth == 0 { "nothing was changed" } else { "nothing was formed" };
            let text = format!(
                "node {id}: {error}; {what}. Fix the problem and run `ratequeue cluster init` again"
            );
            Failed::new(Exit::Failed, text)
        })?;

        if nth == 0 && founding.restored.is_some() {
            // The first node keeps the first values it received, as for the id.
            let view = polled.client.cluster().await.map_err(failed)?;
            founding.restored = view.founding.and_then(|founding| founding.restored);
        }
        if nth == 0 && known.is_none() {
            cluster_id = response.cluster_id;
        } else if response.cluster_id != cluster_id {
            let text = format!(
                "node {id} belongs to another cluster ({}): nothing was formed. Give it an \
                 empty data directory, or remove it from the cluster file",
                response.cluster_id
            );
            return Err(Failed::new(Exit::Failed, text));
        }
    }
    Ok((cluster_id, founding))
}

fn adoption(
    file: &ClusterFile,
    founding: &Founding,
    node: &NodeView,
    cluster_id: &str,
    reach: Vec<NodeView>,
) -> AdoptRequest {
    AdoptRequest {
        drop_templates: Vec::new(),
        name: file.name.clone(),
        cluster_id: cluster_id.to_owned(),
        node: node.id,
        region: node.region.clone(),
        founding: Some(founding.clone()),
        reach,
    }
}

/// Checks that every node reaches every other, which works as soon as they are adopted. A group
/// keeps the addresses it was created with, and might never elect a leader with a wrong one.
async fn check_peers_reachable(
    file: &ClusterFile,
    founding: &Founding,
    polled: &[NodeReport],
    cluster_id: &str,
) -> Result<(), Failed> {
    let nodes: Vec<NodeView> = polled.iter().map(|polled| polled.node.clone()).collect();
    let probes = polled.iter().map(async |from| {
        let request = adoption(file, founding, &from.node, cluster_id, nodes.clone());
        from.client.adopt(&request).await.map(|response| (from.node.id, response.unreached))
    });
    let probes = try_join_all(probes).await.map_err(failed)?;

    let mut missed: BTreeMap<(u64, String), Vec<(u64, String)>> = BTreeMap::new();
    for (from, unreached) in probes {
        for UnreachedNode { id, peer, reason } in unreached {
            missed.entry((id, peer)).or_default().push((from, reason));
        }
    }
    if missed.is_empty() {
        return Ok(());
    }

    let what = if is_formed(polled, GLOBAL) { "nothing was changed" } else { "nothing was formed" };
    let text = format!(
        "{}: {what}. Correct the peer address in the cluster file or open the port between the \
         machines, restart any node that runs with the wrong file, and run `ratequeue cluster \
         init` again",
        missed.iter().map(describe_missed).collect::<Vec<_>>().join("; ")
    );
    Err(Failed::new(Exit::Failed, text))
}

/// Describes an unreachable peer address.
fn describe_missed(((id, peer), from): (&(u64, String), &Vec<(u64, String)>)) -> String {
    let ids: Vec<u64> = from.iter().map(|(from, _)| *from).collect();
    let reason = from.first().map(|(_, reason)| reason.as_str()).unwrap_or_default();
    format!("nodes {ids:?} cannot reach node {id} at its peer address {peer} ({reason})")
}

/// Waits up to `within` for all nodes to be ready.
async fn wait_ready(nodes: &Nodes, within: Duration) -> Result<Vec<NodeReport>, Failed> {
    let deadline = Instant::now() + within;
    loop {
        let polled = nodes.poll().await?;
        // A node requires a key only once the bootstrap is complete, also after a restore.
        let needs_key = |polled: &NodeReport| polled.view.as_ref().is_err_and(PollError::needs_key);
        let is_waiting = |polled: &&NodeReport| !is_ready(polled) && !needs_key(polled);
        let waiting: Vec<_> =
            polled.iter().filter(is_waiting).map(|polled| polled.node.id).collect();
        if waiting.is_empty() {
            return Ok(polled);
        }
        if Instant::now() > deadline {
            let views = polled.iter().filter_map(|polled| polled.view.as_ref().ok());
            let progress =
                views.flat_map(|view| &view.changes).find_map(|change| change.progress.clone());
            let text = format!(
                "nodes {waiting:?} have no leader yet, or cannot reach all regions{}. {CONTINUES}",
                progress.map(|progress| format!(": {progress}")).unwrap_or_default()
            );
            return Err(Failed::new(Exit::Failed, text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if the node is a member of both its groups, knows their leaders, and reaches all
/// regions.
fn is_ready(polled: &NodeReport) -> bool {
    let reaches_all =
        polled.view.as_ref().is_ok_and(|view| view.regions.values().all(|region| region.reachable));
    let leads_known = [polled.own_group(), polled.group(GLOBAL)]
        .into_iter()
        .all(|group| group.is_some_and(|group| group.leader.is_some() && !group.voters.is_empty()));
    reaches_all && leads_known && !polled.is_founding()
}
