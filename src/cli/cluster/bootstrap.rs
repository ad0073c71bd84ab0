//! `ratequeue node --form`: forms the cluster without a person; and `cluster init --url`, which has one
//! node do it.
//!
//! The node with the lowest id does what `ratequeue cluster init` does, until the cluster is formed.
//! It may stop in between, and somebody may run the command meanwhile: the nodes take the first
//! cluster that they are offered.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ratequeue_api::Secret;
use ratequeue_storage::write_whole_as;

use super::{FILE, Nodes, init};
use crate::cli::connection::Access;
use crate::cli::output::PRIVATE;
use crate::config::ClusterFile;
use crate::server::run::{FirstKey, Founder};

/// How long the nodes are given to agree on leaders.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// Pause between two tries.
const PAUSE: Duration = Duration::from_secs(1);
/// The file for the first API key, in the data folder.
const KEY_FILE: &str = "admin-key";

/// What a node needs to form its cluster.
#[derive(Debug)]
pub struct Forming {
    file: ClusterFile,
    nodes: Nodes,
    key_file: PathBuf,
}

impl Forming {
    /// The cluster that a file describes. `ca` signs what its nodes show to their callers; without it
    /// they are believed as by every command.
    pub fn new(file: ClusterFile, ca: Option<PathBuf>, data: &Path) -> Self {
        let nodes = Nodes::new(file.views(), Access::trusting(ca), FILE);
        Self { file, nodes, key_file: data.join(KEY_FILE) }
    }

    /// Forms the cluster unless it is formed, and keeps its first API key: `made` by a node that is
    /// alone, or made now, unless there is one.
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
                "the cluster has API keys. Who has none of them starts this node once with --new-admin-key"
            ),
        }
    }

    /// Forms the cluster when somebody asks this node to, who makes its first API key himself.
    pub async fn run_when_asked(self, founder: Founder) {
        founder.asked().await;
        self.form(&founder).await;
    }

    async fn form(&self, founder: &Founder) {
        let mut told = String::new();
        loop {
            let tried = tokio::select! {
                tried = init(&self.nodes, &self.file, READY_WITHIN) => tried,
                // Whatever some node still waits for: until there is a first key, anybody may make it.
                () = founder.formed() => return,
            };
            if let Err(failed) = tried
                && failed.text != told
            {
                tracing::warn!("the cluster is not formed yet: {}", failed.text);
                founder.waits_for(&failed.text);
                told = failed.text;
            }
            tokio::select! {
                () = tokio::time::sleep(PAUSE) => {}
                () = founder.formed() => return,
            }
        }
    }

    fn keep(&self, key: &Secret) {
        let (path, text) = (self.key_file.display(), format!("{}\n", key.expose()));
        match write_whole_as(&self.key_file, text.as_bytes(), PRIVATE) {
            Ok(()) => tracing::info!(
                %path, "the first API key, which allows everything, is in this file: make others with it, then revoke it"
            ),
            Err(error) => tracing::error!(
                %path, %error, "the first API key is lost: start this node once with --new-admin-key"
            ),
        }
    }
}
