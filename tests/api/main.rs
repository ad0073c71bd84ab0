//! The HTTP API of a single node: requests, their effects and their responses.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod acquire;
mod agreement;
mod batches;
mod calendar;
mod calls;
mod delivery;
mod description;
mod event_readers;
mod events;
mod fast;
mod fast_stats;
mod feedback;
#[path = "../harness/mod.rs"]
mod harness;
mod hung_up;
mod keepalive;
mod key_ends;
mod keys;
mod lanes;
mod leases;
mod limits_change;
mod metrics;
mod pace_stats;
mod pools;
mod resources;
mod series;
mod standards;
mod stats;
mod templates;
mod watching;
