//! Delivery of grants: grants that reach their clients late, and waiters without an open request.

use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_test_clock::simulate;
use serde_json::json;
use tokio::time::sleep;

use super::requests::{acquire_with_key, node_with, start_long_poll};
use crate::harness::{Node, concurrency, eventually, rate};

/// Twenty waiters are granted over two seconds while their clients are not polling.
#[tokio::test]
async fn a_rate_limit_holds_when_grants_are_delivered_late() {
    simulate!();
    let node = node_with(rate(10, 1000)).await;
    let client = &node.client;
    client.granted("r", json!({"load": 10})).await;
    let body = |hold_ms: u64| json!({"wait_ms": 60_000, "hold_ms": hold_ms});
    let item = |n| json!({"resource": "r", "key": format!("k{n}"), "wait_ms": 60_000});
    let batch = json!({"items": (0..20).map(item).collect::<Vec<_>>()});
    let queued = client.post("/v1/acquire:batch", batch).await.body;
    sleep(Duration::from_millis(2500)).await;

    // Half of the clients poll by their idempotency key, and half by their lease id.
    let start = Instant::now();
    let polls = (0..20).map(async |n: usize| {
        let id = queued["items"][n]["id"].as_str().unwrap();
        let lease = match n % 2 {
            0 => acquire_with_key(client, &format!("k{n}"), body(20_000)).await,
            _ => client.get(&format!("/v1/leases/{id}?wait_ms=20000")).await,
        };
        assert_eq!(lease.is(200).str("state"), "held");
        assert!(lease.body["granted_ago_ms"].is_u64());
        start.elapsed()
    });
    let delivered = join_all(polls).await;
    // All 20 grants are ready, but the limit of 10 per second must also hold for their delivery.
    let early = delivered.iter().filter(|at| **at < Duration::from_millis(700)).count();
    assert!(early <= 10, "{delivered:?}");
}

#[tokio::test]
async fn a_late_grant_in_a_batch_waits_again_while_the_resource_is_paused() {
    simulate!();
    let node = node_with(rate(2, 1000)).await;
    let client = &node.client;
    let batch = json!({"items": [{"resource": "r"}, {"resource": "r"}]});
    // The response to this request is considered lost.
    let lost = client.post_idempotent("/v1/acquire:batch", "lost", batch.clone()).await.body;
    sleep(Duration::from_millis(400)).await;
    client.post("/v1/resources/r/pause", json!({})).await.is(200);

    let retried = client.post_idempotent("/v1/acquire:batch", "lost", batch).await.body;
    for n in 0..2 {
        let item = &retried["items"][n];
        assert_eq!((&item["status"], &item["id"]), (&json!(202), &lost["items"][n]["id"]));
        assert_eq!(item["deferred"], true);
    }
}

#[tokio::test]
async fn revoking_a_key_ends_its_waiters_without_a_charge() {
    simulate!();
    let node = Node::with_keys().await;
    let admin = &node.client;
    let limits = json!({"slots": concurrency(1)["slots"], "tpm": rate(1000, 3_600_000)["tpm"]});
    admin.create("r", limits).await;
    let holder = admin.granted("r", json!({})).await.id();
    let scopes = json!([{"action": "acquire"}, {"action": "read"}]);
    let key = admin.post("/v1/keys", json!({"name": "worker", "scopes": scopes})).await;
    let worker = admin.with_key(key.str("key"));

    // The worker queues two requests, and also polls the administrator's waiter.
    let long_poll = start_long_poll(&worker, json!({"load": 300})).await;
    worker.waiting("r", json!({"load": 50})).await;
    let admin_waiter = admin.waiting("r", json!({"load": 2})).await.id();
    let path = format!("/v1/leases/{admin_waiter}?wait_ms=20000");
    let observer = tokio::spawn(async move { worker.get(&path).await });
    sleep(Duration::from_millis(100)).await;
    admin.delete(&format!("/v1/keys/{}", key.str("id"))).await.is(204);

    long_poll.await.unwrap().problem(401, "unauthenticated");
    observer.await.unwrap().problem(401, "unauthenticated");
    let cancelled = async || (admin.stats("r").await["queue_depth"] == 1).then_some(());
    eventually("only the other key's waiter is left", cancelled).await;
    admin.release(&holder).await.is(200);
    assert_eq!(admin.lease(&admin_waiter).await.str("state"), "held");
    // Only the administrator's leases were charged: 1 for the holder and 2 for the waiter.
    assert_eq!(admin.stats("r").await["limits"]["tpm"]["used"], 3);
}

/// With a `claim_ms` of 0, the queue skips a disconnected waiter until its client returns.
#[tokio::test]
async fn skipped_waiters_are_listed_and_counted() {
    let node = Node::start().await;
    let client = &node.client;
    client
        .put("/v1/resources/r", json!({"limits": concurrency(1), "queue": {"claim_ms": 0}}))
        .await
        .is(201);
    client.granted("r", json!({})).await;
    let waiter = client.clone();
    let request =
        tokio::spawn(
            async move { acquire_with_key(&waiter, "k", json!({"wait_ms": 60_000})).await },
        );
    let count_is_one = async |field: &str| (client.stats("r").await[field] == 1).then_some(());
    eventually("the request is queued", || count_is_one("queue_depth")).await;

    request.abort();
    eventually("the waiter is skipped", || count_is_one("skipped")).await;
    assert_eq!(client.leases("r", "waiting").await[0]["skipped"], true);
}
