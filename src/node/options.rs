//! What a node needs to open.

use std::str::FromStr;

use ratequeue_api::cluster::{NodeView, Port};
use ratequeue_limiter::LEVEL_MAX;
use ratequeue_link::{Host, HostPort, ListenAddress};
use ratequeue_raft::{CheckpointPolicy, NodeId};
use ratequeue_tls::PortTls;
use tokio::runtime::Handle;

use crate::config::{ClusterFile, Scheme};
use crate::telemetry::stats::Pinned;

/// Where a web page is from (RFC 6454): `https://admin.example`, as its browser says it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin(String);

/// The text is no origin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an origin is like https://admin.example or http://localhost:5173, without a path")]
pub struct BadOrigin;

impl Origin {
    /// As a browser writes it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Origin {
    type Err = BadOrigin;

    fn from_str(text: &str) -> Result<Self, BadOrigin> {
        let text = text.trim_end_matches('/').to_ascii_lowercase();
        let (scheme, place) = text.split_once("://").ok_or(BadOrigin)?;
        // Browsers leave out the port that a scheme has by itself.
        let place = match scheme {
            "https" => place.strip_suffix(":443").unwrap_or(place),
            "http" => place.strip_suffix(":80").unwrap_or(place),
            _ => return Err(BadOrigin),
        };
        let is_host = place.parse::<Host>().is_ok() || place.parse::<HostPort>().is_ok();
        if is_host { Ok(Self(format!("{scheme}://{place}"))) } else { Err(BadOrigin) }
    }
}

/// Required options of a node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The cluster that it is meant for.
    pub cluster: ClusterFile,
    /// Its region.
    pub region: String,
    /// Its id.
    pub id: NodeId,
    /// What it tells of itself: where others reach it.
    pub own: NodeView,
    /// Where it listens for the other nodes.
    pub peer: ListenAddress,
    /// How its connections to the other nodes are secured.
    pub tls: Option<PortTls>,
    /// Its ports that take plain text from other machines.
    pub insecure: Vec<Port>,
    /// The highest feature level that its groups follow: 1 to [`LEVEL_MAX`].
    pub level_max: u32,
    /// When its groups make checkpoints.
    pub checkpoint: CheckpointPolicy,
    /// Callers need an API key.
    pub requires_keys: bool,
    /// The metrics are shown to callers without one too.
    pub opens_metrics: bool,
    /// The web pages of elsewhere that may call.
    pub origins: Vec<Origin>,
    /// Connections that callers may have.
    pub connections: u32,
    /// The resources that its metrics always list.
    pub pinned: Pinned,
    /// Where its groups and its peer link run: threads that nothing else may occupy. It has to
    /// outlive the node.
    pub consensus: Handle,
}

impl NodeOptions {
    /// The options of a node that is alone in a cluster of its own, as `ratequeue dev` runs it;
    /// `told` is where it says that it is found, and `scheme` how it is called.
    #[must_use]
    pub fn alone(told: &HostPort, scheme: Scheme, consensus: Handle) -> Self {
        let cluster = ClusterFile::alone("dev", "local", told).at(scheme);
        Self {
            own: cluster.view(1, "local", told, told),
            cluster,
            region: "local".to_owned(),
            id: 1,
            // It listens for no other node.
            peer: told.clone().into(),
            tls: None,
            insecure: Vec::new(),
            level_max: LEVEL_MAX,
            checkpoint: CheckpointPolicy::default(),
            requires_keys: false,
            opens_metrics: false,
            origins: Vec::new(),
            connections: u32::MAX,
            pinned: Pinned::default(),
            consensus,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_as_its_browser_writes_it() {
        for (text, origin) in [
            ("https://Admin.example/", "https://admin.example"),
            ("https://a:443", "https://a"),
            ("http://a:80", "http://a"),
            ("http://localhost:5173", "http://localhost:5173"),
            ("https://[::1]:7600", "https://[::1]:7600"),
        ] {
            assert_eq!(text.parse::<Origin>().unwrap().as_str(), origin);
        }
        for bad in
            ["admin.example", "*", "null", "ftp://a", "https://a/b", "https://", "https://a b"]
        {
            assert_eq!(bad.parse::<Origin>(), Err(BadOrigin), "{bad}");
        }
    }
}
