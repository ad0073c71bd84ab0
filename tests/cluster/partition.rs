//! Partitions one node repeatedly. The node grants nothing and rejects requests quickly, the
//! majority keeps serving, and the node's return does not depose the leader.
//!
//! This test runs on a real network, to cover the kernel's behavior that the simulator only models.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Method;
use serde_json::json;

use crate::cluster::Cluster;
use crate::harness::{Client, concurrency};
use crate::load::{Limits, Load};
use crate::network::{Network, ip};

const CUTS: usize = 20;
const WORKERS: usize = 16;
const LIMITS: Limits = Limits { slots: 10, rate: 50, window: Duration::from_millis(50) };

/// The interval between requests to the partitioned node.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The time from the start of a partition until the node returns `no-quorum`. Requests that began
/// before the node noticed may get `unknown-outcome`.
const DETECTION_MAX: Duration = Duration::from_millis(2_000);
/// The time that the first `no-quorum` response may take.
const LATENCY_MAX: Duration = Duration::from_millis(1_500);

/// Sends an acquire to a partitioned node, and returns the latency and error code of its 503.
async fn probe(node: &Client) -> (Duration, String) {
    let start = Instant::now();
    let body = json!({"wait_ms": 1_000, "ttl_ms": 1_000});
    let response = node.request(Method::POST, "/v1/resources/probe/acquire", &[], Some(body)).await;
    (start.elapsed(), response.is(503).str("code").to_owned())
}

/// Probes a node that was just partitioned until it returns `no-quorum`. Returns the time until
/// then, and the latency of that request.
async fn wait_for_no_quorum(node: &Client) -> (Duration, Duration) {
    let cut = Instant::now();
    let mut probes = FuturesUnordered::new();
    let mut ticker = tokio::time::interval(PROBE_INTERVAL);
    loop {
        tokio::select! {
            _ = ticker.tick() => probes.push(probe(node)),
            Some((latency, code)) = probes.next() => match code.as_str() {
                "no-quorum" => return (cut.elapsed(), latency),
                "unknown-outcome" => {}
                other => panic!("unexpected error code {other}"),
            }
        }
        assert!(cut.elapsed() < DETECTION_MAX * 4, "the node never returned no-quorum");
    }
}

#[tokio::test]
async fn nightly_a_node_returning_from_a_partition_does_not_depose_the_leader() {
    let Some((network, mut cluster)) = Network::with_three_nodes() else { return };
    cluster.start().await;
    cluster.init().await;
    cluster.at(1).create("work", LIMITS.json()).await;
    cluster.at(1).create("probe", concurrency(1_000)).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", WORKERS);
    load.wait_for_grants(50).await;

    let victim = cluster.leader().await;
    let namespace = cluster.node(victim).namespace.as_deref().unwrap();
    let mut leaders = BTreeSet::from([leader_and_term(&cluster).await]);
    let (mut detection_times, mut latencies) = (Vec::new(), Vec::new());
    for nth in 0..CUTS {
        network.cut(victim);
        // In every second partition, the node's kernel also notices that its link is down.
        if nth % 2 == 1 {
            ip(namespace, "link set peer down");
        }
        let (detection_time, latency) = wait_for_no_quorum(cluster.at(victim)).await;
        detection_times.push(detection_time);
        latencies.push(latency);
        cluster.at(victim).get("/readyz").await.problem(503, "no-quorum");
        load.wait_for_grants(10).await;
        ip(namespace, "link set peer up");
        network.heal();
        cluster.node(victim).ready().await;
        cluster.wait_caught_up(victim).await;
        leaders.insert(leader_and_term(&cluster).await);
        load.wait_for_grants(10).await;
    }

    println!(
        "partition: no-quorum {detection_times:.0?} after the partition, latency {latencies:.0?}"
    );
    let history = load.stop().await;
    println!("partition: {} grants, (leader, term) {leaders:?}", history.grants.len());
    assert!(
        detection_times.iter().all(|time| *time <= DETECTION_MAX),
        "the node detected a partition too slowly: {detection_times:?}"
    );
    assert!(
        latencies.iter().all(|latency| *latency <= LATENCY_MAX),
        "a no-quorum response took too long: {latencies:?}"
    );
    // Only the first partition changes the leader. Later partitions and reconnections must not.
    assert!(leaders.len() <= 2, "the leader changed more than once: (leader, term) {leaders:?}");
    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    cluster.assert_converged(&[1, 2, 3]).await;
    cluster.verify("work", &history).await;
}

async fn leader_and_term(cluster: &Cluster) -> (u64, u64) {
    let leader = cluster.leader().await;
    (leader, cluster.at(leader).group().await["term"].as_u64().unwrap())
}
