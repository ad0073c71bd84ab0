//! `ratequeue cluster`.

pub mod bootstrap;
mod demo;
mod init;
mod leader;
mod members;
mod nodes;
mod save_usage;
mod spool;
mod status;
mod target;
mod up;

use std::time::Duration;

use clap::Subcommand;

pub use self::init::init;
use self::nodes::is_formed;
pub use self::nodes::{FILE, NodeReport, Nodes, PollError, check_authenticated};
use self::target::ClusterArgs;
pub use self::target::Target;
use crate::exit::{Exit, Failed};

/// Time limit for a request to one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for DNS, TCP and TLS, which take up to four round trips of 500 ms.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to retry a node that refuses connections.
const REFUSED_TIMEOUT: Duration = Duration::from_millis(800);
/// How long to wait for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Subcommand)]
pub enum Cluster {
    Init(init::Init),
    Up(up::Up),
    Demo(demo::Demo),
    Status(status::Status),
    AddNode(members::AddNode),
    RemoveNode(members::RemoveNode),
    ReplaceNode(members::ReplaceNode),
    Rebalance(members::Rebalance),
    TransferLeader(leader::TransferLeader),
    Drain(leader::Drain),
}

impl Cluster {
    pub async fn run(self) -> Result<Exit, Failed> {
        match self {
            Self::Init(init) => init.run().await,
            Self::Up(up) => up.run().await,
            Self::Demo(demo) => demo.run().await,
            Self::Status(status) => status.run().await,
            Self::AddNode(add) => add.run().await,
            Self::RemoveNode(remove) => remove.run().await,
            Self::ReplaceNode(replace) => replace.run().await,
            Self::Rebalance(rebalance) => rebalance.run().await,
            Self::TransferLeader(transfer) => transfer.run().await,
            Self::Drain(drain) => drain.run().await,
        }
    }
}
