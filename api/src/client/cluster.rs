//! Cluster status and membership requests.

use std::time::Duration;

use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::attempt::TimeShare;
use super::stream::{ByteStream, unavailable};
use super::{Client, ClientError};
use crate::{cluster, path};

/// How long a node waits for an unresponsive peer, at the longest round trip between regions.
const SILENT_NODE: Duration = Duration::from_secs(3);
/// Time allowed for opening the Raft groups, on a machine that starts many nodes at once.
const OPENING_GROUPS: Duration = Duration::from_secs(20);

/// Time allowed for opening the groups from a backup, which may be large.
const RESTORING_GROUPS: Duration = Duration::from_secs(600);
/// Time allowed for creating the checkpoint that a copy is made from.
const COPY_BEGINS_WITHIN: Duration = Duration::from_secs(300);
/// Time allowed for rendering the metrics.
const METRICS_BEGIN_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// Returns the cluster as one node sees it.
    pub async fn cluster(&self) -> Result<cluster::ClusterView, ClientError> {
        self.call_with::<(), _>(
            TimeShare::OneNode,
            Duration::ZERO,
            Method::GET,
            "/v1/cluster",
            None,
        )
        .await
    }

    /// Returns every node's status report. An unresponsive node delays the response by 2 to 3 s.
    pub async fn nodes(&self) -> Result<cluster::NodesView, ClientError> {
        // Do not mistake a node that waits for a dead peer for a dead node.
        let (share, path) = (TimeShare::Half, "/v1/cluster/nodes");
        self.call_with::<(), _>(share, SILENT_NODE, Method::GET, path, None).await
    }

    /// Returns the health of the nodes, as they have reported it to one node.
    pub async fn cluster_health(&self) -> Result<cluster::HealthView, ClientError> {
        let (share, path) = (TimeShare::OneNode, "/v1/cluster/health");
        self.call_with::<(), _>(share, Duration::ZERO, Method::GET, path, None).await
    }

    /// Returns the round trips and the broken links between the regions.
    pub async fn links(&self) -> Result<cluster::LinksView, ClientError> {
        let (share, path) = (TimeShare::Half, "/v1/cluster/links");
        self.call_with::<(), _>(share, SILENT_NODE, Method::GET, path, None).await
    }

    /// Returns the age of each region's unconfirmed report to the global budgets.
    pub async fn reports(&self) -> Result<cluster::ReportsView, ClientError> {
        let (share, path) = (TimeShare::Half, "/v1/cluster/reports");
        self.call_with::<(), _>(share, SILENT_NODE, Method::GET, path, None).await
    }

    /// Streams a copy of one group's state, as frames with a 4-byte little-endian length prefix.
    pub async fn copy(&self, group: &str) -> Result<ByteStream, ClientError> {
        let url = self.nodes.first(None);
        let path = format!("/v1/cluster/groups/{}/copy", path::segment(group));
        match timeout(COPY_BEGINS_WITHIN, self.stream(&url, &path, None)).await {
            Ok(opened) => opened.map_err(|(_, error)| error),
            Err(_elapsed) => Err(unavailable("request timed out", &url)),
        }
    }

    /// Streams the metrics of one node, as Prometheus text.
    pub async fn metrics(&self) -> Result<ByteStream, ClientError> {
        let url = self.nodes.first(None);
        match timeout(METRICS_BEGIN_WITHIN, self.stream(&url, "/metrics", None)).await {
            Ok(opened) => opened.map_err(|(_, error)| error),
            Err(_elapsed) => Err(unavailable("request timed out", &url)),
        }
    }

    /// Joins an empty node to a cluster, and returns the cluster that it now belongs to.
    pub async fn adopt(
        &self,
        request: &cluster::AdoptRequest,
    ) -> Result<cluster::AdoptAnswer, ClientError> {
        let (share, path) = (TimeShare::OneNode, "/v1/cluster/adopt");
        let is_restored =
            request.founding.as_ref().is_some_and(|founding| founding.restored.is_some());
        let within = if is_restored { RESTORING_GROUPS } else { OPENING_GROUPS };
        self.call_with(share, within, Method::POST, path, Some(request)).await
    }

    /// Asks a node to bootstrap the cluster in its cluster file, and returns the progress. Repeat
    /// until it is complete.
    pub async fn form(&self) -> Result<cluster::FormAnswer, ClientError> {
        self.post("/v1/cluster/form", &serde_json::Map::new()).await
    }

    /// Requests a membership change from the leader of the global group, and returns its progress.
    /// The request is idempotent.
    pub async fn change_members(
        &self,
        request: &cluster::ChangeRequest,
    ) -> Result<cluster::ChangeAnswer, ClientError> {
        self.post("/v1/cluster/changes", request).await
    }

    /// Transfers leadership. Must be sent to the leader.
    pub async fn transfer_leader(
        &self,
        request: &cluster::TransferLeaderRequest,
    ) -> Result<cluster::TransferLeaderAnswer, ClientError> {
        self.post("/v1/cluster/transfer-leader", request).await
    }

    /// Keeps leadership from being moved to a node. Must be sent to that node.
    pub async fn drain(
        &self,
        request: &cluster::DrainRequest,
    ) -> Result<cluster::DrainAnswer, ClientError> {
        self.post("/v1/cluster/drain", request).await
    }

    async fn post<B: Serialize, A: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
    ) -> Result<A, ClientError> {
        self.call_with(TimeShare::OneNode, Duration::ZERO, Method::POST, path, Some(body)).await
    }
}
