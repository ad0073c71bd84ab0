//! Nine nodes in three regions, on a network with latency and partitions between the regions.
//! On the virtual clock, the simulator is that network. On the real clock, `tests/testnet/net.py`
//! builds it, which requires root, python3 and nftables.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use ratequeue_test_clock::is_virtual;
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
    /// Names the network namespaces. The simulator needs none.
    tag: Option<String>,
}

/// Returns a region's number in `net.py` and in the simulator.
fn number(region: &str) -> usize {
    REGIONS.iter().position(|name| *name == region).unwrap() + 1
}

/// Calls a function of the simulator for both directions of each link that `is_chosen` selects.
fn set_links(function: &str, value: u64, is_chosen: impl Fn([&str; 2]) -> bool) {
    let links = REGIONS.into_iter().flat_map(|from| REGIONS.map(|to| [from, to]));
    let links =
        links.filter(|&[from, to]| from != to && (is_chosen([from, to]) || is_chosen([to, from])));
    let calls = links.map(|link| link.map(number));
    let calls =
        calls.map(|[from, to]| format!("ctypes.CDLL(None).{function}({from}, {to}, {value})"));
    let program = format!("import ctypes; {}", calls.collect::<Vec<_>>().join("; "));
    assert!(Command::new("python3").args(["-S", "-c", &program]).status().unwrap().success());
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
        let (wan, mut cluster) = if is_virtual() { Self::simulated() } else { Self::real()? };
        cluster.global = GLOBAL_SECTION.to_owned();
        cluster.write();
        Some((wan, cluster))
    }

    fn simulated() -> (Self, Cluster) {
        let mut cluster = Cluster::configured_in(&REGIONS.map(|region| (region, 3)));
        for id in 1..=9 {
            let region = number(cluster.region_of(id));
            // As in a namespace, the node does not ask the global leader whether keys exist.
            let env = [("MACHINE_NODE", region.to_string()), ("RATEQUEUE_AUTH", "off".to_owned())];
            cluster.node_mut(id).env.extend(env);
        }
        set_links("machine_delay", ROUND_TRIP_MS * 1_000 / 2, |_| true);
        (Self { tag: None }, cluster)
    }

    fn real() -> Option<(Self, Cluster)> {
        let pid = std::process::id().to_string();
        let tag = format!("rw{}", rustix::thread::gettid().as_raw_nonzero());
        let wan = Self { tag: Some(tag.clone()) };
        let round_trip = ROUND_TRIP_MS.to_string();
        let args = ["up", "--tag", &tag, "--regions", "3", "--nodes", "3", "--rtt-ms", &round_trip];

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

        Some((wan, Cluster::of("test", nodes[0].2.http.ip(), nodes)))
    }

    /// Cuts or heals the chosen links: in the simulator, or else by this command of `net.py`.
    fn set_cut(&self, is_cut: bool, command: &[&str], is_chosen: impl Fn([&str; 2]) -> bool) {
        match &self.tag {
            Some(tag) => _ = net(&[command, &["--tag", tag]].concat()).unwrap(),
            None => set_links("machine_cut", is_cut.into(), is_chosen),
        }
    }

    /// Partitions a region from all others by dropping its packets.
    pub fn cut(&self, region: &str) {
        self.set_cut(true, &["cut", &number(region).to_string()], |link| link.contains(&region));
    }

    /// Drops the packets between two regions. Both still reach the third.
    pub fn cut_link(&self, regions: [&str; 2]) {
        let [one, other] = regions.map(|region| number(region).to_string());
        self.set_cut(true, &["cut-link", &one, &other], |link| link == regions);
    }

    /// Partitions all regions from each other.
    pub fn cut_all(&self) {
        self.set_cut(true, &["cut", "all"], |_| true);
    }

    /// Reconnects all regions.
    pub fn heal(&self) {
        self.set_cut(false, &["heal"], |_| true);
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        if let Some(tag) = &self.tag
            && let Err(error) = net(&["down", "--tag", tag])
        {
            eprintln!("{error}");
        }
    }
}
