//! The certificates of a server, and where it may do without.
//!
//! ```text
//!                     for callers                    for the other nodes
//!   certificate       --tls-cert, --tls-key          --peer-cert, --peer-key     else --certs: node-N.crt, node-N.key
//!   CA of the others  --certs: ca.crt, if any        --peer-ca                   else --certs: ca.crt
//! ```
//! A port that other machines reach needs certificates, or `--insecure`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use clap::builder::BoolishValueParser;
use ratequeue_api::cluster::Port;
use ratequeue_link::ListenAddress;
use ratequeue_tls::{CertificateError, Certificates, Clients, Files, PortTls, Subject};

use crate::config::Scheme;
use crate::exit::{Exit, Failed};

/// The certificates of a server
#[derive(Debug, Args)]
pub struct ServerTls {
    /// A folder with ca.crt, node-N.crt and node-N.key, as `ratequeue cert` makes it. N is the id of
    /// the node. They serve callers and the other nodes
    #[arg(long, env = "RATEQUEUE_CERTS", value_name = "DIR")]
    certs: Option<PathBuf>,
    /// The certificate for callers, when it is not the one in --certs
    #[arg(long, env = "RATEQUEUE_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, env = "RATEQUEUE_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Takes plain text from other machines. Beside certificates, a port takes both: for switching a
    /// running cluster over
    #[arg(long, env = "RATEQUEUE_INSECURE", value_parser = BoolishValueParser::new())]
    insecure: bool,
}

/// The certificates for the other nodes, when they are not those in --certs
#[derive(Debug, Default, Args)]
pub struct PeerCertificates {
    /// The certificate for the other nodes, when it is not the one in --certs
    #[arg(long, env = "RATEQUEUE_PEER_CERT", value_name = "FILE", requires = "peer_key")]
    peer_cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, env = "RATEQUEUE_PEER_KEY", value_name = "FILE", requires = "peer_cert")]
    peer_key: Option<PathBuf>,
    /// The CA of the cluster, when it is not the one in --certs
    #[arg(long, env = "RATEQUEUE_PEER_CA", value_name = "FILE")]
    peer_ca: Option<PathBuf>,
}

/// How the ports of a node are secured.
#[derive(Debug)]
pub struct Security {
    pub http: Option<PortTls>,
    pub peer: Option<PortTls>,
    /// Those that take plain text from other machines.
    pub insecure: Vec<Port>,
}

impl Security {
    /// How the node is called.
    pub fn scheme(&self) -> Scheme {
        if self.http.is_some() { Scheme::Https } else { Scheme::Http }
    }
}

impl ServerTls {
    /// Reads the certificates of a node of this cluster, and refuses what would be in plain text by
    /// mistake. `peer` is where it listens for other nodes, if there are any.
    pub fn read(
        self,
        node: &Subject,
        id: u64,
        http: &ListenAddress,
        peer: Option<(&ListenAddress, PeerCertificates)>,
    ) -> Result<Security, Failed> {
        let port = |certificates| PortTls {
            certificates: Arc::new(certificates),
            cluster: node.cluster.clone(),
            is_plain_allowed: self.insecure,
        };

        let for_callers = self.for_callers(node, id);
        let for_callers = for_callers.map(|(files, owner)| Certificates::read(files, owner));
        let secured_http = for_callers.transpose().map_err(unusable)?.map(port);
        let (mut secured_peer, mut listens) =
            (None, vec![(Port::Http, http, secured_http.is_some())]);
        if let Some((address, given)) = peer {
            let for_peers = given.files(self.certs.as_deref(), id)?;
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
            insecure.push(port);
        }
        Ok(Security { http: secured_http, peer: secured_peer, insecure })
    }

    /// The CA of the cluster, which callers need.
    pub fn ca(&self) -> Option<PathBuf> {
        self.certs.as_ref().map(|certs| certs.join("ca.crt"))
    }

    /// The CA that callers need for the certificate that they see, when it is that of the cluster.
    pub fn ca_of_callers(&self) -> Option<PathBuf> {
        self.ca().filter(|_| self.tls_cert.is_none())
    }

    /// The files for callers, and whose certificate it must be: any will do that is not the one of
    /// the node in `--certs`.
    fn for_callers(&self, node: &Subject, id: u64) -> Option<(Files, Option<Subject>)> {
        let clients = self.ca().map_or(Clients::Unknown, Clients::Optional);
        if let Some((cert, key)) = self.tls_cert.clone().zip(self.tls_key.clone()) {
            return Some((Files { cert, key, clients }, None));
        }
        let (cert, key) = in_folder(self.certs.as_deref()?, id);
        Some((Files { cert, key, clients }, Some(node.clone())))
    }
}

impl PeerCertificates {
    fn files(self, certs: Option<&Path>, id: u64) -> Result<Option<Files>, Failed> {
        let authority = self.peer_ca.or_else(|| Some(certs?.join("ca.crt")));
        let given = self.peer_cert.zip(self.peer_key);
        match (given.or_else(|| Some(in_folder(certs?, id))), authority) {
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

/// The certificate of a node and its key, in a folder that `ratequeue cert` made.
pub fn in_folder(certs: &Path, id: u64) -> (PathBuf, PathBuf) {
    (certs.join(format!("node-{id}.crt")), certs.join(format!("node-{id}.key")))
}

fn usage(text: impl Into<String>) -> Failed {
    Failed::new(Exit::Usage, text)
}

fn unusable(error: CertificateError) -> Failed {
    let text = format!("{error}. `ratequeue cert` makes certificates for a cluster");
    usage(text)
}

fn plain(port: Port, address: &ListenAddress) -> Failed {
    let (flag, who) = match port {
        Port::Http => ("--http", "callers"),
        Port::Peer => ("--peer", "nodes"),
    };
    usage(format!(
        "{flag} {address} is reached from other machines, and {who} would talk there in plain text. Give the node certificates \
         (--certs DIR; `ratequeue cert` makes them), or allow it with --insecure (RATEQUEUE_INSECURE=true)"
    ))
}

#[cfg(test)]
mod tests {
    use ratequeue_tls::issue::{Authority, Issued, authority};

    use super::*;

    /// What comes of a node with these flags, which listens at these addresses.
    fn read(args: &[&str], http: &str, peer: Option<&str>) -> Result<Security, String> {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            tls: ServerTls,
            #[command(flatten)]
            peer: PeerCertificates,
        }
        let line = <Line as clap::Parser>::try_parse_from([&["node"], args].concat());
        let line = line.map_err(|error| error.to_string())?;
        let peer: Option<ListenAddress> = peer.map(|peer| peer.parse().unwrap());
        let peer = peer.as_ref().map(|address| (address, line.peer));
        let node = Subject::node("demo", 1);
        line.tls.read(&node, 1, &http.parse().unwrap(), peer).map_err(|failed| failed.text)
    }

    #[test]
    fn plain_text_beyond_the_loopback_has_to_be_allowed() {
        let (here, there) = ("127.0.0.1:1", "10.0.0.7:1");
        let refused = read(&[], there, None).unwrap_err();
        for words in ["--http 10.0.0.7:1", "--certs", "--insecure", "RATEQUEUE_INSECURE=true"] {
            assert!(refused.contains(words), "{refused}");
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
    fn both_ports_ask_the_same_of_a_certificate_of_the_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name).display().to_string();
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
            // For callers any certificate will do.
            let given = ["--certs", &certs, "--tls-cert", &cert, "--tls-key", &key];
            read(&given, here, None).unwrap();
        }
        write(&ca, 1);
        read(&["--certs", &certs], here, Some(here)).unwrap();
    }

    #[test]
    fn half_of_a_certificate_is_refused() {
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
