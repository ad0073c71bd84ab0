//! Three replicas over a network that can be partitioned. No acknowledged command may be lost.

mod catching_up;
mod consistency;
mod failover;
mod members;
mod requests;
mod time;
mod watching;

use crate::common::hub::Cluster;
use crate::common::*;
use ratequeue_limiter::{LeaseId, Reply};

async fn three() -> Cluster {
    Cluster::start(3, NodeSetup::default()).await
}

async fn acquire_anywhere(cluster: &Cluster, id: &str) -> LeaseId {
    match cluster.submit(acquire("api", id)).await.outcome {
        Ok(Reply::Acquired(view)) => view.id,
        other => panic!("not acquired: {other:?}"),
    }
}
