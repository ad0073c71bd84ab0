//! Tests of a single node as a process.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod backup;
mod bounds;
mod configs;
mod floods;
#[path = "../harness/mod.rs"]
mod harness;
mod monitoring;
mod names;
mod secrets;
mod start_and_stop;
mod tls;
mod web;
