//! What the system does with the memory of a node.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::disable_transparent_huge_pages;

/// Has the system write no core dumps: one would have the API keys of callers in it, and the node's
/// private key. Whoever needs one allows it with `prlimit --core`.
pub fn forbid_core_dumps() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Core);
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum }) {
        tracing::warn!(%error, "core dumps cannot be forbidden: one would have API keys in it");
    }
}

/// Has the system give pages of 4 KiB, not of 2 MiB: a node that is idle takes a third of the memory
/// then, and one at work is as fast (docs/benchmarks.md).
pub fn forbid_huge_pages() {
    if let Err(error) = disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "huge pages cannot be forbidden: more memory is used");
    }
}
