//! One network namespace per node, with links that can be partitioned. Requires root and iproute2.
//!
//! ```text
//!   namespace of node N          namespace of the switch          where the test runs
//!     peer 198.18.0.N  ---- pN --- bridge "peers"
//!     http 198.19.x.y  ---- hN --- bridge "http" ---- root ------- rqTID 198.19.x.14
//! ```
//! Peer traffic uses the bridge `peers` and client requests use `http`, so a test can still reach a
//! partitioned node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use crate::addresses::Addresses;

/// The test process's host number, which is the last usable one in the /28 HTTP subnet.
const TEST_HOST: u8 = 14;

/// The way in which a node is partitioned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// The link goes down, which the node's kernel notices.
    Link,
    /// Packets are dropped silently, so neither side is notified.
    Silence,
}

/// The namespaces of one test. Dropping it deletes them and all their interfaces.
#[derive(Debug)]
pub struct Network {
    /// The prefix of the namespace names, and the name of the test process's interface.
    tag: String,
    nodes: u8,
    /// The /28 subnet of the nodes' HTTP addresses.
    subnet: [u8; 4],
}

/// Runs the `ip` command with these space-separated arguments.
fn ip(args: &str) -> Result<(), String> {
    let output = Command::new("ip").args(args.split(' ')).output();
    let output = output.map_err(|error| format!("ip (package iproute2) cannot be run: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {args}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

impl Network {
    /// Creates a network for at most 13 nodes.
    ///
    /// # Errors
    /// Returns the error of the `ip` command that failed.
    pub fn create(nodes: u8) -> Result<Self, String> {
        // The id of the test's thread selects one of the 4,096 /28 subnets of 198.19.0.0/16.
        let thread = rustix::thread::gettid().as_raw_nonzero().get();
        let [.., high, low] = ((thread % 4_096) << 4).to_be_bytes();
        let network = Self { tag: format!("rq{thread}"), nodes, subnet: [198, 19, high, low] };
        let (switch, tag, test_ip) = (network.switch(), &network.tag, network.http_ip(TEST_HOST));
        ip(&format!("netns add {switch}"))?;

        for bridge in ["peers", "http"] {
            ip(&format!("-n {switch} link add {bridge} type bridge"))?;
            ip(&format!("-n {switch} link set {bridge} up"))?;
        }

        ip(&format!("link add {tag} type veth peer name root netns {switch}"))?;
        ip(&format!("-n {switch} link set root master http up"))?;
        ip(&format!("addr add {test_ip}/28 dev {tag}"))?;
        ip(&format!("link set {tag} up"))?;
        for id in 1..=nodes {
            network.add(id)?;
        }

        Ok(network)
    }

    /// Creates a node's namespace, and connects it to both bridges.
    fn add(&self, id: u8) -> Result<(), String> {
        let (switch, name) = (self.switch(), self.namespace(id));
        ip(&format!("netns add {name}"))?;
        ip(&format!("-n {name} link set lo up"))?;
        for (port, bridge, device, address) in [
            (format!("p{id}"), "peers", "peer", format!("{}/24", Self::peer_ip(id))),
            (format!("h{id}"), "http", "http", format!("{}/28", self.http_ip(id))),
        ] {
            ip(&format!("-n {switch} link add {port} type veth peer name {device} netns {name}"))?;
            ip(&format!("-n {switch} link set {port} master {bridge} up"))?;
            ip(&format!("-n {name} addr add {address} dev {device}"))?;
            ip(&format!("-n {name} link set {device} up"))?;
        }
        Ok(())
    }

    /// The namespace that holds the bridges.
    fn switch(&self) -> String {
        format!("{}sw", self.tag)
    }

    /// The namespace of a node.
    pub fn namespace(&self, id: u8) -> String {
        format!("{}n{id}", self.tag)
    }

    fn http_ip(&self, host: u8) -> IpAddr {
        let [a, b, c, d] = self.subnet;
        IpAddr::from(Ipv4Addr::new(a, b, c, d | host))
    }

    fn peer_ip(id: u8) -> IpAddr {
        IpAddr::from(Ipv4Addr::new(198, 18, 0, id))
    }

    /// Returns the addresses of a host. A node's host number is its id, unless it was relocated.
    pub fn addresses(&self, id: u8) -> Addresses {
        Addresses {
            http: SocketAddr::new(self.http_ip(id), 7600),
            peer: SocketAddr::new(Self::peer_ip(id), 7700),
        }
    }

    /// Replaces the addresses of host `from` with those of host `to` in a node's namespace.
    pub fn relocate(&self, id: u8, from: u8, to: u8) {
        let name = self.namespace(id);
        let addresses = |host: u8| {
            [
                (format!("{}/24", Self::peer_ip(host)), "peer"),
                (format!("{}/28", self.http_ip(host)), "http"),
            ]
        };
        for (change, host) in [("del", from), ("add", to)] {
            for (address, device) in addresses(host) {
                ip(&format!("-n {name} addr {change} {address} dev {device}")).unwrap();
            }
        }
    }

    /// Partitions a node from its peers.
    pub fn cut(&self, id: u64, how: Cut) {
        // `nomaster` detaches the port from its bridge, but leaves the link up.
        let change = if how == Cut::Link { "down" } else { "nomaster" };
        ip(&format!("-n {} link set p{id} {change}", self.switch())).unwrap();
    }

    /// Reconnects a node to its peers.
    pub fn heal(&self, id: u64) {
        ip(&format!("-n {} link set p{id} master peers up", self.switch())).unwrap();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let names = (1..=self.nodes).map(|id| self.namespace(id)).chain([self.switch()]);
        for name in names {
            // Some namespaces are missing if the setup failed midway.
            if let Err(error) = ip(&format!("netns del {name}")) {
                eprintln!("{error}");
            }
        }
        let _ = ip(&format!("link del {}", self.tag));
    }
}
