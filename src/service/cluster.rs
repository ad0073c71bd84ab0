//! Cluster status, bootstrap and membership changes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use ratequeue_api::cluster::{
    AdoptAnswer, AdoptRequest, ChangeAnswer, ChangeRequest, ClusterView, FormAnswer, LinksView,
    NodeReport, NodeView, NodesView,
};
use ratequeue_limiter::ResourceName;
use ratequeue_raft::caps::MEMBERS_MAX;
use ratequeue_raft::{Group, NodeId};

use super::Service;
use super::error::{Cause, ServiceError};
use super::resources::exists_in;
use crate::cluster;
use crate::config::check_view;
use crate::node::NotJoined;
use crate::node::candidacy::DRAIN_TIME;

/// Timeout of the readiness check in a report.
const READY_WITHIN: Duration = Duration::from_secs(1);

impl Service {
    /// The cluster as this node sees it.
    pub async fn cluster(&self) -> ClusterView {
        cluster::view::of(&self.node).await
    }

    /// Builds this node's status report.
    pub async fn report(&self) -> NodeReport {
        // Do not wait for the full timeout that proves a lost quorum.
        let ready = tokio::time::timeout(READY_WITHIN, self.ready()).await;
        cluster::view::report(&self.node, ready.is_ok_and(|ready| ready.is_ok())).await
    }

    /// Collects the report of every node.
    pub async fn nodes(&self) -> NodesView {
        cluster::view::nodes(&self.node, self.report().await).await
    }

    /// Collects each region's view of its links to the others.
    pub async fn links(&self) -> LinksView {
        cluster::view::links(&self.node).await
    }

    /// Starts bootstrap unless the cluster exists, and returns its progress.
    pub fn form(&self) -> FormAnswer {
        self.node.form()
    }

    /// Assigns an empty node to a cluster. Returns the cluster that it belongs to, and the nodes in
    /// `reach` that did not respond.
    ///
    /// # Errors
    /// The request is intended for another node or does not match this one's configuration.
    pub async fn adopt(&self, request: AdoptRequest) -> Result<AdoptAnswer, ServiceError> {
        self.check_adoption(&request)?;
        let AdoptRequest { cluster_id, founding, reach, drop_templates, .. } = request;
        self.node.restored_templates.lock().may_drop = drop_templates.into_iter().collect();
        // Spawned, so that a client disconnect cannot interrupt it.
        let node = Arc::clone(&self.node);
        let adopting = tokio::spawn(async move {
            cluster::bootstrap::adopt(&node, &cluster_id, founding.as_ref()).await
        });
        let cluster_id = adopting.await.map_err(|_ended| Cause::ShuttingDown)??;

        // This must work while a restored cluster is still waiting for its nodes.
        let regions = &self.node.member().ok_or(NotJoined)?.regions;
        let unreached = regions.unreached(self.node_id(), &reach).await;
        Ok(AdoptAnswer { cluster_id, unreached })
    }

    fn check_adoption(&self, request: &AdoptRequest) -> Result<(), ServiceError> {
        let refuse = |text: String| Err(Cause::NotForThisNode(text).into());
        let (cluster, id, own) =
            (&self.node.options.cluster.name, self.node_id(), &self.node.options.region);
        if request.name != *cluster || request.node != id {
            let (node, name) = (request.node, &request.name);
            return refuse(format!(
                "This is node {id} of cluster {cluster}, not node {node} of {name}."
            ));
        }
        if request.cluster_id.len() != 32
            || !request.cluster_id.bytes().all(|c| c.is_ascii_hexdigit())
        {
            return refuse("cluster_id must be 32 hexadecimal digits.".to_owned());
        }
        if request.reach.len() > MEMBERS_MAX {
            return refuse(format!("reach: a cluster has at most {MEMBERS_MAX} nodes."));
        }

        let founders = request.founding.iter().flat_map(|founding| &founding.nodes);
        request.reach.iter().chain(founders).try_for_each(check_node)?;
        if request.region != *own {
            let region = &request.region;
            return refuse(format!(
                "Node {id} was started with a file in which it is in region {own}, not {region}: give all nodes the same file."
            ));
        }
        Ok(())
    }

    /// Requests a membership change and returns its progress. Idempotent. Runs on the leader of the
    /// global group.
    ///
    /// # Errors
    /// The change is invalid or unsafe, or this node is not the leader.
    pub async fn change_members(
        &self,
        request: ChangeRequest,
    ) -> Result<ChangeAnswer, ServiceError> {
        match &request {
            ChangeRequest::Add { node }
            | ChangeRequest::Replace { with: node, .. }
            | ChangeRequest::Move { node } => {
                check_node(node)?;
            }
            ChangeRequest::Remove { .. } | ChangeRequest::Rebalance {} => {}
        }

        // Spawned, so that a client disconnect cannot interrupt it.
        let node = Arc::clone(&self.node);
        let admitting = tokio::spawn(async move {
            Ok::<_, NotJoined>(cluster::admit(&node, node.joined_member()?, &request).await)
        });
        Ok(admitting.await.map_err(|_ended| Cause::ShuttingDown)???)
    }

    /// Returns the warning for a membership change that discards a region's usage.
    pub fn change_warning(&self, request: &ChangeRequest) -> Option<String> {
        let ChangeRequest::Remove { node, .. } = request else { return None };
        let region = cluster::removal::region_closed_by(self.node.member()?, *node)?;
        Some(format!(
            "node {node} is the last of region {region}, so usage reports will no longer include that region's daily and monthly rows"
        ))
    }

    /// Streams a copy of a local group's state that includes every acknowledged write.
    ///
    /// # Errors
    /// This node is not in the group, or cannot make a copy now.
    pub async fn copy(&self, group: &str) -> Result<BoxStream<'static, Bytes>, ServiceError> {
        Ok(self.group_here(group)?.copy().await?)
    }

    fn group_here(&self, group: &str) -> Result<&Group, ServiceError> {
        let member = self.node.joined_member()?;
        member.group_of(group).ok_or_else(|| {
            let here = member.groups().map(Group::name).join(" and ");
            Cause::NotForThisNode(format!("This node is in the groups {here}, not in {group}."))
                .into()
        })
    }

    /// Transfers the leadership of a group and returns the new leader.
    ///
    /// # Errors
    /// This node is not the leader, or the target did not take over.
    pub async fn transfer_leader(
        &self,
        group: &str,
        to: Option<NodeId>,
    ) -> Result<NodeId, ServiceError> {
        let (node, group) = (Arc::clone(&self.node), self.group_here(group)?.clone());
        // Spawned, so that the new leader learns of the choice even if the client disconnects.
        let transferring = tokio::spawn(async move {
            Ok::<_, NotJoined>(
                cluster::leader::transfer(&node, node.joined_member()?, &group, to).await,
            )
        });
        Ok(transferring.await.map_err(|_ended| Cause::ShuttingDown)???)
    }

    /// Keeps leadership from being moved to this node, and returns for how long.
    ///
    /// # Errors
    /// The request is intended for another node.
    pub fn drain(&self, node: NodeId) -> Result<Duration, ServiceError> {
        let own = self.node_id();
        if node != own {
            return Err(
                Cause::NotForThisNode(format!("This is node {own}, not node {node}.")).into()
            );
        }
        self.node.candidacy.drain();
        Ok(DRAIN_TIME)
    }

    /// Frees a name that is reserved for a local group, unless the resource exists. A peer asks for
    /// this before it creates the resource elsewhere.
    ///
    /// # Errors
    /// A group is unavailable.
    pub async fn give_back(&self, name: &ResourceName) -> Result<(), ServiceError> {
        Ok(self.node.joined_member()?.give_back(name).await?)
    }

    /// Checks whether a resource exists in this node's region.
    ///
    /// # Errors
    /// The group is unavailable.
    pub async fn exists(&self, name: &ResourceName) -> Result<bool, ServiceError> {
        Ok(exists_in(&self.node.joined_member()?.region, name).await?)
    }
}

/// Validates the addresses of a node.
fn check_node(node: &NodeView) -> Result<(), ServiceError> {
    check_view(node).map_err(|why| ServiceError::invalid_node(node, why))
}
