//! A lock that gives timed tests exclusive use of the machine, while all other tests share it.
//!
//! It is a file lock, so that it also works between processes.

use std::fs::File;
use std::path::Path;

/// A guard that releases the lock when it is dropped.
#[derive(Debug)]
pub struct MachineLock(#[allow(dead_code)] File);

impl MachineLock {
    /// Takes the lock exclusively, so that no other cluster test runs at the same time.
    pub fn alone() -> Self {
        // cargo-nextest runs tests of other binaries concurrently, unless this test is in its
        // `alone` group.
        if let Ok(group) = std::env::var("NEXTEST_TEST_GROUP") {
            assert_eq!(group, "alone", "start the name of this test with `timed_`");
        }
        let file = file();
        file.lock().unwrap();
        Self(file)
    }

    /// Takes the lock in shared mode, which excludes only callers of [`MachineLock::alone`].
    pub fn shared() -> Self {
        let file = file();
        file.lock_shared().unwrap();
        Self(file)
    }
}

fn file() -> File {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("cluster.lock");
    File::options().create(true).truncate(false).write(true).open(path).unwrap()
}
