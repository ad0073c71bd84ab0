//! Clusters of real processes: nodes that join, leave, crash, pause and are partitioned.
//!
//! ```text
//!   cluster.rs       starts a cluster and checks that its nodes agree
//!   member.rs        builds the command line of one node
//!   addresses.rs     allocates listen addresses
//!   network.rs       delays and partitions the traffic between nodes
//!   load.rs          runs clients that acquire and release, and records their history
//! ```
//!
//! Every other module tests the subject that it is named after.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod addresses;
mod advertise;
mod backup;
mod billing;
mod bootstrap;
mod bootstrap_auto;
mod bootstrap_failures;
mod cluster;
mod disconnect;
mod encoded_names;
mod failover;
mod fast;
mod forward;
#[path = "../harness/mod.rs"]
mod harness;
mod history;
mod idle;
mod keys;
mod level;
mod load;
mod member;
mod members;
mod metrics;
mod names;
mod network;
mod partition;
mod pause;
mod peer_port;
mod recovery;
mod regions;
mod restart;
mod retries;
mod rolling;
mod stalled_disk;
mod state;
mod status;
mod tls;
mod top;
mod up;
mod voters;
