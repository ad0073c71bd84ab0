//! Integration tests of the CLI, the Rust client and the proxy.
//!
//! The directories share one test binary, so that the harness is compiled and linked once.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod cli;
mod client;
mod harness;
mod proxy;
