//! Sharing `--max-buffered` among the requests that wait. When the buffer is full, a new request
//! *displaces* the last waiter if it would be served sooner. That waiter gets a retryable error.

use reqwest::{RequestBuilder, Response};
use serde_json::json;
use tokio::task::JoinHandle;

use super::setup::{Setup, USAGE, assert_rejected, send};
use crate::harness::concurrency;

const BODY_BYTES: usize = 10_000;
/// Space for three bodies.
const FLAGS: [&str; 4] = ["--max-body", "20000", "--max-buffered", "30000"];

/// Builds a chat request whose body is padded to [`BODY_BYTES`].
fn request(setup: &Setup, model: &str, priority: u8, lane: &str) -> RequestBuilder {
    let body = format!("{:BODY_BYTES$}", json!({"model": model}).to_string());
    with_place(setup.proxy.chat().body(body), priority, lane)
}

fn with_place(request: RequestBuilder, priority: u8, lane: &str) -> RequestBuilder {
    request.header("RateQueue-Priority", priority.to_string()).header("RateQueue-Lane", lane)
}

/// Fills the buffer with waiters of priority 5 in the lane `a`, and returns them in order.
async fn fill_buffer(setup: &Setup) -> Vec<JoinHandle<Response>> {
    let mut backlog = Vec::new();
    for depth in 1..=3 {
        backlog.push(send(request(setup, "m", 5, "a")));
        setup.wait_for_stat("/queue_depth", depth).await;
    }
    setup.proxy.wait_for_metric("buffered_bytes 30000").await;
    backlog
}

/// Asserts that a waiter was evicted from the buffer with a retryable error.
async fn assert_displaced(waiter: JoinHandle<Response>) {
    let response = waiter.await.unwrap();
    assert_eq!(response.headers()["ratequeue-error"], "buffer-full");
    assert_eq!(response.headers()["x-should-retry"], "true");
}

#[tokio::test]
async fn a_request_for_another_resource_or_without_a_lease_displaces_the_last_waiter() {
    let setup = Setup::start(&FLAGS).await;
    setup.node.client.create("llm%2Fidle", concurrency(1)).await;
    let _holder = setup.stream("").await;
    // The first request is for another resource. The second is an upload, and so needs no lease.
    let upload = setup.proxy.chat_at("/v1/files").body(" ".repeat(BODY_BYTES));
    for newcomer in [request(&setup, "idle", 9, "a"), with_place(upload, 9, "a")] {
        let mut backlog = fill_buffer(&setup).await;
        let response = send(newcomer);
        let (_, peer) = setup.upstream.next().await;
        assert_displaced(backlog.pop().unwrap()).await;
        setup.wait_for_stat("/queue_depth", 2).await;
        setup.proxy.wait_for_metric("buffered_bytes 30000").await;
        peer.respond(200, "", USAGE).await;
        assert_eq!(response.await.unwrap().status(), 200);

        backlog.iter().for_each(JoinHandle::abort);
        setup.wait_for_stat("/queue_depth", 0).await;
        setup.proxy.wait_for_metric("buffered_bytes 0").await;
    }
}

#[tokio::test]
async fn only_another_lane_or_a_more_urgent_priority_displaces_a_waiter() {
    let setup = Setup::start(&FLAGS).await;
    let holder = setup.stream("").await;
    let mut backlog = fill_buffer(&setup).await;
    // Neither request displaces a waiter: the first has the same lane and priority as the backlog,
    // and the second is less urgent.
    for (priority, lane) in [(5, "a"), (6, "b")] {
        assert_rejected(request(&setup, "m", priority, lane), 503, "buffer-full", true).await;
    }
    assert!(!backlog.iter().any(JoinHandle::is_finished));

    let other_lane = send(request(&setup, "m", 5, "b"));
    assert_displaced(backlog.pop().unwrap()).await;
    let urgent = send(request(&setup, "m", 0, "a"));
    assert_displaced(backlog.pop().unwrap()).await;

    drop(holder);
    for _ in 0..3 {
        setup.upstream.next().await.1.respond(200, "", USAGE).await;
    }
    for response in [urgent, other_lane, backlog.pop().unwrap()] {
        assert_eq!(response.await.unwrap().status(), 200);
    }
    setup.proxy.wait_for_metric("buffered_bytes 0").await;
}

#[tokio::test]
async fn a_chunked_body_that_outgrows_the_free_space_displaces_a_waiter() {
    // The backlog leaves 100 bytes free.
    let setup = Setup::start(&["--max-body", "20000", "--max-buffered", "30100"]).await;
    setup.node.client.create("llm%2Fidle", concurrency(1)).await;
    let _holder = setup.stream("").await;
    let mut backlog = fill_buffer(&setup).await;

    let head = "POST /v1/completions HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
    let mut client = setup.proxy.raw(head).await;
    // The first 16 bytes fit. The next 984 do not, and bring the body to 1,000 bytes.
    client.chunk(r#"{"model":"idle"}"#).await;
    setup.proxy.wait_for_metric("buffered_bytes 30016").await;
    client.chunk(&" ".repeat(984)).await;
    client.chunk("").await;
    let (_, peer) = setup.upstream.next().await;
    assert_displaced(backlog.pop().unwrap()).await;
    // Two waiters of 10,000 bytes remain, and the new body.
    setup.proxy.wait_for_metric("buffered_bytes 21000").await;
    peer.respond(200, "", USAGE).await;
    assert!(client.read().await.starts_with("HTTP/1.1 200"));
}
