//! Clients that disconnect during an acquire must not keep a slot from other clients.
//!
//! A waiter with an idempotency key stays in the queue after a disconnect. If it is then granted,
//! its client has `claim_ms` to claim the grant with another request. Otherwise the grant lapses:
//! the lease ends and is refunded.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::harness::{ApiResponse, Client, Node, concurrency, eventually, rate};
use ratequeue_test_clock::{bound, simulate};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

const ACQUIRE: &str = "/v1/resources/r/acquire";
/// The `claim_ms` of the test resource.
const CLAIM: Duration = Duration::from_millis(1_500);
/// The extra delay that a disconnect may cause for the next waiter.
const MARGIN: Duration = Duration::from_secs(1);

/// Starts an acquire in a task. Aborting the task disconnects the client.
fn spawn_acquire(
    client: &Client,
    key: Option<&'static str>,
    body: Value,
) -> JoinHandle<ApiResponse> {
    let client = client.clone();
    tokio::spawn(async move {
        let headers: Vec<_> = key.into_iter().map(|key| ("Idempotency-Key", key)).collect();
        client.request(Method::POST, ACQUIRE, &headers, Some(body)).await
    })
}

/// Starts a long poll and waits until it joins the queue. Returns its task and its lease id.
async fn enqueue(client: &Client, key: Option<&'static str>) -> (JoinHandle<ApiResponse>, String) {
    let before = client.leases("r", "waiting").await.len();
    let long_poll = spawn_acquire(client, key, json!({"wait_ms": 60_000, "hold_ms": 30_000}));
    let last = eventually("the request is queued", || async {
        client.leases("r", "waiting").await.get(before).cloned()
    })
    .await;
    (long_poll, last["id"].as_str().unwrap().to_owned())
}

/// Creates the resource `r`. Retries, because a new leader may not have raised the feature level
/// far enough for `claim_ms` yet.
async fn create(client: &Client, resource: Value) {
    let created = || async {
        (client.put("/v1/resources/r", resource.clone()).await.status == 201).then_some(())
    };
    eventually("the resource is created", created).await;
}

/// Starts a node whose resource has one slot and a `claim_ms` of [`CLAIM`]. Also returns the id of
/// the lease that holds the slot.
async fn node() -> (Node, String) {
    let node = Node::start().await;
    let resource = json!({"limits": concurrency(1), "queue": {"claim_ms": CLAIM.as_millis()}});
    create(&node.client, resource).await;
    let held = node.client.granted("r", json!({"ttl_ms": 900_000})).await.id();
    (node, held)
}

async fn release(client: &Client, id: &str) -> ApiResponse {
    client.request(Method::POST, &format!("/v1/leases/{id}/release"), &[], None).await
}

/// Asserts that the lease is still held after an unclaimed grant would have lapsed.
async fn assert_stays_held(client: &Client, id: &str) {
    tokio::time::sleep(CLAIM + MARGIN).await;
    assert_eq!(client.lease(id).await.is(200).str("state"), "held");
}

async fn queue_depth(client: &Client) -> u64 {
    client.get("/v1/resources/r/stats").await.is(200).u64("queue_depth")
}

#[tokio::test]
async fn a_disconnect_without_an_idempotency_key_cancels_the_wait_at_once() {
    simulate!();
    let (node, held) = node().await;
    let client = &node.client;
    let (abandoned, id) = enqueue(client, None).await;
    abandoned.abort();
    let start = Instant::now();
    eventually("the waiter leaves the queue", || async {
        (queue_depth(client).await == 0).then_some(())
    })
    .await;
    assert!(start.elapsed() < bound(MARGIN), "{:?}", start.elapsed());
    assert_eq!(client.lease(&id).await.is(200).str("state"), "cancelled");
    let next = spawn_acquire(client, None, json!({"wait_ms": 60_000}));
    eventually("the request is queued", || async {
        (queue_depth(client).await == 1).then_some(())
    })
    .await;
    release(client, &held).await.is(200);
    let released_at = Instant::now();
    next.await.unwrap().is(200);
    assert!(
        released_at.elapsed() < bound(MARGIN),
        "the next waiter was delayed by {:?}",
        released_at.elapsed()
    );
}

#[tokio::test]
async fn a_disconnected_waiter_with_a_key_delays_the_next_by_at_most_claim_ms() {
    simulate!();
    let (node, held) = node().await;
    let client = &node.client;
    // A raw socket closes as soon as it is dropped, whereas the HTTP client may close it later.
    let mut socket = TcpStream::connect(client.address()).unwrap();
    let body = r#"{"wait_ms":60000,"hold_ms":30000}"#;
    let length = body.len();
    write!(
        socket,
        "POST {ACQUIRE} HTTP/1.1\r\nHost: node\r\nIdempotency-Key: dead\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let first =
        || async { client.leases("r", "waiting").await.first().map(|lease| lease["id"].clone()) };
    let id = eventually("the request is queued", first).await;
    let id = id.as_str().unwrap();

    let (next, _) = enqueue(client, Some("next")).await;
    drop(socket);
    release(client, &held).await.is(200);
    let released_at = Instant::now();
    next.await.unwrap().is(200);
    let delay = released_at.elapsed();
    assert!(
        delay >= CLAIM / 2 && delay < bound(CLAIM + MARGIN),
        "the next waiter was delayed by {delay:?}"
    );
    assert_eq!(client.lease(id).await.is(200).str("state"), "lapsed");
    let retried = client.post_idempotent(ACQUIRE, "dead", json!({"wait_ms": 60_000})).await;
    assert_eq!(retried.problem(410, "lease-ended").str("state"), "lapsed");
    release(client, id).await.problem(410, "lease-ended");
}

#[tokio::test]
async fn a_client_that_reconnects_in_time_gets_its_grant() {
    simulate!();
    let (node, held) = node().await;
    let client = &node.client;
    let (abandoned, id) = enqueue(client, Some("back")).await;
    abandoned.abort();
    tokio::time::sleep(Duration::from_millis(200)).await;
    release(client, &held).await.is(200);
    eventually("the lease is granted", || async {
        client.leases("r", "held").await.first().cloned()
    })
    .await;
    let retried = client.post_idempotent(ACQUIRE, "back", json!({"wait_ms": 60_000})).await;
    assert_eq!(retried.is(200).id(), id);
    assert_stays_held(client, &id).await;
}

#[tokio::test]
async fn reading_a_lease_claims_its_grant() {
    simulate!();
    let (node, held) = node().await;
    let client = &node.client;
    let (abandoned, id) = enqueue(client, Some("looks")).await;
    abandoned.abort();
    tokio::time::sleep(Duration::from_millis(200)).await;
    release(client, &held).await.is(200);
    assert_eq!(client.lease(&id).await.is(200).str("state"), "held");
    assert_stays_held(client, &id).await;
    // The claimed lease has the default TTL of 60 s, of which only a few seconds have passed.
    assert_eq!(
        client.lease(&id).await.is(200).body["expires_in_ms"].as_u64().map(|left| left > 50_000),
        Some(true)
    );
}

/// Two requests have the same idempotency key, and one disconnects. The other still gets the grant.
#[tokio::test]
async fn a_disconnect_does_not_affect_another_request_with_the_same_key() {
    simulate!();
    let (node, held) = node().await;
    let client = &node.client;
    let (first, id) = enqueue(client, Some("twice")).await;
    let second =
        spawn_acquire(client, Some("twice"), json!({"wait_ms": 60_000, "hold_ms": 30_000}));
    tokio::time::sleep(Duration::from_millis(300)).await;
    second.abort();
    tokio::time::sleep(Duration::from_millis(300)).await;
    release(client, &held).await.is(200);
    assert_eq!(first.await.unwrap().is(200).id(), id);
    assert_stays_held(client, &id).await;
}

/// Two jobs use the same key, and the second one dies. The first job must keep its lease.
#[tokio::test]
async fn a_duplicate_request_that_disconnects_does_not_release_the_lease() {
    simulate!();
    let (node, held) = node().await;
    let client = &node.client;
    release(client, &held).await.is(200);
    let id =
        client.post_idempotent(ACQUIRE, "shared", json!({"ttl_ms": 60_000})).await.is(200).id();
    for delay_us in (0..60).map(|n| n * 100) {
        let second = spawn_acquire(client, Some("shared"), json!({"ttl_ms": 60_000}));
        tokio::time::sleep(Duration::from_micros(delay_us)).await;
        second.abort();
    }
    assert_stays_held(client, &id).await;
}

/// The requests disconnect at many different moments, including while they are being decided.
#[tokio::test]
async fn disconnected_requests_without_a_key_leave_no_lease() {
    simulate!();
    let (node, held) = node().await;
    let client = &node.client;
    for delay_us in (0..40).map(|n| n * 500) {
        let abandoned = spawn_acquire(client, None, json!({"wait_ms": 60_000, "hold_ms": 30_000}));
        tokio::time::sleep(Duration::from_micros(delay_us)).await;
        abandoned.abort();
    }
    eventually("the queue is empty", || async { (queue_depth(client).await == 0).then_some(()) })
        .await;
    release(client, &held).await.is(200);
    let free = eventually("the slot is free", || async {
        let stats = client.get("/v1/resources/r/stats").await;
        (stats.u64("held") == 0 && stats.u64("queue_depth") == 0).then_some(())
    });
    free.await;
}

/// A lapsed lease is refunded, because its work never ran.
#[tokio::test]
async fn a_lapsed_lease_costs_no_tokens() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    let mut limits = concurrency(1);
    limits["tpm"] = rate(100, 600_000)["tpm"].clone();
    create(client, json!({"limits": limits, "queue": {"claim_ms": 200}})).await;
    let held = client.granted("r", json!({"load": 10})).await.id();

    let body = json!({"load": 60, "wait_ms": 60_000, "hold_ms": 30_000});
    let abandoned = spawn_acquire(client, Some("dead"), body);
    eventually("the request is queued", || async {
        (queue_depth(client).await == 1).then_some(())
    })
    .await;
    abandoned.abort();
    tokio::time::sleep(Duration::from_millis(200)).await;
    release(client, &held).await.is(200);

    // The load of 60 is refunded, and only the first lease's 10 units remain charged.
    eventually("the lease lapses and is refunded", || async {
        let stats = client.get("/v1/resources/r/stats").await;
        (stats.u64("held") == 0 && stats.body["limits"]["tpm"]["used"] == 10).then_some(())
    })
    .await;

    let metrics = client.get("/metrics").await.text;
    let lapsed =
        metrics.lines().find(|line| line.contains("outcome=\"lapsed\"") && line.contains("\"r\""));
    assert!(lapsed.is_some_and(|line| line.ends_with(" 1")), "{lapsed:?}");
}

#[tokio::test]
async fn a_release_is_applied_although_its_client_has_gone() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", rate(1_000_000, 3_600_000)).await;
    let mut ids = Vec::new();
    for is_batch in [false, true].repeat(10) {
        let id = client.granted("r", json!({"load": 100, "ttl_ms": 600_000})).await.id();
        let (path, body) = if is_batch {
            ("/v1/release:batch".to_owned(), json!({"items": [{"id": id, "used": 900}]}))
        } else {
            (format!("/v1/leases/{id}/release"), json!({"used": 900}))
        };
        let body = body.to_string();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        TcpStream::connect(client.address()).unwrap().write_all(request.as_bytes()).unwrap();
        ids.push(id);
    }

    for id in ids {
        eventually("the release is applied", async || {
            (client.lease(&id).await.body["state"] == "released").then_some(())
        })
        .await;
    }
    let usage = client.get("/v1/resources/r/usage").await;
    assert_eq!(usage.body["limits"]["tpm"]["used"], 20 * 900);
}
