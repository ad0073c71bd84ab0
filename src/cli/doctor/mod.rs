//! `ratequeue doctor`: collects a report from every node, which `findings` evaluates.

mod definitions;
mod distant;
mod fallbacks;
mod faults;
mod finding;
mod findings;
mod health;
mod overrides;
mod replication;
#[cfg(test)]
mod tests;
mod voters;

use std::time::Duration;

use clap::Args;
use futures::future::{OptionFuture, join_all};
use ratequeue_api::cluster::HealthView;

use self::finding::{Finding, Verdict};
use self::findings::{NoReport, NodeProbe, findings};
use super::cluster::{NodeReport, Target, check_authenticated};
use crate::auth::keyring::unix_ms;
use crate::cli::output::{json, print};
use crate::exit::{Exit, Failed};

/// Time limit for a node's report, for which it contacts its peers.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Diagnose cluster problems and suggest fixes
///
/// Exits with 1 if any check fails. Warnings do not change the exit code.
#[derive(Debug, Args)]
pub struct Doctor {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

impl Doctor {
    pub async fn run(self) -> Result<Exit, Failed> {
        let polled = self.target.nodes().await?.poll().await?;
        check_authenticated(&polled)?;
        let (stalled, faults, definitions) = tokio::join!(
            replication::stalled(&polled),
            faults::faults(&polled),
            definitions::findings(&polled, &self.target.access)
        );
        let probes = join_all(polled.into_iter().map(probe)).await;
        let mut found = findings(&probes);
        found.extend(stalled.into_iter().chain(faults).chain(definitions));
        if self.json {
            print(&json(&found));
        } else {
            print(&found.iter().map(Finding::lines).collect::<String>());
        }
        let has_problems = found.iter().any(|finding| finding.verdict == Verdict::Bad);
        Ok(if has_problems { Exit::Failed } else { Exit::Done })
    }
}

/// Returns the failed checks for these nodes, with their fixes.
pub async fn problems(polled: Vec<NodeReport>) -> String {
    let probes = join_all(polled.into_iter().map(probe)).await;
    let found = findings(&probes);
    found.iter().filter(|found| found.verdict == Verdict::Bad).map(Finding::lines).collect()
}

/// Fetches the detailed report of a responsive node.
async fn probe(polled: NodeReport) -> NodeProbe {
    let NodeReport { node, client, view } = polled;
    let seen = if view.is_ok() {
        match tokio::time::timeout(REPORT_TIMEOUT, client.nodes()).await {
            Ok(result) => result.map_err(|error| NoReport::of(&error)),
            Err(_) => {
                Err(NoReport::Failed(format!("no response in {} s", REPORT_TIMEOUT.as_secs())))
            }
        }
    } else {
        Err(NoReport::Unreachable)
    };
    let polled_at_ms = unix_ms();
    let asking =
        view.is_ok().then(|| tokio::time::timeout(REPORT_TIMEOUT, client.cluster_health()));
    let health = OptionFuture::from(asking).await.and_then(|result| result.ok()?.ok());
    let HealthView { items, notices, .. } = health.unwrap_or_default();
    let health = items.into_iter().find(|it| it.node == node.id);
    NodeProbe { node, view, seen, health, notices, polled_at_ms }
}
