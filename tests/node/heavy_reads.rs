//! Metric scrapes and list requests at the leader do not cause an election. This is a short run of
//! `scripts/bench/heavy-reads.py`, which makes the assertions. The full run also measures how much
//! they delay an acquire.

use std::path::Path;
use std::process::Command;

#[test]
fn slow_heavy_readers_are_served_and_cause_no_leader_change() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/bench/heavy-reads.py");
    let mut command = Command::new("python3");
    command.arg(script).args([
        "--binary",
        env!("CARGO_BIN_EXE_ratequeue"),
        "--resources",
        "1500",
        "--seconds",
        "3",
        "--share-processor",
    ]);
    let output = command.output().expect("python3 is needed");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
}
