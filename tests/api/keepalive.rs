//! A waiter keeps its position in the queue only while its client keeps polling.

use std::time::{Duration, Instant};

use crate::harness::{Client, Node, concurrency, eventually, sleep_until};
use ratequeue_test_clock::{bound, simulate};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

const ACQUIRE: &str = "/v1/resources/r/acquire";
/// A client that is disconnected for less than this keeps its position.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// A waiter that no client polls is cancelled within this time.
const CANCELLED_WITHIN: Duration = Duration::from_secs(25);

/// Starts a long poll, which stays open until it gets a response or is aborted.
fn spawn_long_poll(client: &Client, key: &str) -> JoinHandle<crate::harness::ApiResponse> {
    let (client, key) = (client.clone(), key.to_owned());
    tokio::spawn(async move {
        client.post_idempotent(ACQUIRE, &key, json!({"wait_ms": 60_000, "hold_ms": 30_000})).await
    })
}

/// Starts a long poll and waits until it joins the queue. Returns its task and its lease id.
async fn enqueue(client: &Client, key: &str) -> (JoinHandle<crate::harness::ApiResponse>, String) {
    let before = client.leases("r", "waiting").await.len();
    let long_poll = spawn_long_poll(client, key);
    let last = eventually("the request is queued", || async {
        client.leases("r", "waiting").await.get(before).cloned()
    })
    .await;
    (long_poll, last["id"].as_str().unwrap().to_owned())
}

/// Returns the lease if it is still in the queue.
async fn queued_lease(client: &Client, id: &str) -> Option<Value> {
    let waiting = client.leases("r", "waiting").await;
    waiting.iter().find(|lease| lease["id"] == id).cloned()
}

/// Starts a node whose resource `r` has one slot, which is already held.
async fn node() -> Node {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    node.client.granted("r", json!({"ttl_ms": 900_000})).await;
    node
}

#[tokio::test]
async fn a_disconnected_waiter_is_cancelled_unless_it_reconnects() {
    simulate!();
    let node = node().await;
    let client = &node.client;
    // All four clients disconnect. `gone` never returns, `back` polls by its idempotency key,
    // `looking` polls by its lease id, and `away` reconnects only once.
    let (gone, gone_id) = enqueue(client, "gone").await;
    let (back, back_id) = enqueue(client, "back").await;
    let (looking, looking_id) = enqueue(client, "looking").await;
    let (away, away_id) = enqueue(client, "away").await;

    // Let the long polls run for a while, so that their last keepalive may be some seconds old.
    sleep_until(Instant::now() + Duration::from_millis(4500)).await;
    for long_poll in [&gone, &back, &looking, &away] {
        long_poll.abort();
    }
    let disconnected_at = Instant::now();

    // One client keeps polling by its idempotency key, and another by its lease id.
    let polling = async {
        for _ in 0..4 {
            sleep_until(Instant::now() + Duration::from_secs(5)).await;
            let retried = client
                .post_idempotent(ACQUIRE, "back", json!({"wait_ms": 60_000, "hold_ms": 0}))
                .await;
            assert_eq!(retried.is(202).id(), back_id);
            assert_eq!(client.lease(&looking_id).await.is(200).str("state"), "waiting");
        }
    };
    // A third client reconnects only once, late in the keepalive period.
    let reconnecting = async {
        sleep_until(disconnected_at + KEEPALIVE - Duration::from_secs(4)).await;
        let retried =
            client.post_idempotent(ACQUIRE, "away", json!({"wait_ms": 60_000, "hold_ms": 0})).await;
        assert!(disconnected_at.elapsed() < KEEPALIVE, "the test itself was too slow");
        assert_eq!(retried.is(202).id(), away_id, "the waiter was lost within {KEEPALIVE:?}");
    };
    let cancelled_after = async {
        eventually("the abandoned waiter is cancelled", || async {
            queued_lease(client, &gone_id).await.is_none().then_some(())
        })
        .await;
        disconnected_at.elapsed()
    };
    let (cancelled_after, (), ()) = tokio::join!(cancelled_after, polling, reconnecting);
    assert!(cancelled_after < bound(CANCELLED_WITHIN), "{cancelled_after:?}");

    assert_eq!(client.lease(&gone_id).await.is(200).str("state"), "cancelled");
    let retried =
        client.post_idempotent(ACQUIRE, "gone", json!({"wait_ms": 60_000, "hold_ms": 0})).await;
    assert_eq!(retried.problem(410, "lease-ended").str("state"), "cancelled");
    assert_eq!(
        queued_lease(client, &back_id).await.unwrap()["position"],
        1,
        "the next waiter did not move up"
    );
}

#[tokio::test]
async fn a_connected_waiter_keeps_its_position() {
    simulate!();
    let node = node().await;
    let client = &node.client;
    let (first, _) = enqueue(client, "first").await;
    // A long poll on the lease keeps the position, just as an acquire does.
    let waiter = client.waiting("r", json!({})).await;
    let lease_poll = {
        let (client, path) = (client.clone(), format!("/v1/leases/{}?wait_ms=30000", waiter.id()));
        tokio::spawn(async move { client.get(&path).await })
    };
    let start = Instant::now();
    // Wait for longer than `KEEPALIVE`, with both long polls open.
    sleep_until(start + Duration::from_secs(21)).await;
    let waiters = client.leases("r", "waiting").await;
    assert_eq!(waiters.len(), 2, "a connected waiter left the queue");

    // Two more slots let both waiters be granted.
    client.patch("/v1/resources/r", json!({"limits": {"slots": {"quota": 3}}})).await.is(200);
    let granted = first.await.unwrap();
    assert!(granted.is(200).u64("waited_ms") >= 20_000);
    let polled = lease_poll.await.unwrap();
    assert_eq!((polled.is(200).id(), polled.str("state")), (waiter.id(), "held"));
}
