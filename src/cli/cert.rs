//! `ratequeue cert`: certificates for a cluster, and for its clients.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use ratequeue_link::Host;
use ratequeue_storage::write_whole_as;
use ratequeue_tls::issue::{Authority, Issued, Place, authority};

use crate::cli::output::{PRIVATE, PUBLIC, print};
use crate::config::{ClusterFile, NodeConfig};
use crate::exit::{Exit, Failed};
use crate::server::tls::in_folder;

/// Makes certificates: a CA for a cluster, and what it signs for nodes and clients
#[derive(Debug, Subcommand)]
pub enum Cert {
    Ca(Ca),
    Node(Node),
    Client(Client),
}

/// Makes the CA of a cluster: ca.crt, which all need, and ca.key, which signs the others
#[derive(Debug, Args)]
pub struct Ca {
    #[command(flatten)]
    folder: Folder,
    /// The file that describes the cluster
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE", required_unless_present = "name")]
    cluster: Option<PathBuf>,
    /// The name of the cluster, instead of the file. That of `ratequeue dev` is dev
    #[arg(long)]
    name: Option<String>,
    /// For how many days it is valid
    #[arg(long, default_value = "3650", value_parser = value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Makes the certificates of the nodes of a cluster, or of one of them
#[derive(Debug, Args)]
pub struct Node {
    #[command(flatten)]
    folder: Folder,
    /// The file that describes the cluster, which says where its nodes are found
    #[arg(long, env = "RATEQUEUE_CLUSTER", value_name = "FILE", required_unless_present = "id")]
    cluster: Option<PathBuf>,
    /// The one node that is meant
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    id: Option<u64>,
    /// Further names and addresses under which they are called, separated by commas
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    host: Vec<Host>,
    /// For how many days they are valid
    #[arg(long, default_value = "365", value_parser = value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Makes the certificate of a client, which names it to the nodes
#[derive(Debug, Args)]
pub struct Client {
    #[command(flatten)]
    folder: Folder,
    /// The name of the client
    #[arg(long)]
    name: String,
    /// For how many days it is valid
    #[arg(long, default_value = "365", value_parser = value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Where the certificates are.
#[derive(Debug, Args)]
struct Folder {
    /// The folder of the certificates; made if it does not exist
    #[arg(long, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,
    /// Puts new ones in the place of those that are there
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
            (None, None) => return Err(Failed::new(Exit::Usage, "give --cluster or --name")),
        };
        let issued = authority(&name, self.days).map_err(wrong)?;

        let dir = &self.folder.dir;
        let files = (dir.join("ca.crt"), dir.join("ca.key"));
        self.folder.write(&[(files.clone(), issued)])?;

        let file = self.cluster.map(|file| format!(" --cluster {}", file.display()));
        Ok(format!(
            "Made the CA of cluster {name}: {} and {}.\nKeep ca.key away from the nodes: who has it can be any of them. Next, \
             certificates for the nodes:\n\n  ratequeue cert node --dir {}{}\n",
            files.0.display(),
            files.1.display(),
            dir.display(),
            file.unwrap_or_else(|| " --id 1".to_owned()),
        ))
    }
}

impl Node {
    fn run(self) -> Result<String, Failed> {
        let authority = self.folder.authority()?;
        let dir = &self.folder.dir;
        let mut made = Vec::new();
        for (id, hosts) in self.nodes(&authority)? {
            let places: Vec<Place> = hosts.into_iter().map(place).collect();
            made.push((in_folder(dir, id), authority.node(id, &places, self.days).map_err(wrong)?));
        }
        self.folder.write(&made)?;

        let names: Vec<String> =
            made.iter().map(|((cert, _), _)| cert.display().to_string()).collect();
        Ok(format!(
            "Made {}, each with its key.\nGive node N ca.crt, node-N.crt and node-N.key, and start it with --certs DIR. Callers need \
             ca.crt:\n\n  export RATEQUEUE_CA={}\n",
            names.join(", "),
            dir.join("ca.crt").display(),
        ))
    }

    /// The nodes that are meant, and under which hosts each is called.
    fn nodes(&self, authority: &Authority) -> Result<Vec<(u64, BTreeSet<Host>)>, Failed> {
        let file = self.cluster.as_deref().map(ClusterFile::read).transpose()?;
        if let Some(file) = file.as_ref().filter(|file| file.name != authority.cluster) {
            let text = format!(
                "the file describes cluster {}, and the CA in {} is that of cluster {}",
                file.name,
                self.folder.dir.display(),
                authority.cluster
            );
            return Err(Failed::new(Exit::Usage, text));
        }

        let of_file = |id: u64| file.as_ref().and_then(|file| Some(file.node(id)?.1));
        let ids = match (self.id, &file) {
            (Some(id), Some(file)) if of_file(id).is_none() => {
                let text = format!("the file has no node {id}: it has {:?}", file.ids());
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
        let issued = self.folder.authority()?.client(&self.name, self.days).map_err(wrong)?;
        let at = |ending| self.folder.dir.join(format!("client-{}.{ending}", self.name));
        let (cert, key) = (at("crt"), at("key"));
        self.folder.write(&[((cert.clone(), key.clone()), issued)])?;
        Ok(format!("Made {} and {}.\n", cert.display(), key.display()))
    }
}

impl Folder {
    /// The CA in it.
    fn authority(&self) -> Result<Authority, Failed> {
        let read = |name: &str| {
            let path = self.dir.join(name);
            fs::read_to_string(&path).map_err(|error| {
                let text = format!("{}: {error}. `ratequeue cert ca` makes a CA", path.display());
                Failed::new(Exit::Usage, text)
            })
        };
        let authority = Authority::read(&read("ca.crt")?, &read("ca.key")?);
        authority.map_err(|error| {
            Failed::new(Exit::Usage, format!("the CA in {}: {error}", self.dir.display()))
        })
    }

    /// Writes certificates with their keys: all of them, or none when one is there already.
    fn write(&self, made: &[((PathBuf, PathBuf), Issued)]) -> Result<(), Failed> {
        let mut files = made.iter().flat_map(|((cert, key), _)| [cert, key]);
        if let Some(there) = files.find(|file| !self.force && file.exists()) {
            let text = format!(
                "{} is there already, and nothing was written: --force makes a new one in its place",
                there.display()
            );
            return Err(Failed::new(Exit::Failed, text));
        }

        let cannot = |error: io::Error| {
            Failed::new(Exit::Failed, format!("cannot write to {}: {error}", self.dir.display()))
        };
        fs::create_dir_all(&self.dir).map_err(cannot)?;
        for ((cert, key), issued) in made {
            write_whole_as(key, issued.key.as_bytes(), PRIVATE).map_err(cannot)?;
            write_whole_as(cert, issued.certificate.as_bytes(), PUBLIC).map_err(cannot)?;
        }
        Ok(())
    }
}

fn place(host: Host) -> Place {
    match host {
        Host::Ip(ip) => Place::Ip(ip),
        Host::Name(name) => Place::Name(name.to_string()),
    }
}

fn wrong(error: ratequeue_tls::issue::IssueError) -> Failed {
    Failed::new(Exit::Usage, error.to_string())
}
