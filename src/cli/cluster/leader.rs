//! `ratequeue cluster transfer-leader` and `drain`.

use clap::Args;
use ratequeue_api::cluster::TransferLeaderRequest;

use super::{NodeReport, Nodes, Place};
use crate::cli::print;
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// Hands leadership of a group to another node
#[derive(Debug, Args)]
pub struct TransferLeader {
    /// Which group: a region, or global; that of the only region when there is one
    #[arg(long, value_name = "G")]
    group: Option<String>,
    /// To which node; to the one that has most of the log when absent
    #[arg(long, value_name = "N")]
    to: Option<u64>,
    #[command(flatten)]
    place: Place,
}

/// Hands over everything that a node leads, before it is stopped
#[derive(Debug, Args)]
pub struct Drain {
    /// Which node
    #[arg(long, value_name = "N")]
    id: u64,
    #[command(flatten)]
    place: Place,
}

impl TransferLeader {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.place.nodes().await?;
        let group = nodes.group_of(self.group.as_deref())?;
        let leader = nodes.leader(&group).await?;
        if self.to == Some(leader.node.id) {
            print(&format!("node {} leads group {group} already\n", leader.node.id));
            return Ok(Exit::Done);
        }
        let next = hand_over(&nodes, &group, leader.node.id, self.to).await?;
        print(&format!("node {next} leads group {group} now\n"));
        Ok(Exit::Done)
    }
}

impl Drain {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.place.nodes().await?;
        let region = nodes.region_of(self.id)?;
        let mut to = Vec::new();

        for group in [region, GLOBAL] {
            let leader = nodes.leader(group).await?;
            if leader.node.id == self.id {
                let next = hand_over(&nodes, group, self.id, None).await?;
                to.push(format!("node {next} leads group {group}"));
            }
        }

        if to.is_empty() {
            print(&format!("node {} leads nothing\n", self.id));
        } else {
            print(&format!("node {} leads nothing now; {}\n", self.id, to.join(", ")));
        }

        Ok(Exit::Done)
    }
}

/// Has a group led by `to`, or else by any node but `from`; gives who leads it. A node that was not
/// meant may win the election: then that one is asked.
async fn hand_over(nodes: &Nodes, group: &str, from: u64, to: Option<u64>) -> Result<u64, Failed> {
    let request = TransferLeaderRequest { group: group.to_owned(), to };
    let ask = async |leader: &NodeReport| {
        let id = leader.node.id;
        if to.map_or(id != from, |to| id == to) {
            return Ok(id);
        }
        leader.client.transfer_leader(&request).await.map(|answer| answer.leader)
    };
    nodes.at_leader(group, ask).await
}
