//! Bootstrap from inside a node, for `ratequeue node --form` and `cluster init --url`.
//!
//! The node repeats the steps of `ratequeue cluster init` until they succeed. It may restart
//! meanwhile, or race with the command, because nodes keep the first cluster id they are offered.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ratequeue_api::Secret;
use ratequeue_storage::write_atomic_with_mode;

use super::{FILE, Nodes, init};
use crate::cli::connection::Access;
use crate::cli::output::PRIVATE;
use crate::config::ClusterFile;
use crate::server::run::{FirstKey, Founder};

/// Time allowed for electing leaders.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The file in the data directory that receives the first API key.
const KEY_FILE: &str = "admin-key";

/// The settings that a node needs to bootstrap its cluster.
#[derive(Debug)]
pub struct Forming {
    file: ClusterFile,
    nodes: Nodes,
    key_file: PathBuf,
}

impl Forming {
    /// `ca` verifies the nodes' HTTP certificates. Without it, the defaults of all commands apply.
    pub fn new(file: ClusterFile, ca: Option<PathBuf>, data: &Path) -> Self {
        let nodes = Nodes::new(file.views(), Access::trusting(ca), FILE);
        Self { file, nodes, key_file: data.join(KEY_FILE) }
    }

    /// Bootstraps the cluster if necessary, and saves its first API key: `made`, which a single
    /// node creates at startup, or a new one if the cluster has none.
    pub async fn run(self, founder: Founder, made: Option<Secret>) {
        if let Some(key) = made {
            return self.keep(&key);
        }
        if !founder.is_formed() {
            self.form(&founder).await;
            tracing::info!("the cluster is formed");
        }
        match founder.first_key().await {
            FirstKey::NotNeeded => {}
            FirstKey::Made(key) => self.keep(&key),
            FirstKey::Exists if self.key_file.exists() => {}
            FirstKey::Exists => tracing::info!(
                "the cluster already has API keys; if they are lost, start this node once with --new-admin-key"
            ),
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
                // Do not wait for slow nodes: until the first key exists, any client can create it.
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

    fn keep(&self, key: &Secret) {
        let (path, text) = (self.key_file.display(), format!("{}\n", key.expose()));
        match write_atomic_with_mode(&self.key_file, text.as_bytes(), PRIVATE) {
            Ok(()) => tracing::info!(
                %path, "saved the first admin API key; use it to create other keys, then revoke it"
            ),
            Err(error) => tracing::error!(
                %path, %error, "cannot save the first API key; start this node once with --new-admin-key"
            ),
        }
    }
}
