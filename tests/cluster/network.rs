//! A network of sites, with latency and partitions between them. A site has the nodes of a region,
//! or a single node. Sites count from 1, and the test itself always reaches every node.
//!
//! On the virtual clock, the simulator is that network. On the real clock, `tests/testnet/net.py`
//! builds it from one namespace per site, which requires root, python3 and iproute2.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use ratequeue_test_clock::is_virtual;
use serde_json::Value;

use crate::addresses::Addresses;
use crate::cluster::{Cluster, REGION};

/// The emulated network. Dropping it tears it down.
#[derive(Debug)]
pub struct Network {
    sites: usize,
    /// The name of a real network. The simulator needs none.
    tag: Option<String>,
}

/// A site of a real network.
#[derive(Debug)]
pub struct Site {
    pub namespace: String,
    pub hosts: Vec<Addresses>,
}

/// Runs `net.py`, and returns its stdout, or its stderr if it fails.
fn net(args: &[&str]) -> Result<String, String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testnet/net.py");
    let output = Command::new("python3").arg(script).args(args).output();
    let output = output.map_err(|error| format!("python3 cannot be run: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Runs `ip` in a namespace of a real network, with these space-separated arguments.
pub fn ip(namespace: &str, args: &str) {
    let output = Command::new("ip").args(["-n", namespace]).args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {args}: {output:?}");
}

impl Network {
    /// Configures a cluster of one region, in which each of three nodes is the site with its id.
    /// Returns `None` if the test must be skipped.
    pub fn with_three_nodes() -> Option<(Self, Cluster)> {
        Self::with_sites(&[REGION; 3], 1, 0)
    }

    /// Configures a cluster with `nodes` nodes in each site, without starting them. `regions` has
    /// the region of each site. Returns `None` if the test must be skipped.
    pub fn with_sites(
        regions: &[&str],
        nodes: usize,
        round_trip_ms: u64,
    ) -> Option<(Self, Cluster)> {
        if is_virtual() {
            return Some(Self::simulated(regions, nodes, round_trip_ms));
        }
        let (network, sites) = Self::real(regions.len(), nodes, round_trip_ms)?;
        let mut specs = Vec::new();
        for (site, region) in sites.iter().zip(regions) {
            for addresses in &site.hosts {
                let id = u64::try_from(specs.len()).unwrap() + 1;
                specs.push((id, (*region).to_owned(), *addresses, Some(site.namespace.clone())));
            }
        }
        Some((network, Cluster::of("test", sites[0].hosts[0].http.ip(), specs)))
    }

    fn simulated(regions: &[&str], nodes: usize, round_trip_ms: u64) -> (Self, Cluster) {
        let sizes: Vec<_> = regions.iter().map(|region| (*region, nodes)).collect();
        let mut cluster = Cluster::configured_in(&sizes);
        for (nth, member) in cluster.members.values_mut().enumerate() {
            member.env.push(("MACHINE_NODE", (nth / nodes + 1).to_string()));
            // As in a namespace, the node does not ask the global leader whether keys exist.
            member.env.push(("RATEQUEUE_AUTH", "off".to_owned()));
        }
        let network = Self { sites: regions.len(), tag: None };
        network.set_simulated_links("machine_delay", round_trip_ms * 1_000 / 2, |_| true);
        (network, cluster)
    }

    /// Creates the namespaces of `sites` sites, with the addresses of `hosts` hosts in each.
    /// Returns `None` if the test must be skipped.
    pub fn real(sites: usize, hosts: usize, round_trip_ms: u64) -> Option<(Self, Vec<Site>)> {
        let tag = format!("rw{}", rustix::thread::gettid().as_raw_nonzero());
        let network = Self { sites, tag: Some(tag.clone()) };
        let up = format!(
            "up --tag {tag} --regions {sites} --nodes {hosts} --rtt-ms {round_trip_ms} --until-pid {}",
            std::process::id()
        );
        let layout: Value = match net(&up.split(' ').collect::<Vec<_>>()) {
            Ok(layout) => serde_json::from_str(&layout).unwrap(),
            Err(error)
                if std::env::var("RATEQUEUE_TEST_NO_NETNS").is_ok_and(|value| value == "1") =>
            {
                println!("skipped: {error}");
                return None;
            }
            Err(error) => panic!(
                "the network cannot be made: {error}. Run this as root with python3 and iproute2 (scripts/setup.sh test), or \
                 leave it out with RATEQUEUE_TEST_NO_NETNS=1"
            ),
        };

        let address = |text: &Value| -> SocketAddr { text.as_str().unwrap().parse().unwrap() };
        let host =
            |node: &Value| Addresses { http: address(&node["http"]), peer: address(&node["peer"]) };
        let site = |site: &Value| Site {
            namespace: site["namespace"].as_str().unwrap().to_owned(),
            hosts: site["nodes"].as_array().unwrap().iter().map(host).collect(),
        };
        Some((network, layout["regions"].as_array().unwrap().iter().map(site).collect()))
    }

    /// Calls a function of the simulator for both directions of each link that `is_chosen` selects.
    fn set_simulated_links(
        &self,
        function: &str,
        value: u64,
        is_chosen: impl Fn([u64; 2]) -> bool,
    ) {
        let sites = || (1..).take(self.sites);
        let links = sites().flat_map(|from| sites().map(move |to| [from, to]));
        let links = links
            .filter(|&[from, to]| from != to && (is_chosen([from, to]) || is_chosen([to, from])));
        let calls =
            links.map(|[from, to]| format!("ctypes.CDLL(None).{function}({from}, {to}, {value})"));
        let program = format!("import ctypes; {}", calls.collect::<Vec<_>>().join("; "));
        assert!(Command::new("python3").args(["-S", "-c", &program]).status().unwrap().success());
    }

    /// Cuts or heals the chosen links: in the simulator, or else by this command of `net.py`.
    fn set_cut(&self, is_cut: bool, command: &[&str], is_chosen: impl Fn([u64; 2]) -> bool) {
        match &self.tag {
            Some(tag) => _ = net(&[command, &["--tag", tag]].concat()).unwrap(),
            None => self.set_simulated_links("machine_cut", is_cut.into(), is_chosen),
        }
    }

    /// Partitions a site from all others by dropping its packets, so neither side is notified.
    pub fn cut(&self, site: u64) {
        self.set_cut(true, &["cut", &site.to_string()], |link| link.contains(&site));
    }

    /// Drops the packets between two sites. Both still reach the others.
    pub fn cut_link(&self, sites: [u64; 2]) {
        let [one, other] = sites.map(|site| site.to_string());
        self.set_cut(true, &["cut-link", &one, &other], |link| link == sites);
    }

    /// Partitions all sites from each other.
    pub fn cut_all(&self) {
        self.set_cut(true, &["cut", "all"], |_| true);
    }

    /// Reconnects all sites.
    pub fn heal(&self) {
        self.set_cut(false, &["heal"], |_| true);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some(tag) = &self.tag
            && let Err(error) = net(&["down", "--tag", tag])
        {
            eprintln!("{error}");
        }
    }
}
