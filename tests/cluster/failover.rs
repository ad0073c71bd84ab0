//! Kills the leader repeatedly under load. No acknowledged lease is lost, no limit is exceeded, and
//! the queue keeps its order.

use std::time::{Duration, Instant};

use ratequeue_api::AcquireRequest;
use ratequeue_api::client::Client;
use ratequeue_api::lease::LeaseState;
use ratequeue_test_clock::{bound, simulate};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::harness::{concurrency, eventually};
use crate::load::{Limits, Load, median};

const KILLS: usize = 20;
const WORKERS: usize = 24;
const LIMITS: Limits = Limits { slots: 10, rate: 50, window: Duration::from_millis(50) };
const WAITERS: usize = 8;
/// A TTL that outlasts the test.
const LONG_TTL_MS: u64 = 600_000;

/// The bound on the median gap between grants during a failover. The design target is 600 ms, and
/// the test prints the measured median.
const MEDIAN_MAX: Duration = Duration::from_millis(900);
/// The bound on the gap during any one failover.
const GAP_MAX: Duration = Duration::from_millis(2_500);

/// The times at which the leader was killed, grants resumed, and the restarted node had caught up.
struct Kill {
    at: Instant,
    resumed: Instant,
    caught_up: Instant,
}

#[tokio::test]
async fn leader_crashes_lose_no_lease_and_exceed_no_limit() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let client = cluster.client();
    cluster.at(1).create("work", LIMITS.json()).await;
    cluster.at(1).create("long", concurrency(1_000)).await;
    let (holder, queue) = create_queue(&cluster).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", WORKERS);
    load.wait_for_grants(200).await;

    let mut kills = Vec::new();
    for _ in 0..KILLS {
        let kept = [long_lease(&client).await, long_lease(&client).await];
        let leader = cluster.leader().await;
        let at = Instant::now();
        cluster.node_mut(leader).kill().await;
        load.wait_for_grants(20).await;
        let resumed = Instant::now();
        assert_leases_survive(&cluster, &queue, &kept).await;
        cluster.node_mut(leader).start().await;
        cluster.node(leader).ready().await;
        cluster.wait_caught_up(leader).await;
        kills.push(Kill { at, resumed, caught_up: Instant::now() });
        load.wait_for_grants(50).await;
    }

    let history = load.stop().await;
    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    assert_granted_in_order(&cluster, holder, &queue).await;
    cluster.assert_converged(&[1, 2, 3]).await;
    let gaps: Vec<_> =
        kills.iter().map(|kill| history.longest_gap(kill.at, kill.resumed)).collect();
    let rejoin_gaps: Vec<_> =
        kills.iter().map(|kill| history.longest_gap(kill.resumed, kill.caught_up)).collect();
    println!(
        "failover: {} grants, at most {} held at once",
        history.grants.len(),
        history.held_max
    );
    println!("failover: gaps {gaps:.0?}, median {:.0?}", median(&gaps));
    println!("failover: gaps while the node rejoined {rejoin_gaps:.0?}");
    assert!(gaps.iter().all(|gap| *gap <= bound(GAP_MAX)), "a gap is over {GAP_MAX:?}: {gaps:?}");
    assert!(median(&gaps) <= bound(MEDIAN_MAX), "the median gap is over {MEDIAN_MAX:?}: {gaps:?}");
    cluster.verify("work", &history).await;
}

/// Acquires a lease that outlasts the test.
async fn long_lease(client: &Client) -> String {
    let mut request = AcquireRequest::default();
    request.ttl_ms = Some(LONG_TTL_MS);
    let lease = client.request("long").options(request).acquire().await.unwrap();
    assert_eq!(lease.state, LeaseState::Held);
    lease.id
}

/// Creates a resource with one slot and a queue. Returns the held lease, and the waiters in order.
async fn create_queue(cluster: &Cluster) -> (String, Vec<String>) {
    let queue = json!({"limits": concurrency(1), "queue": {"max_wait_ms": LONG_TTL_MS}});
    cluster.at(1).put("/v1/resources/queue", queue).await.is(201);
    let holder = cluster.at(1).granted("queue", json!({"ttl_ms": LONG_TTL_MS})).await.id();
    let mut queue = Vec::new();
    for _ in 0..WAITERS {
        let body = json!({"wait_ms": LONG_TTL_MS, "ttl_ms": LONG_TTL_MS});
        queue.push(cluster.at(2).waiting("queue", body).await.id());
    }
    (holder, queue)
}

fn ids(leases: &[Value]) -> Vec<&str> {
    leases.iter().filter_map(|lease| lease["id"].as_str()).collect()
}

/// Asserts after a failover that the acknowledged leases are still held, that one can be released,
/// and that the queue is unchanged. Polling the waiters also keeps them alive.
async fn assert_leases_survive(cluster: &Cluster, queue: &[String], kept: &[String]) {
    let survivor = cluster.at(cluster.follower().await);
    for lease in kept {
        let response = survivor.lease(lease).await;
        assert_eq!(response.is(200).str("state"), "held", "an acknowledged lease was lost");
    }

    survivor.release(&kept[0]).await.is(200);
    for lease in queue {
        assert_eq!(
            survivor.lease(lease).await.is(200).str("state"),
            "waiting",
            "a waiter has left the queue"
        );
    }

    let waiting = survivor.leases("queue", "waiting").await;
    assert_eq!(ids(&waiting), queue, "the order of the queue has changed");
}

/// Asserts that the waiters are granted in the order that they had before the failovers.
async fn assert_granted_in_order(cluster: &Cluster, holder: String, queue: &[String]) {
    let mut current = holder;
    for next in queue {
        cluster.at(3).release(&current).await.is(200);
        let held = cluster.at(1).get(&format!("/v1/leases/{next}?wait_ms=10000")).await;
        assert_eq!(held.is(200).str("state"), "held", "the next waiter was not granted");
        current.clone_from(next);
    }
    cluster.at(2).release(&current).await.is(200);
    let survivor = cluster.at(2);
    eventually("all leases are released", || async {
        survivor.leases("queue", "held").await.is_empty().then_some(())
    })
    .await;
}
