//! `ratequeue acquire` and the Rust client while they wait in the queue: behind a proxy that closes
//! idle connections, when interrupted, and during an outage.

use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use crate::harness::{
    Client, Node, Proxy, concurrency, eventually, ratequeue_command, signal, sleep_until,
};
use ratequeue_api::{AcquireRequest, LeaseState, client};
use ratequeue_test_clock::{bound, simulate};
use rustix::process::Signal;
use serde_json::json;
use tokio::process::Child;

/// The time that cancelling a wait may take.
const CANCEL_DEADLINE: Duration = Duration::from_millis(1500);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A node with a resource `r` of one slot, and the lease that holds it.
async fn node_with_held_slot() -> (Node, String) {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let holder = node.client.granted("r", json!({"ttl_ms": 600_000})).await.id();
    (node, holder)
}

fn spawn_acquire(url: &str, args: &[&str]) -> Child {
    let mut command = ratequeue_command();
    command
        .arg("acquire")
        .args(args)
        .env("RATEQUEUE_URL", url)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().unwrap()
}

/// Waits up to 30 s for the process to exit. Returns its exit code, and its stdout and stderr.
async fn wait_for_exit(child: Child) -> (Option<i32>, String) {
    let output = tokio::time::timeout(Duration::from_secs(30), child.wait_with_output()).await;
    let Output { status, stdout, stderr } = output.expect("the process must exit").unwrap();
    (status.code(), text(&stdout) + &text(&stderr))
}

/// Waits until `r` has one waiter.
async fn wait_until_queued(client: &Client) {
    eventually("the request is queued", || async {
        (client.stats("r").await["queue_depth"] == 1).then_some(())
    })
    .await;
}

/// Returns true if the queue is empty and exactly `held` leases are held.
async fn has_no_waiters_and_holds(client: &Client, held: u64) -> bool {
    let stats = client.stats("r").await;
    stats["queue_depth"] == 0 && stats["held"] == held
}

fn client_with_timeout(url: &str, retry_timeout: Duration) -> client::Client {
    client::Client::new(url, None, retry_timeout).unwrap()
}

/// A client with a retry timeout of only one second.
fn short_timeout_client(url: &str) -> client::Client {
    client_with_timeout(url, Duration::from_secs(1))
}

/// A request that waits for up to `wait_ms`, in long polls of up to `hold_ms`.
fn waiting_request(wait_ms: u64, hold_ms: u64) -> AcquireRequest {
    let mut request = AcquireRequest::default();
    (request.wait_ms, request.hold_ms) = (wait_ms, hold_ms);
    request
}

#[tokio::test]
async fn a_waiter_survives_a_proxy_with_a_three_second_idle_timeout() {
    simulate!();
    let (node, holder) = node_with_held_slot().await;
    let proxy = Proxy::start(&node.url()).await;
    proxy.cut_idle(Duration::from_secs(3));
    let start = Instant::now();

    let child = spawn_acquire(&proxy.url(), &["r", "--wait", "60s", "--", "echo", "mine"]);
    sleep_until(start + Duration::from_secs(8)).await;
    node.client.release(&holder).await.is(200);
    let (code, output) = wait_for_exit(child).await;

    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("mine"), "{output}");
    assert_eq!(proxy.cuts(), 1, "the client must shorten its long polls after an interruption");
    assert!(has_no_waiters_and_holds(&node.client, 0).await);
}

#[tokio::test]
async fn a_waiter_survives_an_outage_longer_than_the_retry_timeout() {
    simulate!();
    let (mut node, holder) = node_with_held_slot().await;
    let proxy = Proxy::start(&node.url()).await;

    let (client, key) = (short_timeout_client(&proxy.url()), client::Client::new_key());
    let waiting = tokio::spawn(async move {
        client.request("r").options(waiting_request(60_000, 1_000)).key(&key).acquire().await
    });
    wait_until_queued(&node.client).await;
    node.kill().await;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    node.start_again().await;
    proxy.set_url(node.url());
    node.client.release(&holder).await.is(200);

    let lease = waiting.await.unwrap().unwrap();
    assert_eq!(lease.state, LeaseState::Held);
}

#[tokio::test]
async fn a_signal_while_waiting_cancels_the_wait() {
    simulate!();
    for (signal_to_send, expected) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let (node, _) = node_with_held_slot().await;
        let proxy = Proxy::start(&node.url()).await;
        proxy.cut_idle(Duration::from_secs(1));

        let child = spawn_acquire(&proxy.url(), &["r", "--wait", "60s", "--", "true"]);
        wait_until_queued(&node.client).await;
        eventually("a long poll is interrupted", || async { (proxy.cuts() > 0).then_some(()) })
            .await;
        let start = Instant::now();
        signal(&child, signal_to_send);
        let (code, output) = wait_for_exit(child).await;

        assert_eq!(code, Some(expected), "{output}");
        assert!(start.elapsed() < bound(CANCEL_DEADLINE), "{:?}", start.elapsed());
        assert!(has_no_waiters_and_holds(&node.client, 1).await, "{signal_to_send:?}");
    }
}

#[tokio::test]
async fn a_signal_before_the_first_response_releases_the_lease() {
    simulate!();
    for (signal_to_send, expected) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        // With the slot held, the request is queued. With the slot free, it is granted.
        for held in [1, 0] {
            let (node, holder) = node_with_held_slot().await;
            if held == 0 {
                node.client.release(&holder).await.is(200);
            }
            let proxy = Proxy::start(&node.url()).await;
            proxy.mute(true);

            // The node queues or grants the request, but the proxy withholds the response.
            let child = spawn_acquire(&proxy.url(), &["r", "--wait", "60s", "--", "true"]);
            eventually("the request is queued or granted", || async {
                (!has_no_waiters_and_holds(&node.client, held).await).then_some(())
            })
            .await;
            proxy.mute(false);
            let start = Instant::now();
            signal(&child, signal_to_send);
            let (code, output) = wait_for_exit(child).await;

            assert_eq!(code, Some(expected), "{output}");
            assert!(start.elapsed() < bound(CANCEL_DEADLINE), "{:?}", start.elapsed());
            assert!(
                has_no_waiters_and_holds(&node.client, held).await,
                "{signal_to_send:?}: {output}"
            );
        }
    }
}

#[tokio::test]
async fn a_signal_that_races_with_the_grant_leaks_no_lease() {
    let (node, mut holder) = node_with_held_slot().await;
    let client = &node.client;
    for round in 0..8_u64 {
        let signal_to_send = if round % 2 == 0 { Signal::INT } else { Signal::TERM };
        let child = spawn_acquire(&node.url(), &["r", "--wait", "60s", "--", "true"]);
        wait_until_queued(client).await;

        // Send the release and the signal in both orders, with and without a pause between them.
        let pause = Duration::from_millis(round / 4 * 2);
        if round % 4 < 2 {
            client.release(&holder).await.is(200);
            tokio::time::sleep(pause).await;
            // The process may already have run its command and exited.
            if child.id().is_some() {
                signal(&child, signal_to_send);
            }
        } else {
            signal(&child, signal_to_send);
            tokio::time::sleep(pause).await;
            client.release(&holder).await.is(200);
        }
        let (code, output) = wait_for_exit(child).await;

        assert!(matches!(code, Some(0 | 130 | 143)), "{code:?}: {output}");
        assert!(
            has_no_waiters_and_holds(client, 0).await,
            "{signal_to_send:?}, {code:?}: {output}"
        );
        holder = client.granted("r", json!({"ttl_ms": 600_000})).await.id();
    }
}

#[tokio::test]
async fn dropping_an_acquire_cancels_the_wait() {
    simulate!();
    let (node, _) = node_with_held_slot().await;
    let (client, key) = (short_timeout_client(&node.url()), client::Client::new_key());
    let waiting = tokio::spawn(async move {
        client.request("r").options(waiting_request(60_000, 30_000)).key(&key).acquire().await
    });
    wait_until_queued(&node.client).await;

    waiting.abort();
    let start = Instant::now();
    eventually("the queue is empty", || async {
        has_no_waiters_and_holds(&node.client, 1).await.then_some(())
    })
    .await;
    assert!(start.elapsed() < bound(CANCEL_DEADLINE), "{:?}", start.elapsed());
}

#[tokio::test]
async fn a_client_without_long_polls_pauses_between_polls() {
    simulate!();
    let (node, _) = node_with_held_slot().await;
    let before = node.client.applied_index().await;
    let key = client::Client::new_key();
    short_timeout_client(&node.url())
        .request("r")
        .options(waiting_request(2_000, 0))
        .key(&key)
        .acquire()
        .await
        .unwrap_err();
    // The number of log entries shows that the client polled repeatedly, but not in a busy loop.
    let entries = node.client.applied_index().await - before;
    assert!((3..60).contains(&entries), "{entries} entries in the log");
}

/// Responses take a second. The client must count the TTL from when it sent the request, not from
/// when the response arrived.
#[tokio::test]
async fn the_ttl_counts_from_when_the_request_was_sent() {
    simulate!();
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let proxy = Proxy::start(&node.url()).await;
    proxy.delay_answers(Duration::from_secs(1));

    let ttl = Duration::from_secs(2);
    let mut request = AcquireRequest::default();
    request.ttl_ms = Some(2_000);
    let (client, key) =
        (client_with_timeout(&proxy.url(), Duration::from_secs(10)), client::Client::new_key());
    let sent_at = Instant::now();
    let mut held = client.request("r").options(request).key(&key).hold().await.unwrap();
    assert!(!held.is_lost() && sent_at.elapsed() > Duration::from_millis(900));
    proxy.mute(true);
    // Block the runtime so that no task runs, as in a process that gets no CPU time.
    std::thread::sleep(ttl.saturating_sub(sent_at.elapsed()));
    assert!(
        held.is_lost(),
        "still considered held {:?} after the request was sent",
        sent_at.elapsed()
    );
    tokio::time::timeout(Duration::from_millis(500), held.lost()).await.unwrap();
}

/// Runs `script` under `ratequeue acquire`, and releases its lease once the script has created the
/// file `READY`. Returns the exit code, the output, and the time from the release to the exit.
async fn run_and_lose_lease(args: &[&str], script: &str) -> (Option<i32>, String, Duration) {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let ready = node.test_dir().path().join("ready");
    let script = script.replace("READY", ready.to_str().unwrap());
    let child = spawn_acquire(
        &node.url(),
        &[&["r", "--ttl", "1s"], args, &["--", "sh", "-c", &script]].concat(),
    );
    eventually("the command has started", || async { ready.exists().then_some(()) }).await;

    let lease = node.client.leases("r", "held").await[0]["id"].as_str().unwrap().to_owned();
    node.client.release(&lease).await.is(200);
    let start = Instant::now();
    let (code, output) = wait_for_exit(child).await;
    (code, output, start.elapsed())
}

#[tokio::test]
async fn a_command_is_terminated_when_its_lease_is_lost() {
    // Exit code 76 means that the lease was lost. This command exits on SIGTERM.
    let handles_sigterm =
        "trap 'echo gentle; exit 0' TERM; touch READY; while :; do sleep 0.05; done";
    let (code, output, _) = run_and_lose_lease(&[], handles_sigterm).await;
    assert_eq!(code, Some(76), "{output}");
    assert!(output.contains("gentle") && output.contains("lease lost"), "{output}");
    assert!(!output.contains("cannot release"), "{output}");

    // This command would run for 20 s, and is killed after the grace period.
    let ignores_sigterm = "trap '' TERM; touch READY; i=0; while [ $i -lt 400 ]; do sleep 0.05; i=$((i+1)); done; echo ran-on";
    let (code, output, elapsed) = run_and_lose_lease(&["--grace", "300ms"], ignores_sigterm).await;
    assert_eq!(code, Some(76), "{output}");
    assert!(
        !output.contains("ran-on") && elapsed < Duration::from_secs(15),
        "{elapsed:?}: {output}"
    );
}

#[tokio::test]
async fn on_lost_run_lets_the_command_outlive_its_lease() {
    simulate!();
    let script = "touch READY; sleep 2; echo done; exit 7";
    let (code, output, _) = run_and_lose_lease(&["--on-lost", "run"], script).await;
    assert_eq!(code, Some(7), "{output}");
    assert!(output.contains("done") && output.contains("lease lost"), "{output}");
}
