//! `ratequeue cluster transfer-leader` and `drain`.

use clap::Args;
use ratequeue_api::cluster::{DrainRequest, TransferLeaderRequest};

use super::{NodeReport, Nodes, Target};
use crate::cli::output::warn;
use crate::cli::print;
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// Transfer leadership of a group to another node
///
/// The new leader of the global group stays until it fails or a region cannot reach it.
#[derive(Debug, Args)]
pub struct TransferLeader {
    /// Region name or `global` [default: the only region]
    #[arg(long, value_name = "G")]
    group: Option<String>,
    /// ID of the new leader [default: the best other voter]
    #[arg(long, value_name = "N")]
    to: Option<u64>,
    #[command(flatten)]
    target: Target,
}

/// Transfer all leadership away from a node before stopping it
///
/// No leadership is moved to the node until it restarts or ten minutes pass.
#[derive(Debug, Args)]
pub struct Drain {
    /// Node ID
    #[arg(long, value_name = "N")]
    id: u64,
    #[command(flatten)]
    target: Target,
}

impl TransferLeader {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.target.nodes().await?;
        let group = nodes.group_of(self.group.as_deref())?;
        let leader = nodes.leader(&group).await?;
        let from = leader.node.id;
        let next = transfer(&nodes, &group, from, self.to).await?;
        let leads = if next == from { "already leads" } else { "now leads" };
        print(&format!("node {next} {leads} group {group}\n"));
        Ok(Exit::Done)
    }
}

impl Drain {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.target.nodes().await?;
        let region = nodes.region_of(self.id)?;
        let mut to = Vec::new();

        // A node that is down leads nothing.
        if let Err(error) = nodes.client(self.id)?.drain(&DrainRequest { node: self.id }).await {
            warn(&format!("node {} may become a leader again: {error}", self.id));
        }

        for group in [region, GLOBAL] {
            let leader = match nodes.leader(group).await {
                // A region that is cut off from the others still needs maintenance.
                Err(_) if group == GLOBAL && nodes.regions().len() > 1 => {
                    warn("no leader of group global is reachable from here");
                    continue;
                }
                leader => leader?,
            };
            if leader.node.id == self.id {
                let next = transfer(&nodes, group, self.id, None).await?;
                to.push(format!("node {next} leads group {group}"));
            }
        }

        if to.is_empty() {
            print(&format!("node {} leads no group\n", self.id));
        } else {
            print(&format!("node {} is drained; {}\n", self.id, to.join(", ")));
        }

        Ok(Exit::Done)
    }
}

/// Transfers leadership to `to`, or to any node but `from`, and returns the new leader. If another
/// node wins the election, the request is repeated there.
async fn transfer(nodes: &Nodes, group: &str, from: u64, to: Option<u64>) -> Result<u64, Failed> {
    let request = TransferLeaderRequest { group: group.to_owned(), to };
    let poll = async |leader: &NodeReport| {
        let id = leader.node.id;
        // A leader that the operator has named must be told to stay.
        if to.is_none() && id != from {
            return Ok(id);
        }
        leader.client.transfer_leader(&request).await.map(|response| response.leader)
    };
    nodes.at_leader(group, poll).await
}
