//! Per-resource statistics, Prometheus metrics and the output of the log.

pub mod escape;
pub mod fast;
pub mod metrics;
pub mod notices;
pub mod overload;
pub mod relayed;
pub mod stats;
pub mod stderr;
