//! Tests of the limiter with simulated clients, nodes and providers.

mod fairness;
mod holders;
mod pace;
