//! Runs a test on the simulator's virtual clock, where waiting is free and computing takes no time.
//!
//! ```text
//! #[tokio::test]
//! async fn a_lease_expires() {
//!     simulate!();
//!     ...
//!     assert!(start.elapsed() < bound(Duration::from_secs(2)));
//! }
//! ```
//!
//! Where the simulator cannot run, or with `RATEQUEUE_TEST_CLOCK=real`, the same test uses the real
//! clock. `virtual_clock.py` and `sdk/typescript/test/clock.ts` do the same for their languages.
#![allow(clippy::expect_used, clippy::print_stdout)]

use std::process::Command;
use std::time::Duration;
use std::{env, thread};

const EXEC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/sim/exec");

/// The time that a busy machine may add to a bound on the real clock.
const SLACK: Duration = Duration::from_secs(30);

/// Runs the calling test on the virtual clock. It must be the test's first statement.
#[macro_export]
macro_rules! simulate {
    () => {
        if $crate::ran_in_simulator() {
            return;
        }
    };
}

/// Returns true if this process runs on the virtual clock.
pub fn is_virtual() -> bool {
    env::var_os("MACHINE").is_some_and(|file| file.to_string_lossy().contains("ratequeue-machine-"))
}

fn needs_simulator() -> bool {
    cfg!(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))
        && !env::var("RATEQUEUE_TEST_CLOCK").is_ok_and(|clock| clock == "real")
        && !is_virtual()
}

/// Returns an upper bound on elapsed time: `exact` on the virtual clock, and a generous deadline on
/// the real one.
///
/// # Panics
/// Panics in a test that lacks [`simulate!`], whose bound would never be exact.
#[track_caller]
pub fn bound(exact: Duration) -> Duration {
    assert!(!needs_simulator(), "a test that bounds elapsed time must start with `simulate!()`");
    if is_virtual() { exact } else { exact + SLACK }
}

/// Runs the current test in a simulated process, and returns true once it has passed there. Returns
/// false if the caller must run the test itself.
#[doc(hidden)]
#[track_caller]
pub fn ran_in_simulator() -> bool {
    if !needs_simulator() {
        return false;
    }
    let thread = thread::current();
    let test = thread.name().expect("the test runner names a thread after its test");
    let binary = env::current_exe().expect("the test binary has a path");
    let mut command = Command::new(EXEC);
    command.arg(&binary).args(["--exact", test, "--include-ignored", "--nocapture"]);
    let output = command.output().expect("python3 runs scripts/sim/exec");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    print!("{stdout}{stderr}");
    assert!(
        output.status.success() && stdout.contains(" 1 passed;"),
        "the test failed on the virtual clock. To repeat it: RATEQUEUE_TEST_SEED={} {} --exact {test}",
        env::var("RATEQUEUE_TEST_SEED").unwrap_or_else(|_| "1".to_owned()),
        binary.display()
    );
    true
}
