//! Tests of the limiter with simulated clients, nodes and providers.
//!
//! - `fairness`: competing lanes get their weighted shares of a limit.
//! - `holders`: nodes that grant leases locally from reserved blocks of capacity (block holders)
//!   never exceed a limit together, even under faults.
//! - `pace`: an adaptive resource finds and uses the real quota of a provider.

mod fairness;
mod holders;
mod pace;
