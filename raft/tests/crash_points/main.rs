//! Kills a child process before each system call that writes, syncs, renames, creates or removes a
//! file, and halfway through each write. After a restart the node must have the old state or the
//! new one, keep everything that it acknowledged, and work.
//!
//! ```text
//!   shim.c          a library that is compiled by the test and preloaded into the child
//!   shim.rs         runs this test binary as the child
//!   points.rs       counts the steps of a procedure, then reruns it to crash at each
//!   directory.rs    copies data directories and replays their logs
//!   owner.rs        the identity and bootstrap files; the first start of a node
//!   single_node.rs  a checkpoint, a log purge, and the migration of the checkpoint slots
//!   install.rs      a snapshot from the leader
//! ```
//!
//! The page cache survives a process, so this tests the order of the steps. `scripts/powercut.sh`
//! tests power loss. A C compiler is required.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "../common/mod.rs"]
mod common;

mod directory;
mod install;
mod owner;
mod points;
mod shim;
mod single_node;
