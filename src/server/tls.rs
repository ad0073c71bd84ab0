//! The TLS flags of a server. A port that other machines can reach needs certificates or
//! `--insecure`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use clap::builder::BoolishValueParser;
use ratequeue_api::cluster::Port;
use ratequeue_link::ListenAddress;
use ratequeue_tls::{CertificateError, Certificates, Clients, Files, PortTls, Subject};

use crate::config::Scheme;
use crate::exit::{Exit, Failed};

/// TLS flags of both `dev` and `node`.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS")]
pub struct TlsArgs {
    /// Directory with ca.crt, node-N.crt and node-N.key from `ratequeue cert`, where N is the node
    /// id, or with ca.crt, tls.crt and tls.key. Used for clients and peers
    #[arg(long, env = "RATEQUEUE_CERTS", value_name = "DIR")]
    certs: Option<PathBuf>,
    /// Certificate chain to present to clients; overrides --certs
    #[arg(long, env = "RATEQUEUE_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert
    #[arg(
        long,
        env = "RATEQUEUE_TLS_KEY",
        hide_env_values = true,
        value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,
    /// Accept plain text from other machines. With certificates, accept both plain text and TLS, to
    /// migrate a running cluster
    #[arg(long, env = "RATEQUEUE_INSECURE", value_parser = BoolishValueParser::new())]
    insecure: bool,
}

/// TLS flags for the peer link.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "TLS")]
pub struct PeerTlsArgs {
    /// Certificate chain to present to peers; overrides --certs
    #[arg(long, env = "RATEQUEUE_PEER_CERT", value_name = "FILE", requires = "peer_key")]
    peer_cert: Option<PathBuf>,
    /// Private key of --peer-cert
    #[arg(
        long,
        env = "RATEQUEUE_PEER_KEY",
        hide_env_values = true,
        value_name = "FILE",
        requires = "peer_cert"
    )]
    peer_key: Option<PathBuf>,
    /// CA that signs the certificates of peers; overrides --certs
    #[arg(long, env = "RATEQUEUE_PEER_CA", value_name = "FILE")]
    peer_ca: Option<PathBuf>,
}

/// The TLS configuration of a node's ports.
#[derive(Debug)]
pub struct Security {
    pub http: Option<PortTls>,
    pub peer: Option<PortTls>,
    /// The cluster's CA, if clients can verify the HTTP port with it.
    pub ca: Option<PathBuf>,
    /// The ports that accept plain text from other machines.
    pub insecure: Vec<Port>,
}

impl Security {
    /// Returns the URL scheme of the HTTP port.
    pub fn scheme(&self) -> Scheme {
        if self.http.is_some() { Scheme::Https } else { Scheme::Http }
    }

    /// Returns the certificates of all ports.
    pub fn certificates(&self) -> Vec<Arc<Certificates>> {
        self.http.iter().chain(&self.peer).map(|port| Arc::clone(&port.certificates)).collect()
    }
}

impl TlsArgs {
    /// Loads the node's certificates, and rejects an exposed port that would use plain text by
    /// accident. `peer` is `None` for a single node.
    pub fn load(
        self,
        node: &Subject,
        id: u64,
        http: &ListenAddress,
        peer: Option<(&ListenAddress, PeerTlsArgs)>,
    ) -> Result<Security, Failed> {
        let port = |certificates| PortTls {
            certificates: Arc::new(certificates),
            cluster: node.cluster.clone(),
            is_plain_allowed: self.insecure,
        };

        let for_clients = self.for_clients(node, id);
        let for_clients = for_clients.map(|(files, owner)| Certificates::read(files, owner));
        let secured_http = for_clients.transpose().map_err(unusable)?.map(port);
        let (mut secured_peer, mut listens) =
            (None, vec![(Port::Http, http, secured_http.is_some())]);
        let mut peer_ca = None;
        if let Some((address, given)) = peer {
            let for_peers = given.files(self.certs.as_deref(), id)?;
            peer_ca =
                for_peers.as_ref().and_then(|files| files.clients.authority()).map(Path::to_owned);
            let for_peers = for_peers.map(|files| Certificates::read(files, Some(node.clone())));
            secured_peer = for_peers.transpose().map_err(unusable)?.map(port);
            listens.push((Port::Peer, address, secured_peer.is_some()));
        }

        let mut insecure = Vec::new();
        for (port, address, is_secured) in listens {
            if address.is_loopback() || (is_secured && !self.insecure) {
                continue;
            }
            if !self.insecure {
                return Err(plain(port, address));
            }
            warn_of_plain_text(port);
            insecure.push(port);
        }
        let ca = self.ca_for_clients(secured_http.as_ref(), peer_ca);
        Ok(Security { http: secured_http, peer: secured_peer, ca, insecure })
    }

    /// Returns the path of the cluster's CA.
    fn ca(&self) -> Option<PathBuf> {
        self.certs.as_ref().map(|certs| certs.join("ca.crt"))
    }

    /// Returns the cluster's CA if it signs the certificate that clients see. With `--tls-cert`,
    /// other nodes may have other CAs, so `RATEQUEUE_CA` takes precedence.
    fn ca_for_clients(&self, http: Option<&PortTls>, peer_ca: Option<PathBuf>) -> Option<PathBuf> {
        if self.tls_cert.is_none() {
            return self.ca();
        }
        if ratequeue_input::env::path("RATEQUEUE_CA").is_some() {
            return None;
        }
        let certificates = &http?.certificates;
        peer_ca.into_iter().chain(self.ca()).find(|ca| certificates.is_signed_by(ca))
    }

    /// Returns the files of the HTTP port and the subject that its certificate must have.
    /// `--tls-cert` may have any subject.
    fn for_clients(&self, node: &Subject, id: u64) -> Option<(Files, Option<Subject>)> {
        let clients = self.ca().map_or(Clients::Unknown, Clients::Optional);
        if let Some((cert, key)) = self.tls_cert.clone().zip(self.tls_key.clone()) {
            return Some((Files { cert, key, clients }, None));
        }
        let (cert, key) = own_files(self.certs.as_deref()?, id);
        Some((Files { cert, key, clients }, Some(node.clone())))
    }
}

impl PeerTlsArgs {
    fn files(self, certs: Option<&Path>, id: u64) -> Result<Option<Files>, Failed> {
        let authority = self.peer_ca.or_else(|| Some(certs?.join("ca.crt")));
        let given = self.peer_cert.zip(self.peer_key);
        match (given.or_else(|| Some(own_files(certs?, id))), authority) {
            (Some((cert, key)), Some(authority)) => {
                Ok(Some(Files { cert, key, clients: Clients::Required(authority) }))
            }
            (None, None) => Ok(None),
            (Some(_), None) => Err(usage("--peer-cert needs the CA of the cluster: --peer-ca")),
            (None, Some(_)) => {
                Err(usage("--peer-ca needs a certificate of this node: --peer-cert, --peer-key"))
            }
        }
    }
}

/// Returns the paths of a node's certificate and key in a directory from `ratequeue cert`.
pub fn node_files(certs: &Path, id: u64) -> (PathBuf, PathBuf) {
    (certs.join(format!("node-{id}.crt")), certs.join(format!("node-{id}.key")))
}

/// Returns the paths of a certificate and key that several nodes may share. They have the names of
/// a Kubernetes TLS Secret.
pub fn shared_files(certs: &Path) -> (PathBuf, PathBuf) {
    (certs.join("tls.crt"), certs.join("tls.key"))
}

/// Returns the node's own files, or the shared ones if only those exist.
fn own_files(certs: &Path, id: u64) -> (PathBuf, PathBuf) {
    let (own, shared) = (node_files(certs, id), shared_files(certs));
    if !own.0.exists() && shared.0.exists() { shared } else { own }
}

fn usage(text: impl Into<String>) -> Failed {
    Failed::new(Exit::Usage, text)
}

fn unusable(error: CertificateError) -> Failed {
    let text = format!("{error}. `ratequeue cert` generates certificates for a cluster");
    usage(text)
}

fn plain(port: Port, address: &ListenAddress) -> Failed {
    let flag = if port == Port::Http { "--http" } else { "--peer" };
    usage(format!(
        "{flag} {address} is reachable from other machines and would use plain text. Provide \
         certificates with --certs DIR (see `ratequeue cert`), or allow plain text with --insecure \
         (RATEQUEUE_INSECURE=true)"
    ))
}

fn warn_of_plain_text(port: Port) {
    match port {
        Port::Http => tracing::warn!(
            "--insecure: clients may use plain text, which anyone on the network can read and modify"
        ),
        Port::Peer => tracing::warn!(
            "--insecure: anyone who reaches the peer port is trusted as a node and has full access"
        ),
    }
}

#[cfg(test)]
mod tests {
    use ratequeue_tls::issue::{Authority, Issued, authority};

    use super::*;

    /// Loads the TLS settings of a node with these flags and listen addresses.
    fn read(args: &[&str], http: &str, peer: Option<&str>) -> Result<Security, String> {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            tls: TlsArgs,
            #[command(flatten)]
            peer: PeerTlsArgs,
        }
        let line = <Line as clap::Parser>::try_parse_from([&["node"], args].concat());
        let line = line.map_err(|error| error.to_string())?;
        let peer: Option<ListenAddress> = peer.map(|peer| peer.parse().unwrap());
        let peer = peer.as_ref().map(|address| (address, line.peer));
        let node = Subject::node("demo", 1);
        line.tls.load(&node, 1, &http.parse().unwrap(), peer).map_err(|failed| failed.text)
    }

    #[test]
    fn plain_text_beyond_loopback_needs_insecure() {
        let (here, there) = ("127.0.0.1:1", "10.0.0.7:1");
        let error = read(&[], there, None).unwrap_err();
        for words in ["--http 10.0.0.7:1", "--certs", "--insecure", "RATEQUEUE_INSECURE=true"] {
            assert!(error.contains(words), "{error}");
        }
        assert!(read(&[], here, Some(":2")).unwrap_err().contains("--peer :2"));

        for (args, http, peer, insecure) in [
            (&[][..], here, Some(here), &[][..]),
            (&["--insecure"], here, Some(here), &[]),
            (&["--insecure"], there, Some(here), &[Port::Http]),
            (&["--insecure"], there, Some(there), &[Port::Http, Port::Peer]),
        ] {
            assert_eq!(read(args, http, peer).unwrap().insecure, insecure, "{args:?} {http}");
        }
    }

    #[test]
    fn both_ports_check_the_ca_and_subject_of_a_cluster_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name).display().to_string();
        let ca = authority("demo", 1).unwrap();
        std::fs::write(at("ca.crt"), &ca.certificate).unwrap();
        let other = authority("demo", 1).unwrap();
        let write = |ca: &Issued, id| {
            let node = Authority::read(&ca.certificate, &ca.key).unwrap().node(id, &[], 1).unwrap();
            std::fs::write(at("node-1.crt"), node.certificate).unwrap();
            std::fs::write(at("node-1.key"), node.key).unwrap();
        };

        let (here, certs) = ("127.0.0.1:1", at(""));
        let (cert, key) = (at("node-1.crt"), at("node-1.key"));
        for (ca, id, words) in [(&other, 1, "not signed by the CA"), (&ca, 2, "demo/node/2, not")] {
            write(ca, id);
            for peer in [None, Some(here)] {
                let error = read(&["--certs", &certs], here, peer).unwrap_err();
                assert!(error.contains(words), "{error}");
            }
            // --tls-cert may have any CA and subject.
            let given = ["--certs", &certs, "--tls-cert", &cert, "--tls-key", &key];
            read(&given, here, None).unwrap();
        }
        write(&ca, 1);
        read(&["--certs", &certs], here, Some(here)).unwrap();
    }

    #[test]
    fn rejects_incomplete_flags() {
        let here = "127.0.0.1:1";
        for (args, words) in [
            (&["--tls-cert", "x"][..], "--tls-key"),
            (&["--peer-cert", "x"], "--peer-key"),
            (&["--peer-cert", "x", "--peer-key", "y"], "--peer-ca"),
            (&["--peer-ca", "x"], "--peer-cert"),
            (&["--certs", "/nowhere"], "ratequeue cert"),
        ] {
            let error = read(args, here, Some(here)).unwrap_err();
            assert!(error.contains(words), "{args:?}: {error}");
        }
    }
}
