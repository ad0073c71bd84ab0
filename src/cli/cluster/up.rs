//! `ratequeue cluster up`.
//!
//! The nodes use a parent-death signal, so they exit with this process however it ends.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::init::CONTINUES;
use super::{ClusterArgs, NodeReport, Nodes, POLL_INTERVAL, PollError, init};
use crate::cli::connection::Access;
use crate::cli::output::print;
use crate::config::{ClusterFile, RegionConfig};
use crate::exit::{Exit, Failed};
use crate::server::signals::{Ending, Signals};

/// Time allowed for the nodes to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for electing leaders. It is generous, because all nodes share one machine and stop
/// if this fails.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for a clean shutdown of all nodes.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Run all nodes of a cluster file on this machine, for testing
#[derive(Debug, Args)]
pub struct Up {
    /// Directory for the nodes' data and logs; use a separate one for each cluster file
    #[arg(long, default_value = "ratequeue-cluster", value_name = "DIR")]
    data: PathBuf,
    /// Directory with certificates for all nodes, as created by `ratequeue cert`
    #[arg(long, env = "RATEQUEUE_CERTS", value_name = "DIR")]
    certs: Option<PathBuf>,
    #[command(flatten)]
    file: ClusterArgs,
    /// The environment variables that the nodes do not inherit.
    #[arg(skip)]
    hidden: Vec<OsString>,
}

impl Up {
    /// Returns a cluster that ignores the user's settings, such as certificates and addresses.
    pub fn isolated(cluster: PathBuf, data: PathBuf) -> Self {
        let names = std::env::vars_os().map(|(name, _)| name);
        let hidden =
            names.filter(|name| name.as_encoded_bytes().starts_with(b"RATEQUEUE_")).collect();
        Self { data, certs: None, file: ClusterArgs { cluster, access: Access::default() }, hidden }
    }

    pub async fn run(mut self) -> Result<Exit, Failed> {
        let ca = self.certs.as_ref().map(|certs| certs.join("ca.crt"));
        self.file.access.ca = self.file.access.ca.take().or(ca);
        let file = self.file.read()?;
        let idle = async |_| {
            print(&self.describe(&file));
            std::future::pending().await
        };
        self.supervise(&file, Signals::install()?, idle).await
    }

    /// Starts and bootstraps the nodes, and then runs `work` with their process ids, in the order of
    /// the node ids. Stops the nodes at a signal, or when `work` ends.
    pub async fn supervise(
        &self,
        file: &ClusterFile,
        mut signals: Signals,
        work: impl AsyncFnOnce(Vec<u32>) -> Result<Exit, Failed>,
    ) -> Result<Exit, Failed> {
        let nodes = self.file.nodes(file);
        check_ports_free(file)?;
        let had_data = file.ids().iter().any(|id| self.data.join(format!("node-{id}")).exists());
        let mut children = self.start(file)?;
        let pids = children.iter().filter_map(|(_, child)| child.id()).collect();

        let running = async {
            // Only a bootstrapped cluster can require a key.
            if self.wait_started(&nodes).await?.iter().any(needs_key) {
                return work(pids).await;
            }
            let formed = init(&nodes, file, BOOTSTRAP_TIMEOUT).await.map_err(|failed| {
                let stopped = "The nodes are stopped: try again when the machine is less busy";
                Failed::new(failed.exit, failed.text.replace(CONTINUES, stopped))
            });
            let formed =
                formed.map_err(|failed| if had_data { self.reused(failed) } else { failed });
            formed?.report(&self.file.access).await?;
            work(pids).await
        };

        let ended: Result<Exit, Failed> = tokio::select! {
            failed = running => failed,
            _ = signals.next() => Ok(Exit::Done),
            failed = self.watch_exits(&mut children) => Err(failed),
        };

        stop(children).await;
        ended
    }

    fn start(&self, file: &ClusterFile) -> Result<Vec<(u64, Child)>, Failed> {
        let cannot = |what: String, error: std::io::Error| {
            Failed::new(Exit::Failed, format!("{what}: {error}"))
        };

        let program = std::env::current_exe()
            .map_err(|error| cannot("cannot find the ratequeue binary".to_owned(), error))?;
        let mut children = Vec::new();

        for id in file.ids() {
            let data = self.data.join(format!("node-{id}"));
            std::fs::create_dir_all(&data)
                .map_err(|error| cannot(data.display().to_string(), error))?;
            let log = self.log_of(id);
            let errors = std::fs::OpenOptions::new().create(true).append(true).open(&log);
            let errors = errors.map_err(|error| cannot(log.display().to_string(), error))?;
            let mut command = Command::new(&program);
            for name in &self.hidden {
                command.env_remove(name);
            }
            let child = command
                .arg("node")
                .arg("--cluster")
                .arg(&self.file.cluster)
                .args(["--id", &id.to_string()])
                .arg("--data")
                .arg(&data)
                // No load balancer needs time to notice the shutdown.
                .args(["--drain", "0"])
                .args(["--parent", &std::process::id().to_string()])
                .args(self.certs.iter().flat_map(|certs| ["--certs".as_ref(), certs.as_os_str()]))
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(errors)
                // Only this process gets Ctrl-C, and it then stops the nodes.
                .process_group(0)
                .kill_on_drop(true)
                .spawn();
            children.push((
                id,
                child.map_err(|error| cannot(format!("cannot start node {id}"), error))?,
            ));
        }

        Ok(children)
    }

    /// Adds the likeliest cause of a failed bootstrap in a directory that was used before.
    fn reused(&self, failed: Failed) -> Failed {
        let text = format!(
            "{}\nIf {} was used with another cluster file, give this one its own directory with --data",
            failed.text,
            self.data.display()
        );
        Failed::new(failed.exit, text)
    }

    /// Returns the command that starts a node.
    fn line(&self, id: u64) -> String {
        let data = self.data.join(format!("node-{id}"));
        let certs = self.certs.as_ref().map(|certs| format!(" --certs {}", certs.display()));
        format!(
            "ratequeue node --cluster {} --id {id} --data {}{}",
            self.file.cluster.display(),
            data.display(),
            certs.unwrap_or_default()
        )
    }

    fn log_of(&self, id: u64) -> PathBuf {
        self.data.join(format!("node-{id}.log"))
    }

    async fn wait_started(&self, nodes: &Nodes) -> Result<Vec<NodeReport>, Failed> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let polled = nodes.poll().await?;
            let is_unreachable = |polled: &&NodeReport| polled.view.is_err() && !needs_key(polled);
            let Some(unreachable) = polled.iter().find(is_unreachable) else {
                return Ok(polled);
            };
            if Instant::now() > deadline {
                let log = self.log_of(unreachable.node.id);
                let text =
                    format!("node {} is unreachable: see {}", unreachable.node.id, log.display());
                return Err(Failed::new(Exit::Failed, text));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn describe(&self, file: &ClusterFile) -> String {
        let mut text = String::new();
        for (region, config) in &file.regions {
            for node in &config.nodes {
                text +=
                    &format!("  node {} in {region}: {}\n", node.id, file.scheme.url(&node.http));
            }
        }
        let key_files =
            file.ids().into_iter().map(|id| self.data.join(format!("node-{id}/admin-key")));
        for path in key_files.filter(|path| path.exists()) {
            text += &format!("  administrator API key: {}\n", path.display());
        }
        text += "In another terminal, name the nodes of one region:\n";
        for (region, config) in &file.regions {
            text += &format!("  {}  # {region}\n", self.export(file, config));
        }
        let status = format!("ratequeue cluster status --cluster {}", self.file.cluster.display());
        format!(
            "RateQueue is running {} nodes, with data and logs in {}:\n{text}See {status}. \
             Ctrl-C stops them.\n",
            file.ids().len(),
            self.data.display()
        )
    }

    /// Returns the shell command that points clients at a region.
    fn export(&self, file: &ClusterFile, region: &RegionConfig) -> String {
        let urls: Vec<_> = region.nodes.iter().map(|node| file.scheme.url(&node.http)).collect();
        let ca = self.file.access.ca.as_ref().map(|ca| {
            format!(" RATEQUEUE_CA='{}'", ca.display().to_string().replace('\'', r"'\''"))
        });
        format!("export RATEQUEUE_URL='{}'{}", urls.join(","), ca.unwrap_or_default())
    }

    /// Reports each node that exits, with the command to restart it. Resolves when none is left.
    async fn watch_exits(&self, children: &mut [(u64, Child)]) -> Failed {
        let mut ends: FuturesUnordered<_> = children
            .iter_mut()
            .map(|(id, child)| async move { (*id, child.wait().await) })
            .collect();
        while let Some((id, status)) = ends.next().await {
            let how = status.map_or_else(|error| error.to_string(), |status| status.to_string());
            let said =
                last_line(&self.log_of(id)).map(|line| format!(": {line}")).unwrap_or_default();
            eprintln!(
                "ratequeue: node {id} exited ({how}){said}. Restart it with: {}",
                self.line(id)
            );
        }
        Failed::new(Exit::Failed, "all nodes have exited")
    }
}

fn needs_key(polled: &NodeReport) -> bool {
    polled.view.as_ref().is_err_and(PollError::needs_key)
}

/// Checks that all addresses are free before any node starts.
fn check_ports_free(file: &ClusterFile) -> Result<(), Failed> {
    for node in file.views() {
        let http = node.http.split_once("://").map_or(node.http.as_str(), |(_, target)| target);
        for (what, address) in [("http", http), ("peer", node.peer.as_str())] {
            let Err(error) = std::net::TcpListener::bind(address) else { continue };
            let text = format!(
                "node {} cannot listen on its {what} address {address}: {error}. Check with \
                 `ratequeue cluster status` whether the cluster is already running. Otherwise \
                 free the port, or change the address in the cluster file",
                node.id
            );
            return Err(Failed::new(Exit::Failed, text));
        }
    }
    Ok(())
}

/// Returns the error that a node exited with. A killed node has none.
fn last_line(log: &Path) -> Option<String> {
    let text = std::fs::read_to_string(log).ok()?;
    let line = text.lines().last()?.strip_prefix("ratequeue: ")?;
    Some(line.to_owned())
}

/// Stops all nodes, and kills those that time out.
async fn stop(children: Vec<(u64, Child)>) {
    for (_, child) in &children {
        Ending::Terminate.forward_to(child);
        // A frozen node handles the signal only once it is resumed. If that fails, it is killed below.
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
            let _ = kill_process(pid, Signal::CONT);
        }
    }
    let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
    for (id, mut child) in children {
        if tokio::time::timeout_at(deadline, child.wait()).await.is_err() {
            eprintln!("ratequeue: node {id} did not stop in time, killing it");
            // If this fails, there is nothing more to try.
            let _ = child.kill().await;
        }
    }
}
