//! The Rust client, against real nodes and against servers that misbehave.
//!
//! ```text
//!   by_chance.rs  nodes whose replies are drawn
//!   fake.rs       what a node is made of that answers as it is told
//!   in_queue.rs   behind a proxy that cuts calls, interrupted, without a node
//!   rules.rs      the table of rules for all clients
//!   scenarios.rs  the longer stories for all clients
//!   together.rs   calls that begin at the same time
//!   urls.rs       what a URL may look like
//! ```
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod by_chance;
mod fake;
#[path = "../harness/mod.rs"]
mod harness;
mod in_queue;
mod rules;
mod scenarios;
mod together;
mod urls;
