//! Handlers for cluster status, bootstrap and membership, which `ratequeue cluster` uses.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use ratequeue_api::cluster::{
    AdoptAnswer, AdoptRequest, ChangeAnswer, ChangeRequest, ClusterView, DrainAnswer, DrainRequest,
    FormAnswer, HealthView, LinksView, NodesView, ReportsView, TransferLeaderAnswer,
    TransferLeaderRequest,
};

use crate::backup::framed;
use crate::http::extract::{BufferedRequest, Json};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::Service;

/// Get the cluster view of this node
#[utoipa::path(
    get, path = "/v1/cluster", operation_id = "getCluster", tag = "monitoring",
    responses((status = 200, description = "Regions, nodes and groups", body = ClusterView))
)]
pub async fn view(State(service): State<Service>) -> Response {
    json_response(&service.cluster().await)
}

/// List the nodes with their status
#[utoipa::path(
    get, path = "/v1/cluster/nodes", operation_id = "listNodes", tag = "monitoring",
    responses((status = 200, description = "The status of each node that responded in time", body = NodesView))
)]
pub async fn nodes(State(service): State<Service>) -> Response {
    json_response(&service.nodes().await)
}

/// List the health of the nodes
///
/// Names the running nodes that have a slow or hung disk, too little CPU time, or bad links. Also
/// lists what is about to fill or expire.
#[utoipa::path(
    get, path = "/v1/cluster/health", operation_id = "listNodeHealth", tag = "monitoring",
    responses((status = 200, description = "The health of each node that this node reaches", body = HealthView))
)]
pub async fn health(State(service): State<Service>, request: BufferedRequest) -> Response {
    json_response(&service.cluster_health(&request.caller()))
}

/// List the links between the regions
#[utoipa::path(
    get, path = "/v1/cluster/links", operation_id = "listLinks", tag = "monitoring",
    responses((status = 200, description = "The links from each region that responded in time", body = LinksView))
)]
pub async fn links(State(service): State<Service>) -> Response {
    json_response(&service.links().await)
}

/// List the regions' reports to the global budgets
///
/// The usage of a budget with `regional_copies` lacks the recent spend of a region whose report is
/// overdue.
#[utoipa::path(
    get, path = "/v1/cluster/reports", operation_id = "listBudgetReports", tag = "monitoring",
    responses((status = 200, description = "One item for each region", body = ReportsView))
)]
pub async fn reports(State(service): State<Service>) -> Result<Response, Failure> {
    Ok(json_response(&service.reports().await?))
}

/// Copy the state of a group
///
/// `ratequeue backup` stores this copy.
#[utoipa::path(
    get, path = "/v1/cluster/groups/{group}/copy", operation_id = "copyGroup", tag = "cluster",
    params(("group" = String, Path, description = "A region, or `global`")),
    responses(
        (status = 200, description = "Frames, each prefixed with its length as 4 little-endian bytes", body = [u8], content_type = "application/octet-stream"),
        (status = 400, description = "This node is not in the group"),
        (status = 503, description = "The group is unavailable, or cannot be copied now"),
    )
)]
pub async fn copy(
    State(service): State<Service>,
    Path(group): Path<String>,
) -> Result<Response, Failure> {
    let frames = service.copy(&group).await?;
    let frames = frames.map(|frame| Ok::<_, Infallible>(framed(&frame)));
    let kind = [(header::CONTENT_TYPE, "application/octet-stream")];
    Ok((kind, Body::from_stream(frames)).into_response())
}

/// Bootstrap the cluster
///
/// Starts bootstrap from this node's cluster file unless the cluster exists. Repeat the request
/// until `formed` is true.
#[utoipa::path(
    post, path = "/v1/cluster/form", operation_id = "bootstrapCluster", tag = "cluster",
    responses((status = 200, description = "The progress", body = FormAnswer))
)]
pub async fn form(State(service): State<Service>) -> Response {
    json_response(&service.form())
}

/// Assign an empty node to a cluster
///
/// Returns the cluster that the node belongs to, and the nodes in `reach` that it could not reach.
#[utoipa::path(
    post, path = "/v1/cluster/adopt", operation_id = "adoptNode", tag = "cluster",
    request_body = AdoptRequest,
    responses(
        (status = 200, description = "The cluster that the node belongs to", body = AdoptAnswer),
        (status = 400, description = "The request is intended for another node"),
    )
)]
pub async fn adopt(
    State(service): State<Service>,
    Json(body): Json<AdoptRequest>,
) -> Result<Response, Failure> {
    Ok(json_response(&service.adopt(body).await?))
}

/// The progress of a membership change.
#[derive(Debug, serde::Serialize, utoipa::ToSchema)]
#[schema(as = ChangeAnswer)]
struct ChangeResponse {
    /// True if the change is complete. Otherwise it continues automatically, and repeating the
    /// request reports its progress.
    done: bool,
    /// The current step or the result.
    progress: String,
    /// Present while the last node of a region is being removed, which discards its rows of usage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Change the membership
///
/// Send this to the leader of the global group. The change completes automatically, and repeating
/// the request only reports its progress.
#[utoipa::path(
    post, path = "/v1/cluster/changes", operation_id = "changeMembers", tag = "cluster",
    request_body = ChangeRequest,
    responses(
        (status = 200, description = "The progress", body = ChangeResponse),
        (status = 400, description = "The change was rejected and had no effect"),
        (status = 503, description = "This node does not lead the global group"),
    )
)]
pub async fn change(
    State(service): State<Service>,
    Json(body): Json<ChangeRequest>,
) -> Result<Response, Failure> {
    let warnings = service.change_warning(&body).into_iter().collect();
    let ChangeAnswer { done, progress } = service.change_members(body).await?;
    Ok(json_response(&ChangeResponse { done, progress, warnings }))
}

/// Transfer leadership
///
/// Send this to the current leader of the group. The new leader of the global group stays until it
/// fails or a region cannot reach it.
#[utoipa::path(
    post, path = "/v1/cluster/transfer-leader", operation_id = "transferLeader", tag = "cluster",
    request_body = TransferLeaderRequest,
    responses((status = 200, description = "The new leader", body = TransferLeaderAnswer),
              (status = 400, description = "The transfer was rejected"))
)]
pub async fn transfer_leader(
    State(service): State<Service>,
    Json(body): Json<TransferLeaderRequest>,
) -> Result<Response, Failure> {
    let leader = service.transfer_leader(&body.group, body.to).await?;
    Ok(json_response(&TransferLeaderAnswer { group: body.group, leader }))
}

/// Drain a node
///
/// Send this to the node itself. Leadership is not moved to it until it restarts or ten minutes
/// pass, and any that it has or wins moves to another voter.
#[utoipa::path(
    post, path = "/v1/cluster/drain", operation_id = "drainNode", tag = "cluster",
    request_body = DrainRequest,
    responses((status = 200, description = "The node is ineligible", body = DrainAnswer),
              (status = 400, description = "The request is intended for another node"))
)]
pub async fn drain(
    State(service): State<Service>,
    Json(body): Json<DrainRequest>,
) -> Result<Response, Failure> {
    let ineligible_ms = service.drain(body.node)?.as_secs() * 1000;
    Ok(json_response(&DrainAnswer { ineligible_ms }))
}
