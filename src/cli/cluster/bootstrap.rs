//! Bootstrap from inside a node, for `ratequeue node --form` and `cluster init --url`.
//!
//! The node repeats the steps of `ratequeue cluster init` until they succeed. It may restart
//! meanwhile, or race with the command, because nodes keep the first cluster id they are offered.

use std::path::PathBuf;
use std::time::Duration;

use super::{FILE, Nodes, init};
use crate::cli::connection::Access;
use crate::config::ClusterFile;
use crate::server::run::Founder;

/// Time allowed for electing leaders.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The settings that a node needs to bootstrap its cluster.
#[derive(Debug)]
pub struct Forming {
    file: ClusterFile,
    nodes: Nodes,
}

impl Forming {
    /// `ca` verifies the nodes' HTTP certificates. Without it, the defaults of all commands apply.
    pub fn new(file: ClusterFile, ca: Option<PathBuf>) -> Self {
        let nodes = Nodes::new(file.views(), Access::trusting(ca), FILE);
        Self { file, nodes }
    }

    /// Bootstraps the cluster if necessary.
    pub async fn run(self, founder: Founder) {
        if !founder.is_formed() {
            self.form(&founder).await;
            tracing::info!("the cluster is formed");
        }
    }

    /// Bootstraps the cluster on request. The requester creates the first API key.
    pub async fn run_when_asked(self, founder: Founder) {
        founder.asked().await;
        self.form(&founder).await;
    }

    async fn form(&self, founder: &Founder) {
        let mut reported = String::new();
        loop {
            let tried = tokio::select! {
                tried = init(&self.nodes, &self.file, READY_TIMEOUT) => tried,
                // The steps send no key, so they fail once the first one exists.
                () = founder.formed() => return,
            };
            if let Err(failed) = tried
                && failed.text != reported
            {
                // The client's advice is meant for commands. `ratequeue node` has no such flag.
                let text = failed.text.replace("--ca or RATEQUEUE_CA", "RATEQUEUE_CA");
                tracing::warn!("the cluster is not formed yet: {text}");
                founder.waits_for(&text);
                reported = failed.text;
            }
            tokio::select! {
                () = tokio::time::sleep(RETRY_INTERVAL) => {}
                () = founder.formed() => return,
            }
        }
    }
}
