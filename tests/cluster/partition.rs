//! Partitions one node repeatedly. The node grants nothing and rejects requests quickly, the
//! majority keeps serving, and the node's return does not depose the leader.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Method;
use serde_json::json;

use crate::cluster::{Cluster, REGION};
use crate::harness::{Client, concurrency};
use crate::load::{Limits, Load};
use crate::netns::{Cut, Network};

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

/// Creates network namespaces for three nodes. If that fails and the test may be skipped, prints
/// the reason and returns `None`.
pub fn network() -> Option<Network> {
    match Network::create(3) {
        Ok(network) => Some(network),
        Err(error) if std::env::var("RATEQUEUE_TEST_NO_NETNS").is_ok_and(|value| value == "1") => {
            println!("partition: skipped: {error}");
            None
        }
        Err(error) => panic!(
            "network namespaces cannot be made: {error}. Run this as root with iproute2 (scripts/setup.sh test), or leave it \
             out with RATEQUEUE_TEST_NO_NETNS=1"
        ),
    }
}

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
    let Some(network) = network() else { return };
    let nodes = (1..=3).map(|id| {
        (u64::from(id), REGION.to_owned(), network.addresses(id), Some(network.namespace(id)))
    });
    let mut cluster = Cluster::of("test", network.addresses(1).http.ip(), nodes.collect());
    cluster.start().await;
    cluster.init().await;
    cluster.at(1).create("work", LIMITS.json()).await;
    cluster.at(1).create("probe", concurrency(1_000)).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", WORKERS);
    load.wait_for_grants(50).await;

    let victim = cluster.leader().await;
    let mut leaders = BTreeSet::from([leader_and_term(&cluster).await]);
    let (mut detection_times, mut latencies) = (Vec::new(), Vec::new());
    for nth in 0..CUTS {
        network.cut(victim, if nth % 2 == 0 { Cut::Silence } else { Cut::Link });
        let (detection_time, latency) = wait_for_no_quorum(cluster.at(victim)).await;
        detection_times.push(detection_time);
        latencies.push(latency);
        cluster.at(victim).get("/readyz").await.problem(503, "no-quorum");
        load.wait_for_grants(10).await;
        network.heal(victim);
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
