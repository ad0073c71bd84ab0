//! Per-resource statistics and Prometheus metrics.

pub mod fast;
pub mod metrics;
pub mod notices;
pub mod relayed;
pub mod stats;
