//! Request handlers. Each one parses its request, calls the service and builds the response.

pub mod acquire;
pub mod batch;
pub mod cluster;
pub mod dashboard;
pub mod events;
pub mod keys;
pub mod leases;
pub mod resources;
pub mod stats;
