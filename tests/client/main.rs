//! The Rust client, against real nodes and against servers that misbehave.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod batch;
mod by_chance;
mod credentials;
mod fake;
mod fast;
#[path = "../harness/mod.rs"]
mod harness;
mod in_queue;
mod rules;
mod scenarios;
mod sharing;
mod urls;
mod versions;
