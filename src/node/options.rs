//! The options of a node.

use std::str::FromStr;
use std::sync::Arc;

use ipnet::IpNet;
use ratequeue_api::Secret;
use ratequeue_api::cluster::{NodeView, Port};
use ratequeue_limiter::LEVEL_MAX;
use ratequeue_link::{Host, HostPort, ListenAddress};
use ratequeue_raft::{CheckpointPolicy, NodeId};
use ratequeue_tls::{Certificates, PortTls};
use tokio::runtime::Handle;

use crate::config::{ClusterFile, Scheme};
use crate::telemetry::stats::Pinned;

/// The region of a node that runs without a cluster file.
pub const DEV_REGION: &str = "local";

/// A web origin (RFC 6454) such as `https://admin.example`, normalized as browsers send it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin(String);

/// The text is not an origin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected an origin without a path, such as https://admin.example or http://localhost:5173"
)]
pub struct BadOrigin;

impl Origin {
    /// Returns the origin as it appears in an `Origin` header.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Origin {
    type Err = BadOrigin;

    fn from_str(text: &str) -> Result<Self, BadOrigin> {
        let text = text.trim_end_matches('/').to_ascii_lowercase();
        let (scheme, place) = text.split_once("://").ok_or(BadOrigin)?;
        // Browsers omit the default port.
        let place = match scheme {
            "https" => place.strip_suffix(":443").unwrap_or(place),
            "http" => place.strip_suffix(":80").unwrap_or(place),
            _ => return Err(BadOrigin),
        };
        let is_host = place.parse::<Host>().is_ok() || place.parse::<HostPort>().is_ok();
        if is_host { Ok(Self(format!("{scheme}://{place}"))) } else { Err(BadOrigin) }
    }
}

/// Settings for reverse proxies and browsers.
#[derive(Debug, Clone, Default)]
pub struct WebOptions {
    /// The origins at which clients reach this node through a proxy.
    pub public_origins: Vec<Origin>,
    /// Other origins whose pages may call the API.
    pub cors_origins: Vec<Origin>,
    /// The proxies whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<IpNet>,
}

impl WebOptions {
    /// Returns every origin whose pages may call the API.
    pub fn origins(&self) -> impl Iterator<Item = &Origin> + Clone {
        self.public_origins.iter().chain(&self.cors_origins)
    }
}

/// The condition under which a node requires API keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Auth {
    /// Always.
    On,
    /// Never.
    Off,
    /// If the cluster had a key when the node started.
    IfKeysExist,
}

/// The options of a node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The cluster file.
    pub cluster: ClusterFile,
    /// The node's region.
    pub region: String,
    /// The node's id.
    pub id: NodeId,
    /// The addresses that the node advertises.
    pub own: NodeView,
    /// The listen address of the peer link.
    pub peer: ListenAddress,
    /// The TLS configuration of the peer link.
    pub tls: Option<PortTls>,
    /// The certificates of the HTTP port.
    pub http_certificates: Option<Arc<Certificates>>,
    /// The ports that accept plain text from other machines.
    pub insecure: Vec<Port>,
    /// The highest feature level to enable, from the previous release's to [`LEVEL_MAX`].
    pub level_max: u32,
    /// The checkpoint policy of both groups.
    pub checkpoint: CheckpointPolicy,
    /// Other machines may reach the HTTP port, according to [`ListenAddress::is_loopback`].
    pub is_exposed: bool,
    /// The condition under which clients need an API key.
    pub auth: Auth,
    /// The nodes bootstrap the cluster without a client's request, as with `--form`.
    pub bootstraps_itself: bool,
    /// `/metrics` needs no API key.
    pub opens_metrics: bool,
    /// The first administrator key, if the operator supplies it.
    pub admin_key: Option<Secret>,
    /// Settings for reverse proxies and browsers.
    pub web: WebOptions,
    /// The maximum number of client connections.
    pub connections: u32,
    /// The resources that always have metrics.
    pub pinned: Pinned,
    /// The runtime reserved for the Raft groups and the peer link. It must outlive the node.
    pub consensus: Handle,
}

impl NodeOptions {
    /// Returns the options of a single-node cluster, as `ratequeue dev` runs it.
    #[must_use]
    pub fn alone(advertised: &HostPort, scheme: Scheme, consensus: Handle) -> Self {
        let cluster = ClusterFile::alone("dev", DEV_REGION, advertised).at(scheme);
        Self {
            own: cluster.view(1, DEV_REGION, advertised, advertised),
            cluster,
            region: DEV_REGION.to_owned(),
            id: 1,
            // Unused: a single node has no peer port.
            peer: advertised.clone().into(),
            tls: None,
            http_certificates: None,
            insecure: Vec::new(),
            level_max: LEVEL_MAX,
            checkpoint: CheckpointPolicy::default(),
            is_exposed: false,
            auth: Auth::IfKeysExist,
            bootstraps_itself: false,
            opens_metrics: false,
            admin_key: None,
            web: WebOptions::default(),
            connections: u32::MAX,
            pinned: Pinned::default(),
            consensus,
        }
    }

    /// Returns the earliest of the [`Self::certificate_expiries`].
    pub fn first_certificate_expiry(&self) -> Option<u64> {
        self.certificate_expiries().into_iter().map(|(_, at_ms)| at_ms).min()
    }

    /// Returns the role and the expiry, in Unix milliseconds, of each loaded certificate.
    pub fn certificate_expiries(&self) -> Vec<(&'static str, u64)> {
        let peer = self.tls.as_ref().map(|tls| &tls.certificates);
        let ports =
            [("http", "http_ca", self.http_certificates.as_ref()), ("peer", "peer_ca", peer)];
        let mut expiries = Vec::new();
        for (own, ca, certificates) in ports {
            let Some(expiry) = certificates.map(|loaded| loaded.expiry()) else { continue };
            expiries.push((own, expiry.chain_ms));
            expiries.extend(expiry.ca_ms.map(|ms| (ca, ms)));
        }
        expiries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_an_origin_like_a_browser() {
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
