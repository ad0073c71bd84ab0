//! Integration tests of a Raft group over real logs and checkpoints.
//!
//! The directories share one test binary, so that `common` is compiled and linked once.
//! `crash_points` is a separate binary because its child processes would inherit the file locks of
//! these tests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod checkpoints;
mod common;
mod single;
mod three;
