//! Per-resource statistics and Prometheus metrics.

pub mod metrics;
pub mod stats;
