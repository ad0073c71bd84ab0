//! Only one process at a time can use a data directory. This test has a separate binary because its
//! child process, between fork and exec, would hold the file locks of any other running test.
#![allow(missing_docs, clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use ratequeue_storage::{DataDir, OpenError};

#[test]
fn another_process_holds_the_lock() {
    // The test starts itself as a child process with this variable set. The child locks the
    // directory, prints `held`, and blocks until it is killed.
    if let Some(dir) = std::env::var_os("RATEQUEUE_TEST_HOLD") {
        let _data = DataDir::open(dir).unwrap();
        println!("\nheld");
        let _ = std::io::stdin().read_line(&mut String::new());
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "another_process_holds_the_lock", "--nocapture"])
        .env("RATEQUEUE_TEST_HOLD", dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    let output = BufReader::new(child.stdout.take().unwrap());
    assert!(output.lines().any(|line| line.unwrap() == "held"));
    let error = DataDir::open(dir.path()).unwrap_err();

    assert!(
        matches!(error, OpenError::Locked { holder: Some(pid), .. } if pid == child.id()),
        "{error}"
    );

    assert!(error.needs_operator());
    // The lock is released even if its process is killed.
    child.kill().unwrap();
    child.wait().unwrap();
    DataDir::open(dir.path()).unwrap();
    let _ = std::io::stdout().flush();
}
