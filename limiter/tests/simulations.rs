//! The core under simulated clients, nodes and providers.

mod fairness;
mod holders;
mod pace;
