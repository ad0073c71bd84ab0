//! `ratequeue cluster init`.
//!
//! Gives every node of the file the cluster's id and what is to be founded; the nodes form the
//! groups by themselves once all of them agree. The node with the lowest id decides which cluster
//! it is: it takes the first id that it is offered, and tells every later comer. So two runs at
//! once, and a run after one that broke off, end with the same cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use futures::future::try_join_all;
use ratequeue_api::ErrorCode;
use ratequeue_api::cluster::{AdoptRequest, Founding, NodeView, Restored, UnreachedNode};

use ratequeue_api::key::{CreateKeyRequest, KeyAction, KeyScope};

use super::nodes::client_of;
use super::{FILE, LOOK_PAUSE, NodeReport, Nodes, Silence, is_formed};
use crate::cli::connection::Access;
use crate::cli::{failed, print};
use crate::config::{ClusterFile, GLOBAL};
use crate::exit::{Exit, Failed};
use crate::node::restored::first_number;
use crate::server::auth::administrator_key;

/// How long the nodes are given to agree on leaders.
const READY_WITHIN: Duration = Duration::from_secs(15);

/// Forms the cluster that a file describes, once; repeating it does nothing
#[derive(Debug, Args)]
pub struct Init {
    /// The file that describes the cluster
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE", required_unless_present = "url")]
    cluster: Option<PathBuf>,
    /// Instead, the URL of one of its nodes, which then forms it: for who reaches only that one
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    access: Access,
}

impl Init {
    pub async fn run(self) -> Result<Exit, Failed> {
        let formed = match (&self.url, &self.cluster) {
            (Some(url), _) => form_by(url, &self.access).await?,
            (None, Some(file)) => {
                let file = self.access.cluster(file)?;
                let nodes = Nodes::new(file.views(), self.access.clone(), FILE);
                init(&nodes, &file, READY_WITHIN).await?
            }
            (None, None) => return Ok(Exit::Usage),
        };
        formed.tell().await?;
        Ok(Exit::Done)
    }
}

/// A cluster that is formed.
#[derive(Debug)]
pub struct Formed {
    name: String,
    id: String,
    /// How many nodes it has.
    count: usize,
    /// Those that were asked.
    nodes: Vec<NodeReport>,
}

impl Formed {
    /// Prints that it is, and its first API key if there was none.
    pub async fn tell(&self) -> Result<(), Failed> {
        let Self { name, id, count, nodes } = self;
        print(&format!("cluster {name} ({id}) is formed: {count} nodes\n"));
        tell_first_key(nodes).await
    }
}

/// Has one node form the cluster of its own file.
async fn form_by(url: &str, access: &Access) -> Result<Formed, Failed> {
    let client = client_of(url, access)?;
    let until = Instant::now() + READY_WITHIN;
    loop {
        let answer = client.form().await.map_err(failed)?;
        if answer.formed {
            break;
        }
        if Instant::now() > until {
            let why = answer.waits_for.unwrap_or_else(|| "it has just begun".to_owned());
            let text = format!("the cluster is not formed yet, and the node goes on trying: {why}");
            return Err(Failed::new(Exit::Failed, text));
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }

    let view = client.cluster().await.map_err(failed)?;
    let all: Vec<NodeView> =
        view.regions.values().flat_map(|region| region.nodes.iter().cloned()).collect();
    let own = all.iter().find(|node| node.id == view.node).cloned();
    let (name, id) = (view.name.clone(), view.cluster_id.clone().unwrap_or_default());
    let report = own.map(|node| NodeReport { node, client, view: Ok(view) });
    Ok(Formed { name, id, count: all.len(), nodes: report.into_iter().collect() })
}

/// Has the nodes form the cluster, and waits for so long until every group has a leader.
pub async fn init(nodes: &Nodes, file: &ClusterFile, within: Duration) -> Result<Formed, Failed> {
    let asked = nodes.ask().await?;
    let silent: Vec<_> = asked
        .iter()
        .filter_map(|asked| asked.view.as_ref().err().map(|why| (asked, why)))
        .collect();
    if let Some((asked, _)) = silent.iter().find(|(_, why)| why.asks_for_key()) {
        let id = asked.node.id;
        let text = format!(
            "node {id} is in a cluster that is formed and asks for an API key: give one (--api-key) to look at it. A node of this \
             file that lost its data cannot come back under its old id: give the new one another id and run `ratequeue cluster \
             replace-node`; one that is new is added with `ratequeue cluster add-node`"
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    if let Some((first, why)) = silent.first() {
        let ids: Vec<_> = silent.iter().map(|(asked, _)| asked.node.id).collect();
        let text =
            format!("nodes {ids:?} do not answer: start them first. Node {}: {why}", first.node.id);
        return Err(Failed::new(Exit::Failed, text));
    }

    let restored = restored(&asked)?;
    if restored.is_none() {
        refuse_empty(&asked)?;
        refuse_new_regions(nodes, &asked).await?;
    }
    let founding = Founding { restored, ..file.founding() };
    let (cluster_id, founding) = adopt_all(file, founding, &asked).await?;
    let is_restored = founding.restored.is_some();
    if !is_restored {
        // A cluster that begins with a backup waits by itself until all reach each other.
        refuse_unreached(file, &founding, &asked, &cluster_id).await?;
    }
    let nodes = wait_ready(nodes, within, is_restored).await?;
    Ok(Formed { name: file.name.clone(), id: cluster_id, count: nodes.len(), nodes })
}

/// Makes and prints the first API key, if the nodes ask for keys and there is none.
async fn tell_first_key(asked: &[NodeReport]) -> Result<(), Failed> {
    let requires_keys =
        |asked: &&NodeReport| asked.view.as_ref().is_ok_and(|view| view.requires_keys);
    let Some(node) = asked.iter().find(requires_keys) else { return Ok(()) };
    let scopes = KeyAction::ALL.map(KeyScope::on_all).to_vec();
    let request = CreateKeyRequest {
        name: "administrator".to_owned(),
        scopes,
        expires_in_ms: None,
        requests_per_s: None,
    };
    match node.client.create_key(&request).await {
        Ok(made) => print(&administrator_key(&made.key)),
        Err(error) if error.code() == Some(ErrorCode::Unauthenticated) => {}
        Err(error) => return Err(failed(error)),
    }
    Ok(())
}

/// The backup that the cluster begins with, if it does: all of its nodes have to have the same. One
/// that comes when the cluster is formed would have forgotten what it has acknowledged.
fn restored(asked: &[NodeReport]) -> Result<Option<Restored>, Failed> {
    let is_new = |asked: &&NodeReport| asked.cluster_id().is_none();
    let of_new = asked.iter().filter(is_new).find_map(|asked| Some((asked, asked.restored()?)));
    let Some((new, backup)) = of_new else {
        return Ok(asked.iter().find_map(NodeReport::restored).cloned());
    };

    let id = new.node.id;
    let is_formed = |asked: &&NodeReport| !is_new(asked) && asked.restored().is_none();
    if asked.iter().any(|asked| is_formed(&asked)) {
        let text = format!(
            "the cluster is formed already, and node {id} was restored from a backup: it would have forgotten what it has \
             acknowledged. Give it an empty data folder and another id, and run `ratequeue cluster replace-node --id {id} --with NEW`"
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    let has_same = |asked: &&NodeReport| {
        asked.restored().is_some_and(|restored| restored.checksum == backup.checksum)
    };
    let others: Vec<u64> =
        asked.iter().filter(|asked| !has_same(asked)).map(|asked| asked.node.id).collect();
    if !others.is_empty() {
        let text = format!(
            "node {id} was restored from backup {}, and nodes {others:?} were not: run `ratequeue restore` with the same backup for \
             each node, before it is started",
            backup.checksum
        );
        return Err(Failed::new(Exit::Failed, text));
    }
    // One that a node was told before counts: it may have begun with it.
    let told = asked.iter().filter_map(|asked| Some(asked.restored()?.first_number)).max();
    let first_number = told.filter(|number| *number > 0).unwrap_or_else(first_number);
    Ok(Some(Restored { first_number, ..backup.clone() }))
}

/// A node without data beside a formed cluster has lost it, or the formed one came from elsewhere:
/// both are for people. While the cluster is being formed a node may start anew, unless it has
/// voted.
fn refuse_empty(asked: &[NodeReport]) -> Result<(), Failed> {
    let empty: Vec<u64> = asked
        .iter()
        .filter(|asked| asked.cluster_id().is_none())
        .map(|asked| asked.node.id)
        .collect();

    let Some(id) = empty.first() else { return Ok(()) };
    let formed = asked.iter().find(|asked| asked.has_voters(GLOBAL));
    let voted = empty.iter().find(|id| asked.iter().any(|asked| asked.knows(**id)));

    let text = match (formed, voted) {
        (Some(formed), _) if empty.len() * 2 > asked.len() => format!(
            "node {} belongs to another cluster ({}), and nodes {empty:?} are empty: nothing was formed. Give it an empty data \
             folder, or, if this is that cluster, bring back the data of the others",
            formed.node.id,
            formed.cluster_id().unwrap_or_default()
        ),
        (Some(_), _) => format!(
            "the cluster is formed already, but node {id} is empty. A node that lost its data cannot come back under its old \
             id: give the new one another id and run `ratequeue cluster replace-node --id {id} --with NEW`, or, if it is a \
             new node, `ratequeue cluster add-node --id {id}`"
        ),
        (None, Some(id)) => format!(
            "node {id} has lost its data while the cluster was being formed, and it may have voted. Nothing can have been \
             created yet: stop all nodes, empty their data folders, start them, and repeat `ratequeue cluster init`"
        ),
        (None, None) => return Ok(()),
    };

    Err(Failed::new(Exit::Failed, text))
}

/// The global group is formed last. So once it is, a region without a group is a new one, or one
/// whose nodes are not in this file: a second group of it would grant everything once more.
async fn refuse_new_regions(nodes: &Nodes, asked: &[NodeReport]) -> Result<(), Failed> {
    if !is_formed(asked, GLOBAL) {
        return Ok(());
    }
    // NodeReport once more, for another run may have formed both meanwhile.
    let asked = nodes.ask().await?;
    let Some(region) = nodes.regions().into_iter().find(|region| !is_formed(&asked, region)) else {
        return Ok(());
    };
    let text = format!(
        "the cluster is formed already, and region {region} is no part of it as this file has it: run `ratequeue cluster add-node \
         --id N` for each node of a new region, and keep the nodes of a region that is there in the file"
    );
    Err(Failed::new(Exit::Failed, text))
}

/// Makes every node part of one cluster, to found it; says of which.
async fn adopt_all(
    file: &ClusterFile,
    mut founding: Founding,
    asked: &[NodeReport],
) -> Result<(String, Founding), Failed> {
    let known = asked.iter().find_map(NodeReport::cluster_id);
    let mut cluster_id =
        known.map_or_else(|| format!("{:032x}", rand::random::<u128>()), str::to_owned);
    for (nth, asked) in asked.iter().enumerate() {
        let (id, request) =
            (asked.node.id, adoption(file, &founding, &asked.node, &cluster_id, Vec::new()));
        let answer = asked.client.adopt(&request).await.map_err(|error| {
            let what = if nth == 0 { "nothing was changed" } else { "nothing was formed" };
            let text = format!(
                "node {id}: {error}. {what}: mend that, and repeat `ratequeue cluster init`"
            );
            Failed::new(Exit::Failed, text)
        })?;

        if nth == 0 && founding.restored.is_some() {
            // What it was told first counts, as for the id.
            let view = asked.client.cluster().await.map_err(failed)?;
            founding.restored = view.founding.and_then(|founding| founding.restored);
        }
        if nth == 0 && known.is_none() {
            cluster_id = answer.cluster_id;
        } else if answer.cluster_id != cluster_id {
            let text = format!(
                "node {id} belongs to another cluster ({}): nothing was formed. Give it an empty data folder, or take it out of \
                 the file",
                answer.cluster_id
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
        name: file.name.clone(),
        cluster_id: cluster_id.to_owned(),
        node: node.id,
        region: node.region.clone(),
        founding: Some(founding.clone()),
        reach,
    }
}

/// A group that is formed with an address at which a node does not answer may never find a leader,
/// and keeps the address. So every node looks for every other one first: nodes listen for each
/// other from the moment they are adopted.
async fn refuse_unreached(
    file: &ClusterFile,
    founding: &Founding,
    asked: &[NodeReport],
    cluster_id: &str,
) -> Result<(), Failed> {
    let nodes: Vec<NodeView> = asked.iter().map(|asked| asked.node.clone()).collect();
    let looks = asked.iter().map(async |from| {
        let request = adoption(file, founding, &from.node, cluster_id, nodes.clone());
        from.client.adopt(&request).await.map(|answer| (from.node.id, answer.unreached))
    });
    let looks = try_join_all(looks).await.map_err(failed)?;

    let mut missed: BTreeMap<(u64, String), Vec<(u64, String)>> = BTreeMap::new();
    for (from, unreached) in looks {
        for UnreachedNode { id, peer, reason } in unreached {
            missed.entry((id, peer)).or_default().push((from, reason));
        }
    }
    if missed.is_empty() {
        return Ok(());
    }

    let what = if is_formed(asked, GLOBAL) { "nothing was changed" } else { "nothing was formed" };
    let text = format!(
        "{}: {what}. Correct the peer address in the cluster file, open the port between the machines, restart the nodes that \
         run with a wrong file, and repeat `ratequeue cluster init`",
        missed.iter().map(describe_missed).collect::<Vec<_>>().join("; ")
    );
    Err(Failed::new(Exit::Failed, text))
}

/// A node that was not reached at an address, by whom, and why.
fn describe_missed(((id, peer), from): (&(u64, String), &Vec<(u64, String)>)) -> String {
    let ids: Vec<u64> = from.iter().map(|(from, _)| *from).collect();
    let reason = from.first().map(|(_, reason)| reason.as_str()).unwrap_or_default();
    format!("node {id} does not answer nodes {ids:?} at its peer address {peer} ({reason})")
}

/// Waits for so long until every node is ready.
async fn wait_ready(
    nodes: &Nodes,
    within: Duration,
    is_restored: bool,
) -> Result<Vec<NodeReport>, Failed> {
    let deadline = Instant::now() + within;
    loop {
        let asked = nodes.ask().await?;
        // The API keys of a backup count as soon as the cluster is formed, and not before.
        let asks_for_key = |asked: &NodeReport| {
            is_restored && asked.view.as_ref().is_err_and(Silence::asks_for_key)
        };
        let is_waiting = |asked: &&NodeReport| !is_ready(asked) && !asks_for_key(asked);
        let waiting: Vec<_> = asked.iter().filter(is_waiting).map(|asked| asked.node.id).collect();
        if waiting.is_empty() {
            return Ok(asked);
        }
        if Instant::now() > deadline {
            let views = asked.iter().filter_map(|asked| asked.view.as_ref().ok());
            let progress =
                views.flat_map(|view| &view.changes).find_map(|change| change.progress.clone());
            let text = format!(
                "nodes {waiting:?} have found no leader yet, or do not reach all regions{}. It goes on by itself: look at \
                 `ratequeue cluster status`",
                progress.map(|progress| format!(": {progress}")).unwrap_or_default()
            );
            return Err(Failed::new(Exit::Failed, text));
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

/// Both its groups have a leader, it is a member of both, and it reaches all regions.
fn is_ready(asked: &NodeReport) -> bool {
    let reaches_all =
        asked.view.as_ref().is_ok_and(|view| view.regions.values().all(|region| region.reachable));
    let leads_known = [asked.own_group(), asked.group(GLOBAL)]
        .into_iter()
        .all(|group| group.is_some_and(|group| group.leader.is_some() && !group.voters.is_empty()));
    reaches_all && leads_known && !asked.is_founding()
}
