//! Decoders of what comes from outside, for `tests/fuzz/`.

pub use crate::http::fuzz::{bodies, texts};

use crate::config::ClusterFile;
use crate::node::peer_calls::{PeerAnswer, PeerCall};

/// A file that describes a cluster.
pub fn cluster_file(bytes: &[u8]) {
    let _ = std::str::from_utf8(bytes).map(ClusterFile::parse);
}

/// Requests and responses between nodes.
pub fn node_calls(bytes: &[u8]) {
    let _ = (PeerCall::decode(bytes), PeerAnswer::decode(bytes));
}
