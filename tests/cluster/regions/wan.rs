//! Nine nodes in three regions, on a network with latency and partitions between the regions.

use super::REGIONS;
use crate::cluster::Cluster;
use crate::network::Network;

/// The round-trip time between any two regions.
pub const ROUND_TRIP_MS: u64 = 80;

/// The cluster file states a slightly longer round-trip time than the network has.
const GLOBAL_SECTION: &str = "[global]\nround_trip_ms = 100\n";

/// The global group's longest election timeout, which follows from `round_trip_ms`.
pub const GLOBAL_ELECTION_MAX_MS: u64 = 900;

/// Returns the site of a region.
pub fn site(region: &str) -> u64 {
    (1..).zip(REGIONS).find_map(|(site, name)| (name == region).then_some(site)).unwrap()
}

/// Creates the network and starts a ready cluster of nine nodes in it. Returns `None` if the test
/// must be skipped.
pub async fn formed() -> Option<(Network, Cluster)> {
    let (network, mut cluster) = configured()?;
    cluster.start().await;
    cluster.init().await;
    Some((network, cluster))
}

/// Like [`formed`], without starting the nodes.
pub fn configured() -> Option<(Network, Cluster)> {
    let (network, mut cluster) = Network::with_sites(&REGIONS, 3, ROUND_TRIP_MS)?;
    cluster.global = GLOBAL_SECTION.to_owned();
    cluster.write();
    Some((network, cluster))
}
