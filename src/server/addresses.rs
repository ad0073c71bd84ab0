//! The listen addresses and advertised addresses of a node.
//!
//! For HTTP and for the peer link alike, a flag overrides its environment variable, which overrides
//! the cluster file. A wildcard address is never advertised.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZero;
use std::str::FromStr;

use clap::Args;
use ratequeue_link::{Host, HostPort, InvalidHost, ListenAddress};

use crate::config::{ClusterFile, NodeConfig};

/// Address flags.
#[derive(Debug, Args)]
#[command(next_help_heading = "Addresses (default: from the cluster file)")]
pub struct Addresses {
    /// Listen address for clients: HOST:PORT, or :PORT for every interface
    #[arg(long, env = "RATEQUEUE_HTTP", value_name = "ADDRESS")]
    http: Option<ListenAddress>,
    /// Listen address for peers: HOST:PORT, or :PORT for every interface
    #[arg(long, env = "RATEQUEUE_PEER", value_name = "ADDRESS")]
    peer: Option<ListenAddress>,
    /// Host to advertise to clients and peers. A port applies to HTTP only
    #[arg(long, env = "RATEQUEUE_ADVERTISE", value_name = "HOST[:PORT]")]
    advertise: Option<Advertised>,
    /// Address to advertise to clients; overrides --advertise
    #[arg(long, env = "RATEQUEUE_ADVERTISE_HTTP", value_name = "HOST:PORT")]
    advertise_http: Option<HostPort>,
    /// Address to advertise to peers; overrides --advertise
    #[arg(long, env = "RATEQUEUE_ADVERTISE_PEER", value_name = "HOST:PORT")]
    advertise_peer: Option<HostPort>,
}

/// The listen addresses and advertised addresses in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    pub listen_http: ListenAddress,
    pub listen_peer: ListenAddress,
    pub http: HostPort,
    pub peer: HostPort,
}

/// An advertised host, with an optional HTTP port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertised {
    host: Host,
    port: Option<NonZero<u16>>,
}

impl Addresses {
    /// Applies the flags to the node's entry in the cluster file.
    pub fn resolve(self, node: &NodeConfig) -> Endpoints {
        let host = |of_file: &HostPort| {
            let host = self.advertise.as_ref().map(|advertised| advertised.host.clone());
            HostPort { host: host.unwrap_or_else(|| of_file.host.clone()), port: of_file.port }
        };
        let http = self.advertise.as_ref().and_then(|advertised| advertised.port);
        let http = HostPort { port: http.unwrap_or(node.http.port), ..host(&node.http) };
        let peer = host(&node.peer);
        Endpoints {
            listen_http: self.http.unwrap_or_else(|| node.http.clone().into()),
            listen_peer: self.peer.unwrap_or_else(|| node.peer.clone().into()),
            http: self.advertise_http.unwrap_or(http),
            peer: self.advertise_peer.unwrap_or(peer),
        }
    }
}

impl Advertised {
    /// Returns the advertised address, with the port of `listens` by default.
    pub fn or(self, listens: HostPort) -> HostPort {
        HostPort { host: self.host, port: self.port.unwrap_or(listens.port) }
    }
}

impl FromStr for Advertised {
    type Err = InvalidHost;

    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        match text.parse::<HostPort>() {
            Ok(HostPort { host, port }) => Ok(Self { host, port: Some(port) }),
            // Parse it as a bare host. Any other error would apply to both forms.
            Err(InvalidHost::NoPort(_) | InvalidHost::Brackets(_)) => {
                Ok(Self { host: text.parse()?, port: None })
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns the nodes whose HTTP address has this host name. Falls back to comparing the first
/// label, because machines often know only their short name.
pub fn ids_with_host(file: &ClusterFile, host: &str) -> Vec<u64> {
    let at = |is: &dyn Fn(&str) -> bool| -> Vec<u64> {
        let nodes = file.regions.values().flat_map(|region| &region.nodes);
        nodes.filter(|node| is(&node.http.host.to_string())).map(|node| node.id).collect()
    };

    let whole = at(&|name| name.eq_ignore_ascii_case(host));
    if !whole.is_empty() {
        return whole;
    }
    let label = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    at(&|name| name.parse::<IpAddr>().is_err() && label(name) == label(host))
}

/// Returns the address at which this machine reaches a listener: loopback for a wildcard.
///
/// # Errors
/// If the bound port is 0.
pub fn local_address(listen: &ListenAddress, bound: SocketAddr) -> Result<HostPort, InvalidHost> {
    let loopback = match bound.ip() {
        IpAddr::V4(_) => SocketAddr::from(([127, 0, 0, 1], bound.port())),
        IpAddr::V6(_) => SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], bound.port())),
    };
    let named = |host: Host| HostPort::of_socket(loopback).map(|at| HostPort { host, ..at });
    match listen {
        ListenAddress::Everywhere(_) => named(Host::localhost()),
        ListenAddress::Named(name, _) => named(Host::Name(name.clone())),
        ListenAddress::At(at) if at.ip().is_unspecified() => HostPort::of_socket(loopback),
        ListenAddress::At(_) => HostPort::of_socket(bound),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> NodeConfig {
        NodeConfig { id: 1, http: "file:7600".parse().unwrap(), peer: "file:7700".parse().unwrap() }
    }

    /// Returns the HTTP and peer listen addresses that result from these flags, followed by the
    /// advertised HTTP and peer addresses.
    fn places(args: &[&str]) -> [String; 4] {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            addresses: Addresses,
        }
        let line = <Line as clap::Parser>::try_parse_from([&["node"], args].concat()).unwrap();
        let places = line.addresses.resolve(&node());
        [
            places.listen_http.to_string(),
            places.listen_peer.to_string(),
            places.http.to_string(),
            places.peer.to_string(),
        ]
    }

    #[test]
    fn listen_and_advertise_flags_are_independent() {
        let file = "file:7600 file:7700 file:7600 file:7700";
        for (args, expected) in [
            (&[][..], file),
            (&["--http", ":80", "--peer", "0.0.0.0:81"], ":80 0.0.0.0:81 file:7600 file:7700"),
            (&["--advertise", "me"], "file:7600 file:7700 me:7600 me:7700"),
            (&["--advertise", "me:80"], "file:7600 file:7700 me:80 me:7700"),
            (&["--advertise", "::1"], "file:7600 file:7700 [::1]:7600 [::1]:7700"),
            (
                &["--advertise-http", "a:1", "--advertise-peer", "b:2"],
                "file:7600 file:7700 a:1 b:2",
            ),
            (
                &["--advertise", "me:80", "--advertise-http", "a:1"],
                "file:7600 file:7700 a:1 me:7700",
            ),
        ] {
            assert_eq!(places(args).join(" "), expected, "{args:?}");
        }
    }

    #[test]
    fn rejects_unreachable_advertised_addresses() {
        for (text, words) in [
            ("0.0.0.0", "every interface"),
            ("0.0.0.0:7600", "every interface"),
            ("[::]:7600", "every interface"),
            ("me:0", "1 to 65535"),
            (":7600", "not a host name"),
            ("", "not a host name"),
        ] {
            let error = text.parse::<Advertised>().unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn finds_the_node_id_by_host_name() {
        let nodes = [(1, "a-0.b:1"), (2, "a-1.b:1"), (3, "c.d:1"), (4, "c.e:1"), (5, "10.0.0.1:1")];
        let line = |(id, http)| format!("{{ id = {id}, http = \"{http}\", peer = \"p{id}:2\" }},");
        let text = nodes.map(line).concat();
        let file =
            ClusterFile::parse(&format!("name = \"demo\"\n[regions.eu]\nnodes = [{text}]\n"));
        let file = file.unwrap();
        for (host, ids) in [
            ("a-1", &[2][..]),
            ("A-1.other", &[2]),
            ("c", &[3, 4]),
            ("c.e", &[4]),
            ("10", &[]),
            ("10.0.0.1", &[5]),
            ("b", &[]),
        ] {
            assert_eq!(ids_with_host(&file, host), ids, "{host}");
        }
    }

    #[test]
    fn a_wildcard_listener_is_reached_on_loopback() {
        for (listen, bound, found) in [
            (":0", "[::]:7600", "localhost:7600"),
            ("localhost:0", "127.0.0.1:7600", "localhost:7600"),
            ("0.0.0.0:0", "0.0.0.0:7600", "127.0.0.1:7600"),
            ("[::]:0", "[::]:7600", "[::1]:7600"),
            ("10.0.0.7:0", "10.0.0.7:7600", "10.0.0.7:7600"),
        ] {
            let at = local_address(&listen.parse().unwrap(), bound.parse().unwrap()).unwrap();
            assert_eq!(at.to_string(), found, "{listen}");
        }
    }
}
