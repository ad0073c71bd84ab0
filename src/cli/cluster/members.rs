//! `ratequeue cluster add-node`, `remove-node`, `replace-node` and `rebalance`.
//!
//! The leader of the global group validates and records a change, and the group leaders carry it
//! out. These commands only request it and poll its progress, so they are safe to interrupt and
//! repeat.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use ratequeue_api::ErrorCode;
use ratequeue_api::client::ClientError;
use ratequeue_api::cluster::{AdoptRequest, ChangeAnswer, ChangeRequest, NodeView};
use tokio::sync::OnceCell;

use super::save_usage::{self, Destination};
use super::{ClusterArgs, NodeReport, Nodes, Target, check_authenticated, is_formed};
use crate::cli::output::note;
use crate::cli::{failed, print};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Time without progress after which the command stops waiting.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Add a node, which becomes a voter once it has caught up
#[derive(Debug, Args)]
pub struct AddNode {
    /// ID of the new node, which must be running and listed in the cluster file
    #[arg(long, value_name = "N")]
    id: u64,
    /// When the node restores a region, give up this template of the backup and its instances' usage,
    /// if another region has taken its names (repeatable)
    #[arg(long, value_name = "NAME")]
    drop_template: Vec<String>,
    #[command(flatten)]
    file: ClusterArgs,
}

/// Remove a node
///
/// A region's usage leaves the cluster with its last node. The command first saves it to a new JSON
/// file in the working directory. If it cannot, it fails and removes nothing.
#[derive(Debug, Args)]
pub struct RemoveNode {
    /// Node ID
    #[arg(long, value_name = "N")]
    id: u64,
    /// Allow reducing fault tolerance, or removing a lost region together with its resources
    #[arg(long)]
    shrink: bool,
    /// Save the usage to this new file, or with - to standard output
    #[arg(long, value_name = "FILE")]
    save_usage: Option<PathBuf>,
    /// Remove a region's last node without saving its usage
    #[arg(long, conflicts_with = "save_usage")]
    discard_usage: bool,
    #[command(flatten)]
    target: Target,
}

/// Replace a lost node with a new one
#[derive(Debug, Args)]
pub struct ReplaceNode {
    /// ID of the lost node
    #[arg(long, value_name = "OLD")]
    id: u64,
    /// ID of the new node, which must be running and listed in the cluster file
    #[arg(long, value_name = "NEW")]
    with: u64,
    #[command(flatten)]
    file: ClusterArgs,
}

/// Redistribute the global group's voters across regions
#[derive(Debug, Args)]
pub struct Rebalance {
    #[command(flatten)]
    target: Target,
}

impl AddNode {
    pub async fn run(self) -> Result<Exit, Failed> {
        let file = self.file.read()?;
        let nodes = self.file.nodes(&file);
        let new = adopt(&nodes, &file.name, self.id, self.drop_template).await?;
        change(&nodes, &ChangeRequest::Add { node: new }).await
    }
}

impl RemoveNode {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.target.nodes().await?;
        nodes.region_of(self.id)?;
        let request = ChangeRequest::Remove { node: self.id, shrink: self.shrink };
        let (to, saved) = (Destination::of(self.save_usage), OnceCell::new());
        let result = watch(&nodes, async |leader| {
            // Checked before each request, because another command may be removing the other nodes.
            if let Some(region) = save_usage::region_closed_by(leader, self.id)
                && !self.discard_usage
                && let Err(unsaved) =
                    saved.get_or_try_init(|| save_usage::save(&nodes, leader, region, &to)).await
            {
                return Ok(Err(unsaved));
            }
            let response = leader.client.change_members(&request).await;
            if response.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::BadRequest))
                && saved.get().into_iter().flatten().any(|path| std::fs::remove_file(path).is_ok())
            {
                note("deleted that file again, because the region keeps its usage");
            }
            response.map(Ok)
        })
        .await?;

        let text = format!("{result}\nStop the node and remove it from the cluster file.\n");
        if to == Destination::Stdout {
            eprint!("{text}");
        } else {
            print(&text);
        }
        Ok(Exit::Done)
    }
}

impl ReplaceNode {
    pub async fn run(self) -> Result<Exit, Failed> {
        let file = self.file.read()?;
        let nodes = self.file.nodes(&file);
        nodes.region_of(self.with)?;
        if self.id == self.with {
            let text = "node ids cannot be reused: give the new node a new id and add it to the cluster file";
            return Err(Failed::new(Exit::Usage, text));
        }
        let new = adopt(&nodes, &file.name, self.with, Vec::new()).await?;
        change(&nodes, &ChangeRequest::Replace { node: self.id, with: new }).await
    }
}

impl Rebalance {
    pub async fn run(self) -> Result<Exit, Failed> {
        change(&self.target.nodes().await?, &ChangeRequest::Rebalance {}).await
    }
}

/// Requests a change and waits for it to complete.
async fn change(nodes: &Nodes, request: &ChangeRequest) -> Result<Exit, Failed> {
    let result = watch(nodes, async |leader| leader.client.change_members(request).await.map(Ok));
    print(&format!("{}\n", result.await?));
    Ok(Exit::Done)
}

/// Repeats a request at the global leader until its change is complete, and returns the result. Only
/// a [`ClientError`] can be retried.
async fn watch(
    nodes: &Nodes,
    request: impl AsyncFn(&NodeReport) -> Result<Result<ChangeAnswer, Failed>, ClientError>,
) -> Result<String, Failed> {
    let (mut shown, mut moved) = (String::new(), Instant::now());
    loop {
        let response = nodes.at_leader(GLOBAL, &request).await??;
        if response.done {
            return Ok(response.progress);
        }

        if response.progress != shown {
            (shown, moved) = (response.progress, Instant::now());
            if std::io::stderr().is_terminal() {
                eprintln!("ratequeue: {shown}");
            }
        }
        if moved.elapsed() > STALLED_AFTER {
            return Err(Failed::new(
                Exit::Failed,
                format!(
                    "the change is stalled: {shown}. It continues once the cause is fixed. Repeat \
                     this command to keep waiting, or cancel the change with `remove-node` for a \
                     joining node or `add-node` for a leaving one"
                ),
            ));
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Gives a new node the cluster id, so that it can join. It never bootstraps a group itself.
async fn adopt(
    nodes: &Nodes,
    cluster: &str,
    id: u64,
    drop_templates: Vec<String>,
) -> Result<NodeView, Failed> {
    nodes.region_of(id)?;
    let fail = |text: String| Failed::new(Exit::Failed, text);
    let all = nodes.poll().await?;
    if !is_formed(&all, GLOBAL) {
        check_authenticated(&all)?;
    }
    let Some(new) = all.iter().find(|polled| polled.node.id == id) else {
        return Err(fail(format!("the file has no node {id}")));
    };
    if let Err(why) = &new.view {
        return Err(fail(format!("node {id} is unreachable: start it first. {why}")));
    }
    let others = || all.iter().filter(|polled| polled.node.id != id);
    let Some(formed) = others().find(|polled| polled.has_voters(GLOBAL)) else {
        return Err(fail("there is no cluster to join: run `ratequeue cluster init`".to_owned()));
    };
    if new.cluster_id().is_none() && others().any(|polled| polled.knows(id)) {
        return Err(fail(format!(
            "node {id} is already a member, but its data directory is empty. A node that lost its \
             data cannot rejoin under its old id: give it a new id and run `ratequeue cluster \
             replace-node --id {id} --with NEW`"
        )));
    }

    let cluster_id = formed.cluster_id().unwrap_or_default().to_owned();
    let request = AdoptRequest {
        name: cluster.to_owned(),
        cluster_id: cluster_id.clone(),
        node: id,
        region: new.node.region.clone(),
        founding: None,
        reach: Vec::new(),
        drop_templates,
    };
    let response = new.client.adopt(&request).await.map_err(failed)?;
    if response.cluster_id != cluster_id {
        let text = format!(
            "node {id} belongs to another cluster ({}): give it an empty data directory",
            response.cluster_id
        );
        return Err(fail(text));
    }
    // Use the addresses that the node advertises, as for every member.
    let reported =
        new.view.iter().flat_map(|view| view.regions.values()).flat_map(|region| &region.nodes);
    Ok(reported.into_iter().find(|node| node.id == id).unwrap_or(&new.node).clone())
}
