//! Starts the command of `ratequeue acquire` so that it cannot outlive its lease.
//!
//! If `acquire` is killed, nothing renews the lease, and the kernel must kill the command too. Only
//! the child can request that parent-death signal, and doing so between fork and exec needs unsafe
//! code. So `acquire` starts this binary as a helper, which requests the signal and then replaces
//! itself with the command. Only Linux has that signal.

use std::ffi::OsString;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;

use tokio::process::Command;

use crate::exit::{self, Exit, Failed};

/// The helper's first argument. It is followed by the parent's process id, the path of the failure
/// pipe, and the command.
const MARKER: &str = "__exec";
/// This binary, even if its file was replaced while `acquire` waited.
const THIS_BINARY: &str = "/proc/self/exe";

/// A pipe on which the helper reports that the command could not be started.
pub struct FailurePipe(PipeReader, PipeWriter);

impl FailurePipe {
    /// Returns true if the command never ran. Call it after the helper has exited.
    pub fn never_ran(self) -> bool {
        let Self(mut reader, writer) = self;
        drop(writer);
        reader.read_exact(&mut [0]).is_ok()
    }
}

/// Returns a command that runs `program` and dies with this process, or `None` without `/proc`.
pub fn bound_to_parent(program: &str) -> Option<(Command, FailurePipe)> {
    let (reader, writer) = io::pipe().ok().filter(|_| Path::new(THIS_BINARY).exists())?;
    let parent = std::process::id();
    // The pipe is passed by path, so that the command does not inherit it.
    let pipe = format!("/proc/{parent}/fd/{}", writer.as_raw_fd());
    let mut command = Command::new(THIS_BINARY);
    command.args([MARKER, &parent.to_string(), &pipe, program]);
    Some((command, FailurePipe(reader, writer)))
}

/// If this process is the helper, replaces it with the command. Returns only if it is not the
/// helper, or on failure.
pub fn run_if_helper() -> Result<(), Failed> {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    let [marker, parent, pipe, program, arguments @ ..] = args.as_slice() else { return Ok(()) };
    if marker != MARKER {
        return Ok(());
    }

    let error = match die_with_parent() {
        Err(error) => error,
        // The parent may have died before the signal was requested.
        Ok(()) if *parent != *parent_id().to_string() => {
            return Err(Failed::new(Exit::LeaseLost, "`ratequeue acquire` has exited"));
        }
        Ok(()) => std::process::Command::new(program).args(arguments).exec(),
    };
    // If this fails too, the lease is released without a refund.
    let pipe = std::fs::OpenOptions::new().append(true).open(pipe);
    let _ = pipe.and_then(|mut pipe| io::Write::write_all(&mut pipe, b"!"));
    Err(cannot_run(&program.to_string_lossy(), &error))
}

#[cfg(target_os = "linux")]
fn die_with_parent() -> io::Result<()> {
    use rustix::process::{Signal, set_parent_process_death_signal};
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

#[cfg(not(target_os = "linux"))]
fn die_with_parent() -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Returns the error for a command that could not be started, with a shell's exit code.
pub fn cannot_run(program: &str, error: &io::Error) -> Failed {
    let exit = if error.kind() == ErrorKind::NotFound { exit::NOT_FOUND } else { exit::CANNOT_RUN };
    Failed::new(exit, format!("cannot run {program}: {error}"))
}
