//! `ratequeue acquire`: running a command under a lease.

use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use rustix::process::Signal;
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::{assert_exit, assert_stderr, held_count, node_with_one_slot, run_cli, text};
use crate::harness::{Client, Node, eventually, program_at_terminal, run, signal};

#[tokio::test]
async fn acquire_propagates_the_exit_code_and_releases_the_lease() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    for code in [0, 1, 7, 75, 255] {
        let script = format!("exit {code}");
        let output = run_cli(client, &["acquire", "r", "--", "sh", "-c", &script]).await;
        assert_exit(&output, code);
        assert_eq!(held_count(client).await, 0, "the lease must be released");
    }

    let output =
        run_cli(client, &["acquire", "r", "--", "sh", "-c", "echo out; echo err >&2"]).await;
    assert_eq!(
        (assert_exit(&output, 0).as_str(), text(&output.stderr).as_str()),
        ("out\n", "err\n"),
        "acquire must add nothing to the command's output"
    );
}

#[tokio::test]
async fn acquire_exits_with_128_plus_the_signal_that_killed_the_command() {
    let node = node_with_one_slot().await;
    for (signal, code) in [("KILL", 137), ("TERM", 143), ("SEGV", 139)] {
        let script = format!("kill -{signal} $$");
        let output = run_cli(&node.client, &["acquire", "r", "--", "sh", "-c", &script]).await;
        assert_exit(&output, code);
        assert_eq!(held_count(&node.client).await, 0);
    }
}

#[tokio::test]
async fn acquire_exports_the_lease_to_the_command() {
    let node = node_with_one_slot().await;
    let client = &node.client;

    // Run twice: with the URL in the environment, and with the URL in `--url`.
    let url = client.url();
    let script = "echo $RATEQUEUE_LEASE_ID $RATEQUEUE_FENCING_TOKEN";
    let first = assert_exit(&run_cli(client, &["acquire", "r", "--", "sh", "-c", script]).await, 0);
    let second =
        assert_exit(&run(&["acquire", "--url", &url, "r", "--", "sh", "-c", script], &[]).await, 0);

    // Returns the lease id and the fencing token that the command printed.
    let parse = |line: &str| {
        let (id, token) = line.trim().split_once(' ').unwrap();
        (id.to_owned(), token.parse::<u64>().unwrap())
    };

    let (first, second) = (parse(&first), parse(&second));
    assert!(second.1 > first.1, "fencing tokens must increase");
    for (id, _) in [first, second] {
        assert_eq!(client.lease(&id).await.is(200).str("state"), "released");
    }
}

#[tokio::test]
async fn acquire_sends_the_load_and_priority_of_its_flags() {
    let node = Node::start().await;
    let client = &node.client;
    let limits = json!({
        "tpm": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000},
        "slots": {"kind": "concurrency", "quota": 5}
    });

    client.create("r", limits).await;
    let script = "echo $RATEQUEUE_LEASE_ID";
    // Fetches the lease whose id the command printed.
    let printed_lease = |output: Output| {
        let client = client.clone();
        async move { client.lease(assert_exit(&output, 0).trim()).await }
    };

    let args = [
        "acquire",
        "r",
        "--load",
        "20",
        "--priority",
        "3",
        "--ttl",
        "2m",
        "--",
        "sh",
        "-c",
        script,
    ];

    let lease = printed_lease(run_cli(client, &args).await).await;
    assert_eq!((&lease.body["load"], lease.u64("priority")), (&json!(20), 3));
    let args = ["acquire", "r", "--load", "input=12,output=8", "--", "sh", "-c", script];
    let lease = printed_lease(run_cli(client, &args).await).await;
    assert_eq!(lease.body["load"], json!({"input": 12, "output": 8}));
    // Each lease was charged 20: the second one for 12 + 8.
    assert_eq!(client.stats("r").await["limits"]["tpm"]["used"], 40);
}

#[tokio::test]
async fn acquire_exits_with_75_when_the_wait_times_out() {
    simulate!();
    let node = node_with_one_slot().await;
    let client = &node.client;
    client.granted("r", json!({})).await;
    let start = Instant::now();
    let marker = node.test_dir().path().join("ran");
    let touch = ["--", "touch", marker.to_str().unwrap()];

    // A request that may not wait is rejected at once. One that may wait times out.
    for (wait, expected) in [("0", "limit-exceeded"), ("700ms", "wait-timeout")] {
        let output =
            run_cli(client, &[&["acquire", "r", "--wait", wait], &touch[..]].concat()).await;
        assert_exit(&output, 75);
        assert!(text(&output.stderr).contains(expected), "{}", text(&output.stderr));
    }

    assert!(start.elapsed() >= Duration::from_millis(700));
    assert!(!marker.exists(), "the command must not run");
    assert_eq!(client.stats("r").await["queue_depth"], 0);
}

#[tokio::test]
async fn acquire_waits_in_the_queue() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let first = client.granted("r", json!({})).await;

    let waiting = {
        let client = client.clone();
        tokio::spawn(async move {
            run_cli(&client, &["acquire", "r", "--wait", "1m", "--", "echo", "mine"]).await
        })
    };

    eventually("the request is queued", || async {
        (client.stats("r").await["queue_depth"] == 1).then_some(())
    })
    .await;

    client.release(&first.id()).await.is(200);
    let output = waiting.await.unwrap();
    assert_eq!(assert_exit(&output, 0), "mine\n");
    assert!(text(&output.stderr).contains("position 1 in the queue"), "{}", text(&output.stderr));
    assert_eq!(held_count(client).await, 0);
}

#[tokio::test]
async fn acquire_keeps_the_lease_while_the_command_runs_longer_than_the_ttl() {
    simulate!();
    let node = node_with_one_slot().await;
    let client = &node.client;
    let running = {
        let client = client.clone();
        let args = [
            "acquire",
            "r",
            "--ttl",
            "1s",
            "--",
            "sh",
            "-c",
            "sleep 3.5; echo $RATEQUEUE_LEASE_ID",
        ];
        tokio::spawn(async move { run_cli(&client, &args).await })
    };

    let lease = eventually("the lease is held", || async {
        client.leases("r", "held").await.first().cloned()
    })
    .await;

    // No other client gets the slot before the command ends, although the TTL has long passed.
    let next = client.granted("r", json!({"wait_ms": 30_000})).await;
    assert!(next.u64("waited_ms") > 2000, "{}", next.text);
    let output = running.await.unwrap();
    assert_eq!(assert_exit(&output, 0).trim(), lease["id"]);
    assert_eq!(text(&output.stderr), "", "acquire must not report a lost lease");
    assert_eq!(client.lease(lease["id"].as_str().unwrap()).await.str("state"), "released");
}

/// Runs the CLI, sends it a signal once `ready` returns `Some`, and returns its output.
async fn run_and_signal<F>(
    client: &Client,
    args: &[&str],
    signal_to_send: Signal,
    ready: impl FnMut() -> F,
) -> Output
where
    F: Future<Output = Option<()>>,
{
    let mut command = program_at_terminal();
    command
        .args(args)
        .env("RATEQUEUE_URL", client.url())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    eventually("the process is ready for the signal", ready).await;
    signal(&child, signal_to_send);
    let output = tokio::time::timeout(Duration::from_secs(30), child.wait_with_output()).await;
    output.expect("the process must exit").unwrap()
}

#[tokio::test]
async fn acquire_forwards_sigterm_and_sighup_to_the_command() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    for (signal_to_send, name) in [(Signal::TERM, "TERM"), (Signal::HUP, "HUP")] {
        let marker = node.test_dir().path().join(name);
        let script = format!(
            "trap 'exit 9' {name}; touch {}; while :; do sleep 0.05; done",
            marker.display()
        );
        let ready = || async { marker.exists().then_some(()) };
        let output = run_and_signal(
            client,
            &["acquire", "r", "--", "sh", "-c", &script],
            signal_to_send,
            ready,
        )
        .await;
        assert_exit(&output, 9);
        assert_eq!(held_count(client).await, 0, "the lease must be released");
    }
}

#[tokio::test]
async fn acquire_leaves_the_queue_on_a_signal() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    client.granted("r", json!({"ttl_ms": 600_000})).await;
    for (signal_to_send, code) in [(Signal::HUP, 129), (Signal::INT, 130), (Signal::TERM, 143)] {
        let ready = || async { (client.stats("r").await["queue_depth"] == 1).then_some(()) };
        let output = run_and_signal(
            client,
            &["acquire", "r", "--wait", "1m", "--", "true"],
            signal_to_send,
            ready,
        )
        .await;
        assert_exit(&output, code);
        assert_eq!(client.stats("r").await["queue_depth"], 0);
    }
}

#[tokio::test]
async fn under_nohup_acquire_outlives_its_terminal() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let marker = node.test_dir().path().join("ready");
    let mut command = tokio::process::Command::new("sh");
    let script = format!("touch {}; sleep 0.5; echo done", marker.display());

    // Ignore SIGHUP as `nohup` does, and then start `acquire`.
    command.args([
        "-c",
        "trap '' HUP; exec \"$0\" acquire r -- sh -c \"$1\"",
        env!("CARGO_BIN_EXE_ratequeue"),
        &script,
    ]);

    command.env("RATEQUEUE_URL", client.url()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    eventually("the command starts", || async { marker.exists().then_some(()) }).await;
    signal(&child, Signal::HUP);
    let output = child.wait_with_output().await.unwrap();
    assert_eq!(assert_exit(&output, 0), "done\n");
}

#[tokio::test]
async fn acquire_has_an_exit_code_and_a_message_for_each_failure() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let dir = node.test_dir().path().to_str().unwrap().to_owned();

    // Each case has the arguments, the exit code, and parts of stderr.
    for (args, code, expected) in [
        (
            &["none", "--", "true"][..],
            65,
            &["resource-not-found", "none", "ratequeue resource"][..],
        ),
        (&["r", "--load", "{}", "--", "true"], 64, &["--load", "integer"]),
        (&["r"], 64, &["<CMD>"]),
        (&["r", "--url", "ftp://localhost:1", "--", "true"], 64, &["http://"]),
        (&["r", "--", "/no/such/program"], 127, &["/no/such/program", "cannot run"]),
        (&["r", "--", &dir], 126, &[&dir, "cannot run"]),
    ] {
        assert_stderr(&run_cli(client, &[&["acquire"], args].concat()).await, code, expected);
    }

    assert_eq!(held_count(client).await, 0);
}

#[tokio::test]
async fn rejects_a_load_that_can_never_fit() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("tpm", crate::harness::rate(60, 60_000)).await;
    let output =
        run_cli(client, &["acquire", "tpm", "--load", "61", "--wait", "1m", "--", "true"]).await;
    assert_stderr(&output, 65, &["load-exceeds-capacity", "60"]);
}

#[tokio::test]
async fn a_quiet_acquire_prints_nothing_while_it_waits() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    client.granted("r", json!({"ttl_ms": 1_000})).await;
    // The request waits for a second, and its TTL is capped. Without `-q`, both print a message.
    let output =
        run_cli(client, &["acquire", "r", "-q", "--wait", "30s", "--ttl", "20h", "--", "true"])
            .await;
    assert_eq!((assert_exit(&output, 0).as_str(), text(&output.stderr).as_str()), ("", ""));
}

#[tokio::test]
async fn warns_when_the_ttl_is_capped() {
    let node = node_with_one_slot().await;
    // A resource's default `max_ttl_ms` is 15 minutes, or 900 s.
    let output = run_cli(&node.client, &["acquire", "r", "--ttl", "2h", "--", "true"]).await;
    assert_stderr(&output, 0, &["900 s, not 2h", "the maximum for r"]);
    let output = run_cli(&node.client, &["acquire", "r", "--ttl", "14m", "--", "true"]).await;
    assert_eq!(assert_stderr(&output, 0, &[]), "");
}

#[tokio::test]
async fn killing_acquire_kills_the_command_unless_on_lost_is_run() {
    let node = Node::start().await;
    node.client.create("r", crate::harness::concurrency(2)).await;
    for (on_lost, expected) in [("stop", ""), ("run", "survived\n")] {
        let script = "trap '' TERM; echo started; read line; echo survived";
        let mut command = super::ratequeue_command();
        command.args(["acquire", "r", "--on-lost", on_lost, "--url", &node.url()]);
        command.args(["--", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (stdin, mut stdout) = (child.stdin.take(), child.stdout.take().unwrap());
        stdout.read_exact(&mut [0; "started\n".len()]).await.unwrap();

        // Kill `acquire` with SIGKILL. Closing stdin then lets a surviving command pass its `read`.
        child.kill().await.unwrap();
        drop(stdin);
        let mut printed = String::new();
        stdout.read_to_string(&mut printed).await.unwrap();
        assert_eq!(printed, expected, "--on-lost {on_lost}");
    }
}

#[tokio::test]
async fn a_command_that_cannot_start_is_refunded() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", crate::harness::rate(60, 3_600_000)).await;
    assert_exit(&run_cli(client, &["acquire", "r", "--", "/no/such/program"]).await, 127);
    assert_eq!(client.stats("r").await["limits"]["tpm"]["used"], 0);
    // A command that starts is charged, even if it exits with the same code.
    assert_exit(&run_cli(client, &["acquire", "r", "--", "sh", "-c", "exit 127"]).await, 127);
    assert_eq!(client.stats("r").await["limits"]["tpm"]["used"], 1);
}
