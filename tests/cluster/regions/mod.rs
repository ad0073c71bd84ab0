//! Clusters that span regions, with regional and global resources.
//!
//! `wan` configures three regions, with latency and partitions between them.

mod bills;
mod cancel;
mod closing;
mod copies;
mod creation;
mod definitions;
mod delivery;
mod fast_client;
mod grow;
mod keys;
mod leader;
mod loss;
mod money;
mod partition;
mod placement;
mod restore;
mod sharing;
mod stale;
mod surge;
mod visibility;
mod voters;
mod wan;
mod watching;
mod worldwide;

use crate::cluster::Cluster;

/// The regions of these tests. In a cluster of nine nodes, they have the ids 1 to 3, 4 to 6 and 7
/// to 9.
pub const EU: &str = "eu-west-1";
pub const US: &str = "us-east-1";
pub const AP: &str = "ap-south-1";
pub const REGIONS: [&str; 3] = [EU, US, AP];

/// The first node of each region, in a cluster of nine nodes.
pub const ENTRY_NODES: [u64; 3] = [1, 4, 7];

/// Starts a ready cluster of three regions with three nodes each, without added latency.
pub async fn nine_nodes() -> Cluster {
    local_regions(&REGIONS.map(|region| (region, 3))).await
}

/// Starts a ready cluster with the given number of nodes per region, without added latency.
pub async fn local_regions(regions: &[(&str, usize)]) -> Cluster {
    let mut cluster = Cluster::configured_in(regions);
    cluster.global = "[global]\nround_trip_ms = 0\n".to_owned();
    cluster.write();
    cluster.start().await;
    cluster.init().await;
    cluster
}
