//! Signals to child processes. They go through the C library, because the simulator does not see
//! the raw system calls that rustix makes.

use nix::sys::signal::kill;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use rustix::process::Signal;
use tokio::process::Child;

fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().expect("the process is running").try_into().unwrap())
}

pub fn signal(child: &Child, signal: Signal) {
    kill(pid(child), Some(signal.as_raw().try_into().unwrap())).unwrap();
}

/// Suspends a child process with its connections open, like a node that hangs. Waits until it has
/// stopped, because its other threads keep running until the first one handles the signal.
pub fn suspend(child: &Child) {
    signal(child, Signal::STOP);
    let status = waitpid(pid(child), Some(WaitPidFlag::WUNTRACED)).unwrap();
    assert!(matches!(status, WaitStatus::Stopped(..)), "the process did not stop: {status:?}");
}
