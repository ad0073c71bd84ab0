//! Options that select a cluster, by its file or by the URL of a node.

use std::path::PathBuf;

use clap::Args;
use futures::future::join_all;
use ratequeue_api::cluster::{ClusterView, NodeView};

use super::NODE_TIMEOUT;
use super::nodes::{FILE, Nodes, PollError, client_of, poll};
use crate::cli::connection::{Access, advertised_url};
use crate::config::ClusterFile;
use crate::exit::{Exit, Failed};

/// Options for commands that need a cluster file.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Cluster file
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE")]
    pub cluster: PathBuf,
    #[command(flatten)]
    pub access: Access,
}

/// Options that select a cluster. Flags take precedence over the environment, and a file over a
/// URL.
#[derive(Debug, Args)]
pub struct Target {
    /// Cluster file [env: RATEQUEUE_CLUSTER=]
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    cluster: Option<PathBuf>,
    /// Discover the nodes from these URLs instead of a file [env: RATEQUEUE_URL=] [default:
    /// http://127.0.0.1:7600]
    #[arg(long, value_name = "URLS")]
    url: Option<String>,
    #[command(flatten)]
    pub access: Access,
}

impl ClusterArgs {
    pub fn read(&self) -> Result<ClusterFile, Failed> {
        self.access.cluster(&self.cluster)
    }

    pub fn nodes(&self, file: &ClusterFile) -> Nodes {
        Nodes::new(file.views(), self.access.clone(), FILE)
    }
}

impl Target {
    /// Returns the nodes of the selected cluster.
    pub async fn nodes(&self) -> Result<Nodes, Failed> {
        let in_environment = || ratequeue_input::env::path("RATEQUEUE_CLUSTER");
        let file = self
            .cluster
            .clone()
            .or_else(|| if self.url.is_none() { in_environment() } else { None });
        if let Some(file) = file {
            let file = self.access.cluster(&file)?;
            return Ok(Nodes::new(file.views(), self.access.clone(), FILE));
        }

        let url = self.url.clone().or_else(|| ratequeue_input::env::var("RATEQUEUE_URL"));
        self.poll(url.as_deref().unwrap_or(self.access.default_url())).await
    }

    /// Fetches the node list from these URLs.
    async fn poll(&self, urls: &str) -> Result<Nodes, Failed> {
        // Validate all URLs before sending any request.
        let given = self.access.client(urls, NODE_TIMEOUT)?;
        let polls = given.urls().iter().map(async |url| {
            let view = match client_of(url, &self.access) {
                Ok(client) => poll(&client).await,
                Err(failed) => Err(PollError::Setup(failed.text)),
            };
            (url.as_str(), view)
        });

        let (mut views, mut unreachable) = (Vec::new(), Vec::new());
        for (url, view) in join_all(polls).await {
            match view {
                Ok(view) => views.push((url, view)),
                Err(why) => unreachable.push(format!("{url}: {why}")),
            }
        }
        let Some(nodes) = nodes_of(&views) else {
            let text = format!(
                "cannot connect to any node: {}. Pass the URL of a running node, or --cluster FILE",
                unreachable.join("; ")
            );
            return Err(Failed::new(Exit::Unavailable, text));
        };
        Ok(Nodes::new(nodes, self.access.clone(), "the cluster"))
    }
}

/// Returns the node list of the first view, preferring a bootstrapped node's. A node that responded
/// keeps the URL that worked, because its advertised address may be unreachable from here.
fn nodes_of(views: &[(&str, ClusterView)]) -> Option<Vec<NodeView>> {
    let is_formed = |(_, view): &&(&str, ClusterView)| view.cluster_id.is_some();
    let (source, named_by) = views.iter().find(is_formed).or(views.first())?;
    let nodes = named_by.regions.values().flat_map(|region| region.nodes.iter().cloned());
    let answered_at =
        |id: u64| views.iter().find(|(_, view)| view.node == id).map(|(url, _)| (*url).to_owned());
    Some(
        nodes
            .map(|node| NodeView {
                http: answered_at(node.id).unwrap_or_else(|| advertised_url(source, &node.http)),
                ..node
            })
            .collect(),
    )
}
