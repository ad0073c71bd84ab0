//! The statistics of version 0.1.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::watch::{LimitStats, Percentiles, QueueHead, Throughput};

/// The current state of a resource and its activity in the last 10 s.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ResourceStats {
    /// Leases in the queue.
    pub queue_depth: u64,
    /// Their total load.
    pub queue_load: u64,
    /// The wait of the oldest waiter so far, in milliseconds.
    pub oldest_wait_ms: u64,
    /// Leases held.
    pub held: u64,
    /// Usage by limit name.
    pub limits: BTreeMap<String, LimitStats>,
    /// The first waiter, or `null` if the queue is empty.
    #[serde(default)]
    pub head: Option<QueueHead>,
    /// Rates over the last 10 s.
    pub throughput: Throughput,
    /// Waits of the leases granted in the last 10 s, in milliseconds, or `null` if there were none.
    pub wait_ms: Option<Percentiles>,
}
