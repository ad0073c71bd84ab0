//! Nine nodes in three regions, on a network with latency and partitions between the regions.
//! `tests/testnet/net.py` builds the network, and requires root, python3 and nftables.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::REGIONS;
use crate::addresses::Addresses;
use crate::cluster::Cluster;

/// The round-trip time between any two regions.
pub const ROUND_TRIP_MS: u64 = 80;

/// The cluster file states a slightly longer round-trip time than the network has.
const GLOBAL_SECTION: &str = "[global]\nround_trip_ms = 100\n";

/// The global group's longest election timeout, which follows from `round_trip_ms`.
pub const GLOBAL_ELECTION_MAX_MS: u64 = 900;

/// The emulated network. Dropping it tears it down.
#[derive(Debug)]
pub struct Wan {
    tag: String,
}

/// Runs `net.py`, and returns its stdout, or its stderr if it fails.
fn net(args: &[&str]) -> Result<String, String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testnet/net.py");
    let output = Command::new("python3").arg(script).args(args).output();
    let output = output.map_err(|error| format!("python3 cannot be run: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

impl Wan {
    /// Creates the network and starts a ready cluster of nine nodes in it. Returns `None` if the
    /// test must be skipped.
    pub async fn with_cluster() -> Option<(Self, Cluster)> {
        let (wan, mut cluster) = Self::with_nodes()?;
        cluster.start().await;
        cluster.init().await;
        Some((wan, cluster))
    }

    /// Like [`Wan::with_cluster`], without starting the nodes.
    pub fn with_nodes() -> Option<(Self, Cluster)> {
        let pid = std::process::id().to_string();
        let wan = Self { tag: format!("rw{pid}") };
        let round_trip = ROUND_TRIP_MS.to_string();
        let args =
            ["up", "--tag", &wan.tag, "--regions", "3", "--nodes", "3", "--rtt-ms", &round_trip];

        let layout = match net(&[&args[..], &["--until-pid", &pid]].concat()) {
            Ok(layout) => layout,
            Err(error)
                if std::env::var("RATEQUEUE_TEST_NO_NETNS").is_ok_and(|value| value == "1") =>
            {
                println!("regions: skipped: {error}");
                return None;
            }
            Err(error) => panic!(
                "the network cannot be made: {error}. Run this as root with python3 and nftables (scripts/setup.sh test), or \
                 leave it out with RATEQUEUE_TEST_NO_NETNS=1"
            ),
        };

        let layout: Value = serde_json::from_str(&layout).unwrap();
        let mut nodes = Vec::new();
        for (region, name) in layout["regions"].as_array().unwrap().iter().zip(REGIONS) {
            let namespace = region["namespace"].as_str().unwrap();
            for node in region["nodes"].as_array().unwrap() {
                let address =
                    |field: &str| -> SocketAddr { node[field].as_str().unwrap().parse().unwrap() };
                let addresses = Addresses { http: address("http"), peer: address("peer") };
                let id = u64::try_from(nodes.len()).unwrap() + 1;
                nodes.push((id, name.to_owned(), addresses, Some(namespace.to_owned())));
            }
        }

        let mut cluster = Cluster::of("test", nodes[0].2.http.ip(), nodes);
        cluster.global = GLOBAL_SECTION.to_owned();
        cluster.write();
        Some((wan, cluster))
    }

    /// Partitions a region from all others by dropping its packets.
    pub fn cut(&self, region: &str) {
        let number = REGIONS.iter().position(|name| *name == region).unwrap() + 1;
        net(&["cut", "--tag", &self.tag, &number.to_string()]).unwrap();
    }

    /// Drops the packets between two regions. Both still reach the third.
    pub fn cut_link(&self, regions: [&str; 2]) {
        let number = |region| REGIONS.iter().position(|name| *name == region).unwrap() + 1;
        let [one, other] = regions.map(|region| number(region).to_string());
        net(&["cut-link", "--tag", &self.tag, &one, &other]).unwrap();
    }

    /// Partitions all regions from each other.
    pub fn cut_all(&self) {
        net(&["cut", "--tag", &self.tag, "all"]).unwrap();
    }

    /// Reconnects all regions.
    pub fn heal(&self) {
        net(&["heal", "--tag", &self.tag]).unwrap();
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        if let Err(error) = net(&["down", "--tag", &self.tag]) {
            eprintln!("{error}");
        }
    }
}
