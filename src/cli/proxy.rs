//! `ratequeue proxy`.

use std::time::Duration;

use clap::Args;
use tokio::runtime::Builder;

use super::output::printable;
use super::{Server, block_on_threads};
use crate::exit::{Exit, Failed};
use crate::server::{logging, process};

/// Time limit for a request to the cluster with its retries. It outlasts several elections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Limit any program through an HTTP proxy that holds a lease for each request
#[derive(Debug, Args)]
pub struct Proxy {
    #[command(flatten)]
    flags: ratequeue_proxy::Args,
    #[command(flatten)]
    server: Server,
}

impl Proxy {
    pub fn run(self) -> Result<Exit, Failed> {
        logging::install()?;
        process::disable_huge_pages();
        block_on_threads(Builder::new_multi_thread(), async {
            let client = self.server.access.client(self.server.url(), REQUEST_TIMEOUT)?;
            // A server's warnings belong in the log, in its format.
            let client = client.with_warning_handler(|text| tracing::warn!("{}", printable(text)));
            ratequeue_proxy::run(self.flags, client).await.map_err(|error| {
                let exit = if error.is_usage() { Exit::Usage } else { Exit::Failed };
                Failed::new(exit, error.to_string())
            })?;
            Ok(Exit::Done)
        })
    }
}
