//! Adapters between openraft and our log, state machine and network.

pub(crate) mod campaign;
pub(crate) mod commit_notice;
pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod fetch;
pub(crate) mod log;
pub(crate) mod network;
pub(crate) mod receive;
pub(crate) mod reversion;
pub(crate) mod snapshot;
pub(crate) mod state_machine;

#[cfg(test)]
mod tests;
