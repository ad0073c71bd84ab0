//! Detects file descriptor exhaustion. Unlike a failed write, it is temporary and leaves the data
//! on disk in a known state.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::io::Errno;

use crate::caps;

/// Returns true if an error means that the process or the system is out of file descriptors.
#[must_use]
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    let out = [Errno::MFILE, Errno::NFILE];
    error.raw_os_error().is_some_and(|code| out.iter().any(|errno| errno.raw_os_error() == code))
}

/// Checks that spare file descriptors are available by briefly opening some.
pub(crate) fn check(dir: &Path) -> io::Result<()> {
    let spare: io::Result<Vec<File>> =
        (0..caps::DESCRIPTORS_SPARE).map(|_| File::open(dir)).collect();
    spare.map(drop)
}
