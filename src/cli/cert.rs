//! `ratequeue cert`: generate certificates for a cluster and its clients.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use ratequeue_link::Host;
use ratequeue_storage::write_atomic_with_mode;
use ratequeue_tls::issue::{Authority, Issued, Place, authority};
use ratequeue_tls::read_pem;

use crate::cli::output::{PRIVATE, PUBLIC, print};
use crate::config::{ClusterFile, NodeConfig};
use crate::exit::{Exit, Failed};
use crate::server::tls::{node_files, shared_files};

/// Generate TLS certificates
#[derive(Debug, Subcommand)]
pub enum Cert {
    Ca(Ca),
    Node(Node),
    Client(Client),
}

/// Generate a cluster's certificate authority: ca.crt and ca.key
#[derive(Debug, Args)]
pub struct Ca {
    #[command(flatten)]
    output: Directory,
    /// Cluster file
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE", required_unless_present = "name")]
    cluster: Option<PathBuf>,
    /// Cluster name, instead of --cluster. `ratequeue dev` uses "dev"
    #[arg(long)]
    name: Option<String>,
    /// Validity in days
    #[arg(long, default_value = "3650", value_parser = value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Generate certificates for all nodes of a cluster, or for one
#[derive(Debug, Args)]
pub struct Node {
    #[command(flatten)]
    output: Directory,
    /// Cluster file, which provides the node ids and host names
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE", required_unless_present = "id")]
    cluster: Option<PathBuf>,
    /// Generate only this node's certificate
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    id: Option<u64>,
    /// Additional host names and IP addresses, separated by commas
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    host: Vec<Host>,
    /// Create one certificate for all nodes of the cluster file, as tls.crt and tls.key
    #[arg(long, requires = "cluster", conflicts_with = "id")]
    shared: bool,
    /// Validity in days
    #[arg(long, default_value = "365", value_parser = value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Generate a client certificate
#[derive(Debug, Args)]
pub struct Client {
    #[command(flatten)]
    output: Directory,
    /// Client name. With the id of an API key, the certificate authenticates as that key
    #[arg(long)]
    name: String,
    /// Validity in days
    #[arg(long, default_value = "365", value_parser = value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// The certificate directory.
#[derive(Debug, Args)]
struct Directory {
    /// Certificate directory, created if missing
    #[arg(long, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

impl Cert {
    pub fn run(self) -> Result<Exit, Failed> {
        let text = match self {
            Self::Ca(ca) => ca.run(),
            Self::Node(node) => node.run(),
            Self::Client(client) => client.run(),
        }?;
        print(&text);
        Ok(Exit::Done)
    }
}

impl Ca {
    fn run(self) -> Result<String, Failed> {
        let name = match (self.name, &self.cluster) {
            (Some(name), _) => name,
            (None, Some(file)) => ClusterFile::read(file)?.name,
            (None, None) => {
                return Err(Failed::new(Exit::Usage, "--cluster or --name is required"));
            }
        };
        let issued = authority(&name, self.days).map_err(usage)?;

        let dir = &self.output.dir;
        let files = (dir.join("ca.crt"), dir.join("ca.key"));
        self.output.write(&[(files.clone(), issued)])?;

        let file = self.cluster.map(|file| format!(" --cluster {}", file.display()));
        Ok(format!(
            "Created the CA of cluster {name}: {} and {}.\nKeep ca.key off the nodes: its holder can impersonate any of them.\n\
             Next, generate the node certificates:\n\n  ratequeue cert node --dir {}{}\n",
            files.0.display(),
            files.1.display(),
            dir.display(),
            file.unwrap_or_else(|| " --id 1".to_owned()),
        ))
    }
}

impl Node {
    fn run(self) -> Result<String, Failed> {
        let authority = self.output.authority()?;
        let dir = &self.output.dir;
        let nodes = self.nodes(&authority)?;
        if self.shared {
            return self.issue_shared(&authority, nodes);
        }
        let mut made = Vec::new();
        for (id, hosts) in nodes {
            let places: Vec<Place> = hosts.into_iter().map(host_name).collect();
            made.push((
                node_files(dir, id),
                authority.node(id, &places, self.days).map_err(usage)?,
            ));
        }
        self.output.write(&made)?;

        let each = if made.len() > 1 { "each " } else { "" };
        let names: Vec<String> =
            made.iter().map(|((cert, _), _)| cert.display().to_string()).collect();
        Ok(format!(
            "Created {}, {each}with its key.\nCopy ca.crt, node-N.crt and node-N.key to node N and start it with --certs DIR.\nClients need \
             ca.crt:\n\n  export RATEQUEUE_CA={}\n",
            names.join(", "),
            dir.join("ca.crt").display(),
        ))
    }

    fn issue_shared(
        &self,
        authority: &Authority,
        nodes: Vec<(u64, BTreeSet<Host>)>,
    ) -> Result<String, Failed> {
        let ids: Vec<u64> = nodes.iter().map(|(id, _)| *id).collect();
        let Some((first, others)) = ids.split_first() else {
            return Err(Failed::new(Exit::Usage, "--shared needs --cluster"));
        };
        let hosts: BTreeSet<Host> = nodes.into_iter().flat_map(|(_, hosts)| hosts).collect();
        let places: Vec<Place> = hosts.into_iter().map(host_name).collect();
        let issued = authority.shared(*first, others, &places, self.days).map_err(usage)?;

        let dir = &self.output.dir;
        self.output.write(&[(shared_files(dir), issued)])?;
        Ok(format!(
            "Created tls.crt and tls.key in {}, for nodes {ids:?}.\nCopy them and ca.crt to every \
             node and start it with --certs DIR. A node-N.crt there takes precedence.\n",
            dir.display()
        ))
    }

    /// Returns the selected nodes and the host names of each.
    fn nodes(&self, authority: &Authority) -> Result<Vec<(u64, BTreeSet<Host>)>, Failed> {
        let file = self.cluster.as_deref().map(ClusterFile::read).transpose()?;
        if let Some(file) = file.as_ref().filter(|file| file.name != authority.cluster) {
            let text = format!(
                "the file describes cluster {}, but the CA in {} belongs to cluster {}",
                file.name,
                self.output.dir.display(),
                authority.cluster
            );
            return Err(Failed::new(Exit::Usage, text));
        }

        let of_file = |id: u64| file.as_ref().and_then(|file| Some(file.node(id)?.1));
        let ids = match (self.id, &file) {
            (Some(id), Some(file)) if of_file(id).is_none() => {
                let text =
                    format!("the cluster file has no node {id}; its nodes are {:?}", file.ids());
                return Err(Failed::new(Exit::Usage, text));
            }
            (Some(id), _) => vec![id],
            (None, file) => file.as_ref().map(ClusterFile::ids).unwrap_or_default(),
        };
        Ok(ids.into_iter().map(|id| (id, self.hosts(of_file(id)))).collect())
    }

    fn hosts(&self, node: Option<&NodeConfig>) -> BTreeSet<Host> {
        let here = [
            Host::localhost(),
            Host::Ip(Ipv4Addr::LOCALHOST.into()),
            Host::Ip(Ipv6Addr::LOCALHOST.into()),
        ];
        let of_file =
            node.into_iter().flat_map(|node| [node.http.host.clone(), node.peer.host.clone()]);
        self.host.iter().cloned().chain(here).chain(of_file).collect()
    }
}

impl Client {
    fn run(self) -> Result<String, Failed> {
        let issued = self.output.authority()?.client(&self.name, self.days).map_err(usage)?;
        let at = |ending| self.output.dir.join(format!("client-{}.{ending}", self.name));
        let (cert, key) = (at("crt"), at("key"));
        self.output.write(&[((cert.clone(), key.clone()), issued)])?;
        Ok(format!("Created {} and {}.\n", cert.display(), key.display()))
    }
}

impl Directory {
    /// Loads the CA from the directory.
    fn authority(&self) -> Result<Authority, Failed> {
        let read = |name: &str| {
            read_pem(&self.dir.join(name)).map_err(|error| {
                Failed::new(Exit::Usage, format!("{error}. Create a CA with `ratequeue cert ca`"))
            })
        };
        let authority = Authority::read(&read("ca.crt")?, &read("ca.key")?);
        authority.map_err(|error| {
            Failed::new(Exit::Usage, format!("the CA in {}: {error}", self.dir.display()))
        })
    }

    /// Writes certificates and their keys. Without `--force`, writes nothing if any file exists.
    fn write(&self, made: &[((PathBuf, PathBuf), Issued)]) -> Result<(), Failed> {
        let mut files = made.iter().flat_map(|((cert, key), _)| [cert, key]);
        if let Some(existing) = files.find(|file| !self.force && file.exists()) {
            let text = format!(
                "{} already exists, so nothing was written. Use --force to overwrite it",
                existing.display()
            );
            return Err(Failed::new(Exit::Failed, text));
        }

        let cannot = |error: io::Error| {
            Failed::new(Exit::Failed, format!("cannot write to {}: {error}", self.dir.display()))
        };
        fs::create_dir_all(&self.dir).map_err(cannot)?;
        for ((cert, key), issued) in made {
            write_atomic_with_mode(key, issued.key.as_bytes(), PRIVATE).map_err(cannot)?;
            write_atomic_with_mode(cert, issued.certificate.as_bytes(), PUBLIC).map_err(cannot)?;
        }
        Ok(())
    }
}

fn host_name(host: Host) -> Place {
    match host {
        Host::Ip(ip) => Place::Ip(ip),
        Host::Name(name) => Place::Name(name.to_string()),
    }
}

fn usage(error: ratequeue_tls::issue::IssueError) -> Failed {
    Failed::new(Exit::Usage, error.to_string())
}
