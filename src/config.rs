//! The cluster file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ratequeue_api::cluster::{Founding, NodeView};
use ratequeue_input::caps::CLUSTER_FILE_BYTES_MAX;
use ratequeue_input::file::{ReadError, read_text};
use ratequeue_link::{HostPort, InvalidHost};
use serde::Deserialize;

use crate::document::{Document, Format, InvalidDocument};

/// The name of the group that spans all regions, and the placement of its resources. No region may
/// have this name.
pub const GLOBAL: &str = "global";

const REGIONS_MAX: usize = 64;
const NODES_PER_REGION_MAX: usize = 16;
/// Every node is a member of the global group.
const NODES_MAX: usize = ratequeue_raft::caps::MEMBERS_MAX;
/// Maximum number of a region's voters in the global group.
const VOTERS_PER_REGION_MAX: u32 = 3;
pub const ROUND_TRIP_MS_MAX: u64 = 500;
/// Default round-trip time between regions, which is enough for most pairs.
const ROUND_TRIP_MS_DEFAULT: u64 = 150;

/// An invalid or unreadable cluster file.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", .path.display())]
pub struct FileError {
    path: PathBuf,
    #[source]
    why: FileProblem,
}

#[derive(Debug, thiserror::Error)]
pub enum FileProblem {
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    #[error(transparent)]
    Syntax(#[from] InvalidDocument),
    #[error(transparent)]
    Cluster(#[from] InvalidCluster),
}

/// A violated rule of the cluster file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCluster {
    #[error("name is {0:?}: it must be 1 to 63 characters of a-z 0-9 -")]
    Name(String),
    #[error("there must be 1 to {REGIONS_MAX} regions")]
    Regions,
    #[error("global.voters_per_region must be 1 to {VOTERS_PER_REGION_MAX}")]
    VotersPerRegion,
    #[error("global.round_trip_ms must be 0 to {ROUND_TRIP_MS_MAX}")]
    RoundTrip,
    #[error("region {0:?}: the name must be 1 to 63 characters of a-z 0-9 -, and not global")]
    RegionName(String),
    #[error("region {0}: there must be 1 to {NODES_PER_REGION_MAX} nodes")]
    NodesOfRegion(String),
    #[error("region {region}: node id {id} is 0 or is used twice")]
    NodeId { region: String, id: u64 },
    #[error("a cluster has at most {NODES_MAX} nodes")]
    Nodes,
    #[error("region {region}: address {address} is used twice")]
    Address { region: String, address: HostPort },
}

/// An invalid node description in a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNode {
    #[error("http is {0:?}: expected a URL such as http://node-1.example:7600")]
    Url(String),
    #[error("{field}: {why}")]
    Address {
        field: &'static str,
        #[source]
        why: InvalidHost,
    },
    #[error("region is {0:?}: expected a region name")]
    Region(String),
}

/// The URL scheme, which is the same for all nodes of a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scheme {
    /// Plain text.
    #[default]
    Http,
    /// TLS.
    Https,
}

impl Scheme {
    /// Returns the URL of an address.
    pub fn url(self, at: &HostPort) -> String {
        match self {
            Self::Http => format!("http://{at}"),
            Self::Https => format!("https://{at}"),
        }
    }
}

/// A cluster's name, regions and global group.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterFile {
    /// The cluster's name. A data directory of another cluster is rejected.
    pub name: String,
    pub regions: BTreeMap<String, RegionConfig>,
    #[serde(default)]
    pub global: GlobalConfig,
    /// Makes commands use TLS even without `--ca`.
    #[serde(default)]
    pub https: bool,
    /// The scheme in use. A node advertises `https` if it has a certificate.
    #[serde(skip)]
    pub scheme: Scheme,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionConfig {
    pub nodes: Vec<NodeConfig>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// A positive id that is never reused within a cluster.
    pub id: u64,
    /// The advertised HTTP address.
    pub http: HostPort,
    /// The advertised peer address.
    pub peer: HostPort,
}

/// Settings of the global group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GlobalConfig {
    /// Voters per region, 1 to 3, reduced where one region would otherwise have half of all votes.
    /// The default is 1 with three or more regions, 2 with two, and up to 5 with one.
    pub voters_per_region: Option<u32>,
    /// The longest round-trip time between regions, 0 to 500 ms, which determines election
    /// timeouts. The default is 150, or 0 with one region.
    pub round_trip_ms: Option<u64>,
}

impl ClusterFile {
    /// Reads and validates a cluster file.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let text = read_text(path, CLUSTER_FILE_BYTES_MAX).map_err(FileProblem::from);
        let file = text.and_then(|text| Self::parse_as(&text, Format::detect(path, &text)));
        file.map_err(|why| FileError { path: path.to_owned(), why })
    }

    /// Parses and validates the text of a cluster file.
    #[cfg(any(test, fuzzing))]
    pub fn parse(text: &str) -> Result<Self, FileProblem> {
        Self::parse_as(text, Format::detect(Path::new(""), text))
    }

    fn parse_as(text: &str, format: Format) -> Result<Self, FileProblem> {
        let file: Self = Document::parse(text, format)?;
        file.check()?;
        Ok(file)
    }

    /// Returns a single-node cluster, which has no peer listener.
    pub fn alone(name: &str, region: &str, http: &HostPort) -> Self {
        let node = NodeConfig { id: 1, http: http.clone(), peer: http.clone() };
        let region_config = RegionConfig { nodes: vec![node] };
        let regions = BTreeMap::from([(region.to_owned(), region_config)]);
        let (name, global) = (name.to_owned(), GlobalConfig::default());
        Self { name, regions, global, https: false, scheme: Scheme::default() }
    }

    /// Sets the URL scheme.
    #[must_use]
    pub fn at(self, scheme: Scheme) -> Self {
        Self { scheme, ..self }
    }

    fn check(&self) -> Result<(), InvalidCluster> {
        if !is_name(&self.name) {
            return Err(InvalidCluster::Name(self.name.clone()));
        }
        if self.regions.is_empty() || self.regions.len() > REGIONS_MAX {
            return Err(InvalidCluster::Regions);
        }
        if self
            .global
            .voters_per_region
            .is_some_and(|voters| !(1..=VOTERS_PER_REGION_MAX).contains(&voters))
        {
            return Err(InvalidCluster::VotersPerRegion);
        }
        if self.global.round_trip_ms.is_some_and(|ms| ms > ROUND_TRIP_MS_MAX) {
            return Err(InvalidCluster::RoundTrip);
        }

        let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for (name, config) in &self.regions {
            let region = || name.clone();
            if !is_name(name) || name == GLOBAL {
                return Err(InvalidCluster::RegionName(region()));
            }
            if config.nodes.is_empty() || config.nodes.len() > NODES_PER_REGION_MAX {
                return Err(InvalidCluster::NodesOfRegion(region()));
            }

            for node in &config.nodes {
                if node.id == 0 || !ids.insert(node.id) {
                    return Err(InvalidCluster::NodeId { region: region(), id: node.id });
                }
                if ids.len() > NODES_MAX {
                    return Err(InvalidCluster::Nodes);
                }
                if let Some(twice) =
                    [&node.http, &node.peer].into_iter().find(|address| !addresses.insert(*address))
                {
                    return Err(InvalidCluster::Address {
                        region: region(),
                        address: twice.clone(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Returns the region and settings of a node.
    pub fn node(&self, id: u64) -> Option<(&str, &NodeConfig)> {
        let nodes = self
            .regions
            .iter()
            .flat_map(|(region, config)| config.nodes.iter().map(move |node| (region, node)));
        nodes.map(|(region, node)| (region.as_str(), node)).find(|(_, node)| node.id == id)
    }

    /// Returns all nodes in their API form.
    pub fn views(&self) -> impl Iterator<Item = NodeView> {
        self.regions.iter().flat_map(|(region, config)| {
            config.nodes.iter().map(|node| self.view(node.id, region, &node.http, &node.peer))
        })
    }

    /// Returns the API form of a node with these addresses.
    pub fn view(&self, id: u64, region: &str, http: &HostPort, peer: &HostPort) -> NodeView {
        let (region, http) = (region.to_owned(), self.scheme.url(http));
        NodeView { id, region, http, peer: peer.to_string() }
    }

    /// Returns the settings that all nodes must agree on to bootstrap.
    pub fn founding(&self) -> Founding {
        let mut nodes: Vec<NodeView> = self.views().collect();
        nodes.sort_by_key(|node| node.id);
        let round_trip_ms = u64::try_from(self.round_trip().as_millis()).unwrap_or(u64::MAX);
        let voters_per_region = self.global.voters_per_region;
        Founding { nodes, voters_per_region, round_trip_ms, restored: None }
    }

    /// Returns the longest round-trip time between regions.
    pub fn round_trip(&self) -> Duration {
        let default = if self.regions.len() > 1 { ROUND_TRIP_MS_DEFAULT } else { 0 };
        Duration::from_millis(self.global.round_trip_ms.unwrap_or(default))
    }

    /// Returns all node ids in ascending order.
    pub fn ids(&self) -> Vec<u64> {
        let ids = self.regions.values().flat_map(|config| config.nodes.iter().map(|node| node.id));
        ids.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// Validates a node description from a request.
pub fn check_view(node: &NodeView) -> Result<(), InvalidNode> {
    let http = node.http.strip_prefix("http://").or_else(|| node.http.strip_prefix("https://"));
    let http = http.ok_or_else(|| InvalidNode::Url(node.http.clone()))?;
    for (field, text) in [("http", http), ("peer", &node.peer)] {
        text.parse::<HostPort>().map_err(|why| InvalidNode::Address { field, why })?;
    }

    if !is_name(&node.region) {
        return Err(InvalidNode::Region(node.region.clone()));
    }
    Ok(())
}

/// Returns true for a valid cluster or region name.
fn is_name(text: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    (1..=63).contains(&text.len())
        && text.bytes().all(allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> String {
        ClusterFile::parse(text).unwrap_err().to_string()
    }

    const NODE: &str = "{ id = 1, http = '127.0.0.1:1', peer = '127.0.0.1:2' }";

    #[test]
    fn a_misspelled_key_is_reported_with_its_line_and_the_allowed_keys() {
        let error = error(&format!("name = 'a'\n[regions.b]\nnodse = [{NODE}]\n"));
        assert!(error.contains("line 3") && error.contains("expected `nodes`"), "{error}");
    }

    #[test]
    fn an_address_is_a_host_and_a_port() {
        let file = |http: &str| {
            ClusterFile::parse(&format!(
                "name = 'a'\n[regions.b]\nnodes = [{}]",
                NODE.replace("127.0.0.1:1", http)
            ))
        };

        let named = file("Ratequeue-0.ratequeue:7600").unwrap();
        let node = named.views().next().unwrap();
        assert_eq!(node.http, "http://ratequeue-0.ratequeue:7600");
        let secured = named.at(Scheme::Https).views().next().unwrap();
        assert_eq!(secured.http, "https://ratequeue-0.ratequeue:7600");
        assert_eq!(check_view(&secured), Ok(()));
        assert_eq!(check_view(&node), Ok(()));

        for (http, part) in [
            ("0.0.0.0:7600", "every interface"),
            ("127.0.0.1:0", "1 to 65535"),
            ("node-1", "has no port"),
        ] {
            let error = file(http).unwrap_err().to_string();
            assert!(error.contains(part) && error.contains("line 3"), "{http}: {error}");
            let view = NodeView { http: format!("http://{http}"), ..node.clone() };
            assert!(check_view(&view).unwrap_err().to_string().contains(part), "{http}");
        }

        let refused = |view: NodeView| check_view(&view).unwrap_err().to_string();
        assert!(refused(NodeView { http: "a:1".to_owned(), ..node.clone() }).contains("http://"));
        assert!(refused(NodeView { region: "a b".to_owned(), ..node }).contains("region"));
    }

    #[test]
    fn rejects_invalid_cluster_files() {
        for (text, part) in [
            (format!("name = 'A'\n[regions.b]\nnodes = [{NODE}]"), "name"),
            ("name = 'a'\nregions = {}".to_owned(), "regions"),
            (format!("name = 'a'\n[regions.global]\nnodes = [{NODE}]"), "not global"),
            (format!("name = 'a'\n[regions.b]\nnodes = [{NODE}, {NODE}]"), "twice"),
            ("name = 'a'\n[regions.b]\nnodes = []".to_owned(), "nodes"),
        ] {
            let error = error(&text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
