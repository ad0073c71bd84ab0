//! `ratequeue doctor`: what is wrong in a cluster, and what mends it.
//!
//! Every node is asked how it stands and which others answer it; `findings.rs` judges that.

mod findings;
#[cfg(test)]
mod tests;

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use ratequeue_api::cluster::NodesView;

use self::findings::{Finding, Patient, Verdict, findings};
use super::cluster::{NodeReport, Place, refuse_without_key};
use crate::auth::keyring::unix_ms;
use crate::cli::output::{json, print};
use crate::exit::{Exit, Failed};

/// How long a node may take that waits for others itself.
const ASKED_WITHIN: Duration = Duration::from_secs(5);

/// Says what is wrong in a cluster, and what mends it; exits with 1 when something is
#[derive(Debug, Args)]
pub struct Doctor {
    /// As JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    place: Place,
}

impl Doctor {
    pub async fn run(self) -> Result<Exit, Failed> {
        let asked = self.place.nodes().await?.ask().await?;
        refuse_without_key(&asked)?;
        let patients = join_all(asked.into_iter().map(examine)).await;
        let found = findings(&patients);
        if self.json {
            print(&json(&found));
        } else {
            print(&found.iter().map(Finding::lines).collect::<String>());
        }
        let is_ill = found.iter().any(|finding| finding.verdict == Verdict::Bad);
        Ok(if is_ill { Exit::Failed } else { Exit::Done })
    }
}

/// What is bad in a cluster of which these nodes were asked, a line each, and what mends it.
pub async fn what_is_bad(asked: Vec<NodeReport>) -> String {
    let patients = join_all(asked.into_iter().map(examine)).await;
    let found = findings(&patients);
    found.iter().filter(|found| found.verdict == Verdict::Bad).map(Finding::lines).collect()
}

/// Asks a node that answers for more.
async fn examine(asked: NodeReport) -> Patient {
    let NodeReport { node, client, view } = asked;
    let seen: Option<NodesView> = if view.is_ok() {
        tokio::time::timeout(ASKED_WITHIN, client.nodes()).await.ok().and_then(Result::ok)
    } else {
        None
    };
    Patient { node, view, seen, asked_ms: unix_ms() }
}
