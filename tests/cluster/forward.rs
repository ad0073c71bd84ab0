//! Any node serves any request, and forwards it to the leader if necessary. A long poll at a
//! follower survives the loss of the leader.

use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::harness::{ApiResponse, Client, concurrency, eventually, sleep_until};

/// Longer than an abandoned waiter stays queued: 15 s, or 28 s after a leader election.
const LONG_WAIT: Duration = Duration::from_secs(29);

/// A queued acquire that is long-polling at a node.
struct Waiting {
    key: &'static str,
    id: String,
    task: JoinHandle<Result<ApiResponse, reqwest::Error>>,
}

/// Spawns an acquire with an idempotency key, which long-polls at `node` until it is granted.
fn acquire_and_wait(
    node: &Client,
    key: &'static str,
) -> JoinHandle<Result<ApiResponse, reqwest::Error>> {
    let node = node.clone();
    tokio::spawn(async move {
        let body = json!({"wait_ms": 120_000, "hold_ms": 30_000});
        node.try_request(
            Method::POST,
            "/v1/resources/queue/acquire",
            &[("Idempotency-Key", key)],
            Some(body),
        )
        .await
    })
}

/// Spawns an acquire and waits until it is last in the queue.
async fn wait_at(node: &Client, key: &'static str) -> Waiting {
    // The node's list may lack the latest waiter until a linearizable read makes the node catch up.
    node.get("/v1/resources/queue").await.is(200);
    let before = node.leases("queue", "waiting").await.len();
    let task = acquire_and_wait(node, key);
    let id = eventually("the acquire is queued", || async {
        let waiting = node.leases("queue", "waiting").await;
        (waiting.len() > before).then(|| waiting.last().unwrap()["id"].as_str().unwrap().to_owned())
    })
    .await;
    Waiting { key, id, task }
}

impl Waiting {
    /// Asserts that the original HTTP request is granted the queued lease, and returns its id.
    async fn granted(self) -> String {
        let response = tokio::time::timeout(Duration::from_secs(20), self.task)
            .await
            .expect("the acquire returns in time");
        let response = response.unwrap().expect("the acquire gets a response");
        response.is(200);
        assert_eq!(
            (response.str("state"), response.str("id")),
            ("held", self.id.as_str()),
            "key {}",
            self.key
        );
        self.id
    }
}

/// Starts a cluster with a one-slot resource, and returns it with the lease that holds the slot.
async fn cluster_with_held_slot() -> (Cluster, String) {
    let cluster = Cluster::formed(3).await;
    cluster.at(1).create("queue", concurrency(1)).await;
    let holder = cluster.at(1).granted("queue", json!({"ttl_ms": 600_000})).await.id();
    (cluster, holder)
}

/// Asserts that a response names `leader` as the leader, and `serving` as the node that served it.
fn assert_routing_headers(response: &ApiResponse, cluster: &Cluster, leader: u64, serving: u64) {
    assert_eq!(
        response.header("ratequeue-leader"),
        Some(cluster.node(leader).url().as_str()),
        "{}",
        response.request
    );
    assert_eq!(
        response.header("ratequeue-served-by"),
        Some(serving.to_string().as_str()),
        "{}",
        response.request
    );
}

#[tokio::test]
async fn every_node_serves_every_request() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    let leader = cluster.leader().await;
    for serving in 1..=3 {
        // `next` and `last` are the other two nodes. Each must see a change at once.
        let (node, next, last) =
            (cluster.at(serving), cluster.at(serving % 3 + 1), cluster.at((serving + 1) % 3 + 1));
        let name = format!("made-at-{serving}");
        let path = format!("/v1/resources/{name}");
        let created = node.create(&name, concurrency(2)).await;
        assert_routing_headers(&created, &cluster, leader, serving);
        let version = created.u64("version");
        assert_eq!(next.get(&path).await.is(200).u64("version"), version);
        let patched = last.patch(&path, json!({"limits": {"slots": {"quota": 3}}})).await;
        assert_eq!(patched.is(200).body["limits"]["slots"]["quota"], 3);
        assert_eq!(node.get(&path).await.is(200).u64("version"), version + 1);

        let granted = node.granted(&name, json!({"ttl_ms": 60_000})).await;
        assert_routing_headers(&granted, &cluster, leader, serving);
        let id = granted.id();
        let lease = next.lease(&id).await;
        assert_eq!(lease.is(200).str("state"), "held");
        assert_routing_headers(&lease, &cluster, leader, serving % 3 + 1);
        assert!(
            last.extend(&id, json!({"ttl_ms": 600_000})).await.is(200).u64("expires_in_ms")
                > 60_000
        );
        assert!(node.lease(&id).await.is(200).u64("expires_in_ms") > 60_000);
        let released = next.release(&id).await;
        assert!(released.is(200).log_index() > granted.log_index());
        assert_eq!(last.lease(&id).await.is(200).str("state"), "released");
        assert_eq!(last.delete(&path).await.is(204).status, 204);
        node.get(&path).await.problem(404, "resource-not-found");
    }
    cluster.assert_converged(&[1, 2, 3]).await;
}

#[tokio::test]
async fn an_idempotency_key_returns_the_same_lease_at_every_node() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    cluster.at(2).create("queue", concurrency(5)).await;
    let path = "/v1/resources/queue/acquire";
    let first = cluster.at(1).post_idempotent(path, "same", json!({})).await.is(200).id();

    for serving in [2, 3, 1] {
        let response = cluster.at(serving).post_idempotent(path, "same", json!({})).await;
        assert_eq!(response.is(200).id(), first);
        cluster
            .at(serving)
            .post_idempotent(path, "same", json!({"load": 2}))
            .await
            .problem(422, "idempotency-conflict");
    }

    cluster.assert_converged(&[1, 2, 3]).await;
    assert_eq!(cluster.at(3).leases("queue", "held").await.len(), 1);
}

#[tokio::test]
async fn a_release_at_one_follower_grants_a_waiter_at_another() {
    simulate!();
    let (cluster, holder) = cluster_with_held_slot().await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let first = wait_at(cluster.at(followers[0]), "first").await;
    let second = wait_at(cluster.at(leader), "second").await;
    let third = wait_at(cluster.at(followers[1]), "third").await;
    cluster.at(followers[1]).release(&holder).await.is(200);
    let held = first.granted().await;
    cluster.at(followers[0]).release(&held).await.is(200);
    let held = second.granted().await;
    cluster.at(followers[0]).release(&held).await.is(200);
    third.granted().await;
}

#[tokio::test]
async fn a_waiter_at_a_follower_keeps_its_position_while_it_is_connected() {
    simulate!();
    let (cluster, holder) = cluster_with_held_slot().await;
    let followers = cluster.followers().await;
    let start = Instant::now();

    let connected = [
        wait_at(cluster.at(followers[0]), "one").await,
        wait_at(cluster.at(followers[1]), "two").await,
    ];

    let abandoned = cluster.at(followers[0]).waiting("queue", json!({})).await.id();
    sleep_until(start + LONG_WAIT).await;
    let node = cluster.at(followers[1]);

    assert_eq!(
        node.lease(&abandoned).await.is(200).str("state"),
        "cancelled",
        "a waiter that no client polls must be cancelled"
    );

    let waiting: Vec<Value> =
        node.leases("queue", "waiting").await.iter().map(|lease| lease["id"].clone()).collect();
    assert_eq!(waiting, [connected[0].id.as_str(), connected[1].id.as_str()]);
    let mut held = holder;

    for waiting in connected {
        node.release(&held).await.is(200);
        held = waiting.granted().await;
    }
}

#[tokio::test]
async fn a_waiter_whose_node_dies_keeps_its_position_by_retrying_at_another() {
    simulate!();
    let (mut cluster, holder) = cluster_with_held_slot().await;
    let followers = cluster.followers().await;
    let first = wait_at(cluster.at(followers[0]), "first").await;
    let second = wait_at(cluster.at(followers[1]), "second").await;
    let third = wait_at(cluster.at(followers[0]), "third").await;

    cluster.node_mut(followers[0]).kill().await;
    assert!(first.task.await.unwrap().is_err(), "the long poll must fail when its node dies");
    assert!(third.task.await.unwrap().is_err(), "the long poll must fail when its node dies");
    let node = cluster.at(followers[1]);

    for (key, id, position) in [("third", &third.id, 3), ("first", &first.id, 1)] {
        let body = json!({"wait_ms": 120_000, "hold_ms": 0});
        let retried = node.post_idempotent("/v1/resources/queue/acquire", key, body).await;
        assert_eq!((retried.is(202).id(), retried.u64("position")), (id.clone(), position));
    }

    let retried = Waiting { task: acquire_and_wait(node, "third"), ..third };
    node.release(&holder).await.is(200);
    assert_eq!(node.lease(&first.id).await.is(200).str("state"), "held");
    node.release(&first.id).await.is(200);
    let held = second.granted().await;
    node.release(&held).await.is(200);
    retried.granted().await;
}

#[tokio::test]
async fn long_polls_at_followers_survive_a_failover() {
    simulate!();
    let (mut cluster, holder) = cluster_with_held_slot().await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let first = wait_at(cluster.at(followers[0]), "first").await;
    let second = wait_at(cluster.at(followers[1]), "second").await;
    cluster.node_mut(leader).kill().await;
    cluster.at(followers[0]).release(&holder).await.is(200);
    let held = first.granted().await;
    cluster.at(followers[0]).release(&held).await.is(200);
    second.granted().await;
}

/// Lists are read from the local replica, whose commit notice the leader may be holding back.
#[tokio::test]
async fn a_follower_without_clients_lists_what_was_just_written() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    let (leader, follower) =
        (cluster.at(cluster.leader().await), cluster.at(cluster.follower().await));
    let mut stale = 0;
    for name in (0..10).map(|n| format!("listed-{n}")) {
        // The previous read has made the notices prompt for a moment.
        tokio::time::sleep(Duration::from_millis(150)).await;
        leader.create(&name, concurrency(1)).await;
        leader
            .post(&format!("/v1/resources/{name}/pause"), json!({"reason": format!("for {name}")}))
            .await
            .is(200);
        tokio::time::sleep(Duration::from_millis(5)).await;
        stale +=
            usize::from(!follower.get("/v1/resources").await.text.contains(&format!("for {name}")));
    }
    assert!(stale <= 1, "{stale} of 10 lists were stale");
}
