//! Operating system settings of the server process.

use std::io;

use rustix::process::{Pid, Resource, Rlimit, Signal, getppid, getrlimit, setrlimit};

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
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}

/// Arranges for this process to get SIGTERM when its parent exits.
pub fn exit_with_parent(parent: u32) -> Result<(), Failed> {
    watch_parent().map_err(|error| {
        Failed::new(Exit::Failed, format!("cannot watch the parent process: {error}"))
    })?;
    // The parent may have exited already.
    if i32::try_from(parent).ok().and_then(Pid::from_raw) != getppid() {
        return Err(Failed::new(Exit::Failed, format!("parent process {parent} has exited")));
    }
    Ok(())
}

#[cfg(target_os = "linux")]
fn watch_parent() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?)
}

/// Polls in a thread, because only Linux has a parent-death signal. An orphan gets a new parent.
#[cfg(not(target_os = "linux"))]
fn watch_parent() -> io::Result<()> {
    const INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            std::thread::sleep(INTERVAL);
        }
        rustix::process::kill_process(rustix::process::getpid(), Signal::TERM)
    };
    std::thread::Builder::new().name("parent".to_owned()).spawn(watch).map(drop)
}
