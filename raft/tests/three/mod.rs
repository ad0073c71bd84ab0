//! Three replicas over a network that can be partitioned. No acknowledged command may be lost.
//!
//! - `catching_up`: followers that were down, and need log entries or a snapshot.
//! - `consistency`: reads are never stale, on any node.
//! - `failover`: leader crashes, partitions and restarts.
//! - `members`: leadership transfers and membership changes.
//! - `notices`: when a follower learns of a commit.
//! - `requests`: commands and waiting requests, on the leader and on followers.
//! - `time`: the replicated clock across failovers.
//! - `watching`: the event journal.

mod catching_up;
mod consistency;
mod failover;
mod level;
mod members;
mod notices;
mod requests;
mod time;
mod watching;

use crate::common::hub::Cluster;
use crate::common::*;
use ratequeue_limiter::{LeaseId, Reply};

/// Bootstraps a group of three nodes, and waits for a leader.
async fn start_three_nodes() -> Cluster {
    Cluster::start(3, NodeSetup::default()).await
}

/// Acquires `api` with the request id `id` on the current leader. The lease may be held or waiting.
async fn acquire_on_leader(cluster: &Cluster, id: &str) -> LeaseId {
    match cluster.submit(acquire("api", id)).await.outcome {
        Ok(Reply::Acquired(view)) => view.id,
        other => panic!("not acquired: {other:?}"),
    }
}
