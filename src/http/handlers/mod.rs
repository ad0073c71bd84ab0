//! Request handlers. Each one parses its request, calls the service and builds the response.

pub mod acquire;
pub mod batch;
pub mod cluster;
pub mod daily;
pub mod dashboard;
pub mod delete_usage;
mod edit;
pub mod events;
pub mod keys;
pub mod leases;
pub mod overview;
pub mod resources;
pub mod stats;
pub mod template_stats;
pub mod templates;
pub mod usage;

use axum::response::Response;
use ratequeue_raft::Group;

use super::relayed;
use super::response::{DecidedBy, log_index};
use crate::service::{Decided, Routed};

/// Builds the response for a result. `render` receives a local value and the name of its group.
fn respond<T>(routed: Routed<T>, render: impl FnOnce(T, &str) -> Response) -> Response {
    respond_in(routed, |value, group| render(value, group.name()))
}

/// Like [`respond`], and passes the group itself.
fn respond_in<T>(routed: Routed<T>, render: impl FnOnce(T, &Group) -> Response) -> Response {
    match routed {
        Routed::Local(Decided { value, group, index, contact }) => {
            let mut response = render(value, &group);
            if let Some(index) = index {
                log_index(response.headers_mut(), index);
            }
            response.extensions_mut().insert(DecidedBy(contact.unwrap_or(group)));
            response
        }
        Routed::Relayed(reply) => relayed::response(reply),
    }
}
