//! Tests of a node's files: its identity, its log and its checkpoints. Tests that start processes
//! have their own binaries, because a child briefly inherits the file locks of other tests.

#![allow(clippy::unwrap_used)]

#[path = "../common/mod.rs"]
mod common;
#[path = "../sink/mod.rs"]
mod sink;

mod identity;
mod log;
mod log_corruption;
mod state;
mod state_corruption;
