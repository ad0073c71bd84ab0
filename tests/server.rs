//! Integration tests of a single node.
//!
//! The directories share one test binary, so that the harness is compiled and linked once.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod api;
mod bad_input;
mod crash;
mod harness;
mod node;
