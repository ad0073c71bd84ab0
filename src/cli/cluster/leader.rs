//! `ratequeue cluster transfer-leader` and `drain`.

use clap::Args;
use ratequeue_api::cluster::TransferLeaderRequest;

use super::{NodeReport, Nodes, Target};
use crate::cli::print;
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// Transfer leadership of a group to another node
#[derive(Debug, Args)]
pub struct TransferLeader {
    /// Region name or `global` [default: the only region]
    #[arg(long, value_name = "G")]
    group: Option<String>,
    /// ID of the new leader [default: the most up-to-date voter]
    #[arg(long, value_name = "N")]
    to: Option<u64>,
    #[command(flatten)]
    target: Target,
}

/// Transfer all leadership away from a node before stopping it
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
        if self.to == Some(leader.node.id) {
            print(&format!("node {} already leads group {group}\n", leader.node.id));
            return Ok(Exit::Done);
        }
        let next = transfer(&nodes, &group, leader.node.id, self.to).await?;
        print(&format!("node {next} now leads group {group}\n"));
        Ok(Exit::Done)
    }
}

impl Drain {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.target.nodes().await?;
        let region = nodes.region_of(self.id)?;
        let mut to = Vec::new();

        for group in [region, GLOBAL] {
            let leader = nodes.leader(group).await?;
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
        if to.map_or(id != from, |to| id == to) {
            return Ok(id);
        }
        leader.client.transfer_leader(&request).await.map(|response| response.leader)
    };
    nodes.at_leader(group, poll).await
}
