//! Clients that disconnect from a follower during an acquire do not keep a slot.

use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};
use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::harness::{ApiResponse, Client, concurrency, eventually, sleep_until};
use crate::regions::{AP, EU, US, local_regions};

/// The resource's `claim_ms`: the time that a disconnected client has to claim its granted lease.
const CLAIM: Duration = Duration::from_millis(1_500);
const MARGIN: Duration = Duration::from_secs(1);

/// Starts an acquire at `node` and waits until it is last in the queue. The queue is read from the
/// leader, because another node may lag.
async fn spawn_queued_acquire(
    at_leader: &Client,
    node: &Client,
    key: Option<&'static str>,
) -> JoinHandle<Result<ApiResponse, reqwest::Error>> {
    let before = at_leader.leases("r", "waiting").await.len();
    let client = node.clone();
    let task = tokio::spawn(async move {
        let headers: Vec<_> = key.into_iter().map(|key| ("Idempotency-Key", key)).collect();
        let body = Some(json!({"wait_ms": 60_000, "hold_ms": 30_000}));
        client.try_request(Method::POST, "/v1/resources/r/acquire", &headers, body).await
    });
    eventually("the acquire is queued", || async {
        at_leader.leases("r", "waiting").await.get(before).cloned()
    })
    .await;
    task
}

#[tokio::test]
async fn a_disconnect_at_a_follower_delays_the_next_waiter_only_briefly() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    let resource = json!({"limits": concurrency(1), "queue": {"claim_ms": CLAIM.as_millis()}});
    let created = || async {
        (cluster.at(1).put("/v1/resources/r", resource.clone()).await.status == 201).then_some(())
    };

    eventually("all nodes support claim_ms", created).await;
    let leader = cluster.leader().await;
    let (at_leader, at_follower) = (cluster.at(leader), cluster.at(leader % 3 + 1));

    // A waiter with an idempotency key may retry, so it keeps its position and delays the next
    // waiter by up to `CLAIM`. A waiter without a key leaves the queue when it disconnects.
    for (key, limit) in [(Some("dead"), CLAIM + MARGIN), (None, MARGIN)] {
        let held = at_leader.granted("r", json!({"ttl_ms": 600_000})).await.id();
        let disconnected = spawn_queued_acquire(at_leader, at_follower, key).await;
        let next = spawn_queued_acquire(
            at_leader,
            at_leader,
            Some(if key.is_some() { "next" } else { "last" }),
        )
        .await;
        disconnected.abort();
        if key.is_none() {
            let is_alone =
                || async { (at_leader.leases("r", "waiting").await.len() == 1).then_some(()) };
            let start = Instant::now();
            eventually("the disconnected waiter has left the queue", is_alone).await;
            assert!(start.elapsed() < bound(MARGIN), "{:?}", start.elapsed());
        }
        at_leader
            .request(Method::POST, &format!("/v1/leases/{held}/release"), &[], None)
            .await
            .is(200);
        let freed = Instant::now();
        let granted = next.await.unwrap().unwrap();
        let delay = freed.elapsed();
        println!("disconnect with key {key:?}: the next waiter was delayed by {delay:.0?}");
        assert!(delay < limit, "key {key:?}: the next waiter was delayed by {delay:?}");
        let id = granted.is(200).id();
        at_leader
            .request(Method::POST, &format!("/v1/leases/{id}/release"), &[], None)
            .await
            .is(200);
    }

    cluster.assert_converged(&[1, 2, 3]).await;
}

/// The response to a batch waits for its slowest item. If the client disconnects before then, the
/// leases already granted to the other items must end.
#[tokio::test]
async fn a_client_that_dies_before_its_batch_response_holds_nothing() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    for region in [EU, US, AP] {
        let body = json!({"placement": region, "limits": concurrency(1)});
        cluster.at(1).put(&format!("/v1/resources/{region}"), body).await.is(201);
    }
    cluster.node(2).suspend();
    cluster.node(3).suspend();

    let client = cluster.at(1).clone();
    let batch = tokio::spawn(async move {
        let items = [EU, US, AP].map(|region| json!({"resource": region, "ttl_ms": 600_000}));
        client.post("/v1/acquire:batch", json!({"items": items})).await
    });
    let wait_for_held = async |node: u64, region: &str, count: usize| {
        eventually(&format!("{count} leases are held in {region}"), || async {
            (cluster.at(node).leases(region, "held").await.len() == count).then_some(())
        })
        .await;
    };
    wait_for_held(1, EU, 1).await;
    // The test cannot observe the requests to the suspended nodes, so allow time to send them.
    sleep_until(Instant::now() + Duration::from_millis(200)).await;
    // The client disconnects while the US node's response is in flight. The AP node stays
    // suspended, so the batch cannot complete.
    cluster.node(1).suspend();
    cluster.node(2).signal(Signal::CONT);
    wait_for_held(2, US, 1).await;
    batch.abort();
    // Close the client's connection before the node resumes.
    drop(batch.await);
    cluster.node(1).signal(Signal::CONT);
    wait_for_held(1, EU, 0).await;
    wait_for_held(2, US, 0).await;
    cluster.node(3).signal(Signal::CONT);
}

#[tokio::test]
async fn the_retry_of_a_relayed_batch_gets_the_lease_of_its_cancelled_attempt() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    cluster
        .at(1)
        .put("/v1/resources/r", json!({"placement": US, "limits": concurrency(1)}))
        .await
        .is(201);
    let body = json!({"items": [{"resource": "r", "key": "once", "ttl_ms": 600_000}]});
    let send = || cluster.at(1).post("/v1/acquire:batch", body.clone());

    cluster.node(2).suspend();
    assert!(tokio::time::timeout(Duration::from_millis(200), send()).await.is_err());
    cluster.node(2).signal(Signal::CONT);
    let lease = send().await.body["items"][0].take();
    assert_eq!(lease["status"], 200, "{lease}");
    let held = cluster.at(2).leases("r", "held").await;
    assert_eq!(held.iter().map(|it| &it["id"]).collect::<Vec<_>>(), [&lease["id"]]);
}
