//! A helper that starts a node pinned to an older feature level.

use ratequeue_limiter::LEVEL_MAX;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use crate::harness::{Client, Start, eventually, url_in};

/// A single node whose feature level cannot rise above the given one.
pub struct PinnedNode {
    pub client: Client,
    process: Child,
    start: Start,
}

impl PinnedNode {
    /// Starts a node, and waits until it is ready at feature level `level`.
    pub async fn start(level: u32) -> Self {
        let start = Start::with(&["node", "--form", "--id", "1"]);
        let nodes = "nodes = [{id = 1, http = '127.0.0.1:1', peer = '127.0.0.1:2'}]";
        let file =
            start.test_dir().file("cluster.toml", &format!("name = 'a'\n[regions.eu]\n{nodes}"));
        let start = start.env("RATEQUEUE_CLUSTER", file.to_str().unwrap());
        Self::run(start.env("RATEQUEUE_PEER", "127.0.0.1:0"), level).await
    }

    /// Restarts the node with its data, and waits for the highest feature level.
    pub async fn upgraded(mut self) -> Self {
        self.process.kill().await.unwrap();
        Self::run(self.start, LEVEL_MAX).await
    }

    async fn run(start: Start, level: u32) -> Self {
        let start = start.env("RATEQUEUE_FEATURE_LEVEL_MAX", &level.to_string());
        // Start the process directly, because `Start::run` waits for the highest feature level.
        let mut process = start.process();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let client = Client::new(url_in(&lines.next_line().await.unwrap().unwrap()).unwrap());
        let is_ready = async || {
            let is_ready = client.get("/readyz").await.is_success();
            let groups = client.get("/v1/cluster").await.body["groups"].take();
            (is_ready && ["eu", "global"].iter().all(|it| groups[it]["feature_level"] == level))
                .then_some(())
        };
        eventually("the node is ready", is_ready).await;
        Self { client, process, start }
    }
}
