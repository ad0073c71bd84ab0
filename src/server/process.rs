//! Operating system settings of the server process.

use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use rustix::thread::disable_transparent_huge_pages;

use crate::exit::{Exit, Failed};

/// Disables core dumps, which would contain clients' API keys and the node's private key.
/// `prlimit --core` enables them again.
pub fn disable_core_dumps() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Core);
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum }) {
        tracing::warn!(%error, "cannot disable core dumps; a dump would contain API keys");
    }
}

/// Disables transparent huge pages. An idle node then uses a third of the memory, and a busy one is
/// no slower (docs/performance.md).
pub fn disable_huge_pages() {
    if let Err(error) = disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}

/// Asks the kernel to send SIGTERM to this process when its parent exits.
pub fn exit_with_parent(parent: u32) -> Result<(), Failed> {
    set_parent_process_death_signal(Some(Signal::TERM)).map_err(|error| {
        Failed::new(Exit::Failed, format!("cannot watch the parent process: {error}"))
    })?;
    // The parent may have exited already.
    if i32::try_from(parent).ok().and_then(Pid::from_raw) != getppid() {
        return Err(Failed::new(Exit::Failed, format!("parent process {parent} has exited")));
    }
    Ok(())
}
