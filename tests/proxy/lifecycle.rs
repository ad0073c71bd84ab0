//! Start-up, shutdown, and an unavailable cluster.

use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};

use super::setup::{DEAD_URL, Setup, USAGE, Upstream, assert_rejected, send};
use crate::harness::run;

#[tokio::test]
async fn rejects_invalid_flags_with_their_cause() {
    let (port_in_use, too_long) = (Upstream::start().await, "x".repeat(129));
    // `code` is the exit code, and `expected` is a part of the error message.
    for (flag, value, code, expected) in [
        ("--upstream", "127.0.0.1:1", 2, "--upstream"),
        ("--upstream", "http://user:hidden@127.0.0.1:1", 2, "without credentials"),
        ("--resource", "{name}", 2, "optionally {model}"),
        ("--provider", "nobody", 2, "anthropic"),
        ("--on-unavailable", "local=2", 2, "at most 1"),
        ("--wait", "5", 2, "a number and a unit"),
        ("--lane", too_long.as_str(), 2, "128"),
        ("--allowed-origin", "app.example", 2, "https://app.example"),
        ("--allowed-origin", "https://app.example/chat", 2, "without a path"),
        ("--allowed-origin", "none,https://app.example", 2, "excludes"),
        ("--max-body", "1GiB", 2, "--max-buffered"),
        ("--upstream-ca", "ca.crt", 2, "https://"),
        ("--listen", "8787", 2, "cannot listen on 8787"),
        ("--listen", port_in_use.url.trim_start_matches("http://"), 1, "in use"),
    ] {
        let defaults = [["--upstream", DEAD_URL], ["--resource", "r"], ["--listen", "127.0.0.1:0"]];
        let others = defaults.into_iter().filter(|[name, _]| *name != flag).flatten();
        let args: Vec<_> = ["proxy", flag, value].into_iter().chain(others).collect();
        // No message may show the password `hidden` from the second case.
        let output = run(&args, &[("RATEQUEUE_URL", DEAD_URL)]).await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {stderr}");
        assert!(stderr.contains(expected) && !stderr.contains("hidden"), "{args:?}: {stderr}");
    }
}

#[tokio::test]
async fn does_not_start_without_a_cluster() {
    let args = ["proxy", "--upstream", DEAD_URL, "--resource", "r", "--listen", "127.0.0.1:0"];
    let output = run(&args, &[("RATEQUEUE_URL", "off")]).await;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("RATEQUEUE_URL") && stderr.contains("off"), "{stderr}");
}

#[tokio::test]
async fn a_shutdown_rejects_waiters_and_finishes_streams() {
    let mut setup = Setup::start(&[]).await;
    assert_eq!(send(setup.proxy.get("/_ratequeue/healthz")).await.unwrap().status(), 200);
    let (response, mut peer) = setup.stream("").await;
    let waiter = tokio::spawn(assert_rejected(setup.proxy.chat(), 503, "shutting-down", true));
    setup.wait_for_stat("/queue_depth", 1).await;

    setup.proxy.terminate();
    waiter.await.unwrap();
    setup.wait_for_stat("/queue_depth", 0).await;
    let event = format!("data: {USAGE}\n\n");
    peer.chunk(&event).await;
    peer.chunk("").await;
    assert_eq!(response.text().await.unwrap(), event);
    setup.proxy.assert_clean_exit().await;
    assert_eq!(setup.tokens_used().await, 42);
}

#[tokio::test]
async fn a_stream_that_outlasts_the_drain_is_cut_and_released() {
    let mut setup = Setup::start(&["--drain", "100ms"]).await;
    let (response, _peer) = setup.stream("").await;
    setup.proxy.terminate();
    setup.proxy.assert_clean_exit().await;
    assert!(response.text().await.is_err());
    // The stream reported no usage, so it keeps its estimate: 10 tokens of input and 200 of output.
    assert_eq!(setup.tokens_used().await, 210);
}

#[tokio::test]
async fn the_allow_fallback_forwards_requests_while_the_node_is_down() {
    simulate!();
    let mut setup = Setup::start(&["--on-unavailable", "allow"]).await;
    setup.node.kill().await;
    let _both_despite_one_slot = (setup.stream("").await, setup.stream("").await);
    setup.proxy.wait_for_metric("forwarded_total{lease=\"degraded\"} 2").await;
    setup.proxy.assert_logged_once("using the fallback").await;
}

#[tokio::test]
async fn the_fallback_applies_to_all_resources_while_no_node_responds() {
    simulate!();
    let setup = Setup::start(&["--on-unavailable", "allow"]).await;
    setup.node.suspend();
    setup.exchange(200, "", USAGE).await;

    let began = Instant::now();
    let _other = send(setup.proxy.chat().body(r#"{"model": "other", "max_tokens": 500}"#));
    setup.upstream.next().await;
    assert!(began.elapsed() < bound(Duration::from_secs(1)));
    setup.proxy.assert_logged_once("using the fallback").await;
}

#[tokio::test]
async fn the_local_fallback_enforces_the_last_known_limits() {
    simulate!();
    let mut setup = Setup::start(&["--on-unavailable", "local=1", "--wait", "0"]).await;
    setup.exchange(200, "", USAGE).await;
    assert_eq!(setup.tokens_used().await, 42);
    setup.node.kill().await;

    // The fallback enforces the resource's single slot, until the stream ends.
    let (response, mut peer) = setup.stream("").await;
    assert_rejected(setup.proxy.chat(), 429, "wait-timeout", false).await;
    peer.chunk("").await;
    response.text().await.unwrap();
    assert_eq!(setup.exchange(200, "", USAGE).await.status(), 200);
    // The proxy has never read the limits of this model.
    let unknown = setup.proxy.chat().body(r#"{"model": "other"}"#);
    let body = assert_rejected(unknown, 503, "unavailable", false).await;
    assert!(body.to_string().contains("no limits are known"), "{body}");
}
