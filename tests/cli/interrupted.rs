//! `ratequeue acquire` leaks no lease or process when it is interrupted at a random time, from
//! before its first request until after its exit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, test_kill_process};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::text;
use crate::harness::{Client, Node, concurrency, eventually, program_at_terminal};

/// The seed for the signals and their timing. It is printed, and `RATEQUEUE_SEED` overrides it.
const SEED: u64 = 20_261_129;
const RUNS: usize = 200;
/// The number of concurrent processes. It exceeds `SLOTS`, so some processes wait while others hold
/// a lease.
const CONCURRENCY: usize = 16;
const SLOTS: u64 = 4;
/// The longest delay before a signal. Most processes have exited by then. The random delays are
/// biased toward short ones.
const DELAY_MAX: Duration = Duration::from_secs(4);

/// The stage that a process had reached when it was interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The process had no signal handlers yet, and had sent no request.
    Starting,
    /// The process gave up before it ran its command.
    BeforeTheCommand,
    /// The signal terminated the command.
    InTheCommand,
    /// The command succeeded: it had already ended, or the signal was SIGINT, which is not
    /// forwarded.
    Done,
}

/// Runs one `acquire`, signals it after `delay`, and returns the stage that it reached.
async fn run_and_interrupt(
    client: &Client,
    pid_file: &Path,
    signal: Signal,
    delay: Duration,
) -> Stage {
    let script = format!("echo $$ >{}; exec sleep 0.15", pid_file.display());
    let mut command = program_at_terminal();
    command
        .args(["acquire", "r", "-q", "--wait", "30s", "--", "sh", "-c", &script])
        .env("RATEQUEUE_URL", client.url());
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();

    let pid = child.id();
    let exit = tokio::spawn(child.wait_with_output());
    tokio::time::sleep(delay).await;
    if !exit.is_finished() {
        let pid = Pid::from_raw(i32::try_from(pid.unwrap()).unwrap()).unwrap();
        // The process may have just exited.
        let _ = rustix::process::kill_process(pid, signal);
    }
    let output = tokio::time::timeout(Duration::from_secs(60), exit)
        .await
        .expect("the process must exit")
        .unwrap()
        .unwrap();

    let command_pid = std::fs::read_to_string(pid_file)
        .ok()
        .and_then(|pid| pid.trim().parse().ok())
        .and_then(Pid::from_raw);
    let is_orphan = command_pid.is_some_and(|pid| test_kill_process(pid).is_ok());
    assert!(!is_orphan, "{signal:?} after {delay:?}: the command outlived acquire");
    // 129, 130 and 143 are 128 plus SIGHUP, SIGINT and SIGTERM.
    match (output.status.code(), command_pid) {
        (None, None) => Stage::Starting,
        (Some(129 | 130 | 143), None) => Stage::BeforeTheCommand,
        (Some(129 | 143), Some(_)) => Stage::InTheCommand,
        (Some(0), Some(_)) => Stage::Done,
        (code, _) => {
            panic!(
                "{signal:?} after {delay:?}: acquire exited with {code:?}: {}",
                text(&output.stderr)
            )
        }
    }
}

#[tokio::test]
async fn slow_signals_at_200_random_times_leak_no_lease_or_process() {
    let seed =
        std::env::var("RATEQUEUE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(SEED);
    println!("again: RATEQUEUE_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(SLOTS)).await;

    let (permits, mut running) = (Arc::new(Semaphore::new(CONCURRENCY)), JoinSet::new());
    for run in 0..RUNS {
        let signal = [Signal::INT, Signal::TERM, Signal::HUP][random.random_range(0..3)];
        let delay = DELAY_MAX.mul_f64(random.random::<f64>().powi(3));
        let pid_file: PathBuf = node.test_dir().path().join(format!("run-{run}"));
        let (client, permits) = (client.clone(), Arc::clone(&permits));
        running.spawn(async move {
            let _permit = permits.acquire_owned().await.unwrap();
            run_and_interrupt(&client, &pid_file, signal, delay).await
        });
    }
    let mut stages: BTreeMap<Stage, usize> = BTreeMap::new();
    for stage in running.join_all().await {
        *stages.entry(stage).or_default() += 1;
    }

    // All leases must end within `claim_ms`. A leaked lease would stay held for a minute.
    let claim = Duration::from_millis(
        client.get("/v1/resources/r").await.body["queue"]["claim_ms"].as_u64().unwrap(),
    );
    let drained = eventually("no lease is held or waiting", || async {
        let stats = client.stats("r").await;
        (stats["held"] == 0 && stats["queue_depth"] == 0).then_some(())
    });
    tokio::time::timeout(claim, drained)
        .await
        .unwrap_or_else(|_| panic!("a lease is still held or waiting after {claim:?}: {stages:?}"));
    println!("{stages:?}");
    // The run proves little unless the signals hit each of these stages.
    for stage in [Stage::BeforeTheCommand, Stage::InTheCommand, Stage::Done] {
        assert!(
            stages.contains_key(&stage),
            "no process was interrupted in stage {stage:?}: {stages:?}"
        );
    }
}
