//! Clients that disconnect from a follower during an acquire do not keep a slot.

use std::time::{Duration, Instant};

use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::harness::{ApiResponse, Client, concurrency, eventually, sleep_until};
use crate::regions::{AP, EU, US, local_regions};
use crate::turn::Turn;

/// The resource's `claim_ms`: the time that a disconnected client has to claim its granted lease.
const CLAIM: Duration = Duration::from_millis(1_500);
const MARGIN: Duration = Duration::from_secs(1);

/// Starts an acquire at `node` and waits until it is last in the queue. The queue is read from the
/// leader, because another node may lag.
async fn in_queue(
    leads: &Client,
    node: &Client,
    key: Option<&'static str>,
) -> JoinHandle<Result<ApiResponse, reqwest::Error>> {
    let before = leads.leases("r", "waiting").await.len();
    let caller = node.clone();
    let call = tokio::spawn(async move {
        let headers: Vec<_> = key.into_iter().map(|key| ("Idempotency-Key", key)).collect();
        let body = Some(json!({"wait_ms": 60_000, "hold_ms": 30_000}));
        caller.try_call(Method::POST, "/v1/resources/r/acquire", &headers, body).await
    });
    eventually("the acquire is queued", || async {
        leads.leases("r", "waiting").await.get(before).cloned()
    })
    .await;
    call
}

#[tokio::test]
async fn a_disconnect_at_a_follower_delays_the_next_waiter_only_briefly() {
    let _turn = Turn::shared();
    let cluster = Cluster::formed(3).await;
    let resource = json!({"limits": concurrency(1), "queue": {"claim_ms": CLAIM.as_millis()}});
    let created = || async {
        (cluster.at(1).put("/v1/resources/r", resource.clone()).await.status == 201).then_some(())
    };

    eventually("all nodes support claim_ms", created).await;
    let leader = cluster.leader().await;
    let (leads, follows) = (cluster.at(leader), cluster.at(leader % 3 + 1));

    // A waiter with an idempotency key may retry, so it keeps its position and delays the next
    // waiter by up to `CLAIM`. A waiter without a key leaves the queue when it disconnects.
    for (key, limit) in [(Some("dead"), CLAIM + MARGIN), (None, MARGIN)] {
        let held = leads.granted("r", json!({"ttl_ms": 600_000})).await.id();
        let gone = in_queue(leads, follows, key).await;
        let next = in_queue(leads, leads, Some(if key.is_some() { "next" } else { "last" })).await;
        gone.abort();
        if key.is_none() {
            let is_alone =
                || async { (leads.leases("r", "waiting").await.len() == 1).then_some(()) };
            let begun = Instant::now();
            eventually("the disconnected waiter has left the queue", is_alone).await;
            assert!(begun.elapsed() < MARGIN, "{:?}", begun.elapsed());
        }
        leads.call(Method::POST, &format!("/v1/leases/{held}/release"), &[], None).await.is(200);
        let freed = Instant::now();
        let granted = next.await.unwrap().unwrap();
        let cost = freed.elapsed();
        println!("hung up, key {key:?}: it cost the next one {cost:.0?}");
        assert!(cost < limit, "key {key:?}: the next waiter was delayed by {cost:?}");
        let id = granted.is(200).id();
        leads.call(Method::POST, &format!("/v1/leases/{id}/release"), &[], None).await.is(200);
    }

    cluster.assert_converged(&[1, 2, 3]).await;
}

/// The response to a batch waits for its slowest item. If the client disconnects before then, the
/// leases already granted to the other items must end.
#[tokio::test]
async fn a_client_that_dies_before_its_batch_response_holds_nothing() {
    let _turn = Turn::shared();
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    for region in [EU, US, AP] {
        let body = json!({"placement": region, "limits": concurrency(1)});
        cluster.at(1).put(&format!("/v1/resources/{region}"), body).await.is(201);
    }
    cluster.node(2).suspend();
    cluster.node(3).suspend();

    let caller = cluster.at(1).clone();
    let batch = tokio::spawn(async move {
        let items = [EU, US, AP].map(|region| json!({"resource": region, "ttl_ms": 600_000}));
        caller.post("/v1/acquire:batch", json!({"items": items})).await
    });
    let held = async |node: u64, region: &str, count: usize| {
        eventually(&format!("{count} leases are held in {region}"), || async {
            (cluster.at(node).leases(region, "held").await.len() == count).then_some(())
        })
        .await;
    };
    held(1, EU, 1).await;
    // The test cannot observe the requests to the suspended nodes, so allow time to send them.
    sleep_until(Instant::now() + Duration::from_millis(200)).await;
    // The client disconnects while the other region's response is in flight.
    cluster.node(1).suspend();
    cluster.node(2).signal(Signal::CONT);
    held(2, US, 1).await;
    batch.abort();
    // Close the client's connection before the node resumes.
    drop(batch.await);
    cluster.node(1).signal(Signal::CONT);
    held(1, EU, 0).await;
    held(2, US, 0).await;
    cluster.node(3).signal(Signal::CONT);
}
