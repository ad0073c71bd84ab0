//! Partitions between regions. Each region keeps serving its own resources, and a global resource
//! is granted only with a majority of the global voters.
//!
//! Each region has one resource that is named after it. The only global resource is `everybodys`
//! ("everybody's"), which the workers of all regions share.

use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};
use serde_json::json;

use super::wan::{self, GLOBAL_ELECTION_MAX_MS, ROUND_TRIP_MS, site};
use super::{ENTRY_NODES, REGIONS};
use crate::cluster::{Cluster, GLOBAL, assert_success};
use crate::harness::{ApiResponse, concurrency, eventually};
use crate::load::{History, Limits, Load, median};

/// The number of grants per regional resource during a full partition. A debug build gets fewer
/// than `cargo test --release`, because its nine nodes would take minutes on a small machine.
const LOCAL_GRANTS: usize = if cfg!(debug_assertions) { 1_000 } else { 10_000 };
const LOCAL_WORKERS: usize = 6;
/// These limits are never reached, so the workers run as fast as their region can commit.
const LOCAL_LIMITS: Limits =
    Limits { slots: 1_000, rate: 1_000_000, window: Duration::from_millis(50) };
const GLOBAL_WORKERS: usize = 4;
/// The limits of the global resource `everybodys`.
const GLOBAL_LIMITS: Limits = Limits { slots: 5, rate: 20, window: Duration::from_millis(500) };

/// The time for which a grant committed before the partition may still be in flight to its client.
const IN_FLIGHT_MAX: Duration = Duration::from_millis(1_000);
/// The time after which a node has detected the partition, and rejects every request quickly.
const DETECTION_TIME: Duration = Duration::from_millis(GLOBAL_ELECTION_MAX_MS * 4);
/// Two election timeouts. The test prints the measured latencies.
const LATENCY_MAX: Duration = Duration::from_millis(GLOBAL_ELECTION_MAX_MS * 2);

/// Creates a resource in each region, and starts workers on it that use that region's nodes.
async fn local_loads(cluster: &Cluster) -> Vec<Load> {
    let mut loads = Vec::new();
    for region in REGIONS {
        let ids = cluster.ids_in(region);
        cluster.at(ids[0]).create_in(region, region, LOCAL_LIMITS.json()).await;
        loads.push(Load::start(&cluster.urls(ids), region, LOCAL_WORKERS));
    }
    loads
}

/// Creates a global resource, and starts workers on it in each region that use that region's nodes.
async fn global_load(cluster: &Cluster) -> Load {
    // A short TTL frees the slots of workers whose releases time out during the partition.
    let lease = json!({"default_ttl_ms": 30_000});
    let body = json!({"placement": GLOBAL, "limits": GLOBAL_LIMITS.json(), "lease": lease});
    cluster.at(1).put("/v1/resources/everybodys", body).await.is(201);
    let mut load =
        Load::start(&cluster.urls(cluster.ids_in(REGIONS[0])), "everybodys", GLOBAL_WORKERS);
    for region in &REGIONS[1..] {
        load.add_workers(&cluster.urls(cluster.ids_in(region)), "everybodys", GLOBAL_WORKERS);
    }
    load
}

/// Asserts that a request promptly fails with `no-quorum`, and returns its latency.
async fn assert_no_quorum(request: impl Future<Output = ApiResponse>) -> Duration {
    let start = Instant::now();
    let response = request.await;
    response.problem(503, "no-quorum");
    let latency = start.elapsed();
    assert!(
        latency <= bound(LATENCY_MAX),
        "the no-quorum response took {latency:.0?}: {}",
        response.request
    );
    latency
}

/// Asserts that every node of a region rejects the requests that need another region: an acquire
/// of the global resource, of another region's resource or of an unknown name, and a creation. The
/// node must stay ready, and report the other region as unreachable.
async fn assert_isolated(cluster: &Cluster, region: &str) {
    let other = REGIONS.into_iter().find(|other| *other != region).unwrap();
    let mut latencies = Vec::new();
    for id in cluster.ids_in(region) {
        let node = cluster.at(id);
        latencies
            .push(assert_no_quorum(node.acquire("everybodys", json!({"ttl_ms": 1_000}))).await);
        latencies.push(assert_no_quorum(node.acquire(other, json!({"ttl_ms": 1_000}))).await);
        let new = json!({"placement": region, "limits": concurrency(1)});
        latencies.push(assert_no_quorum(node.put("/v1/resources/new", new)).await);
        latencies.push(assert_no_quorum(node.acquire("never-there", json!({}))).await);
        node.get("/readyz").await.is(200);
        let view = node.get("/v1/cluster").await.is(200).body.clone();
        assert_eq!(
            (&view["regions"][region]["reachable"], &view["regions"][other]["reachable"]),
            (&json!(true), &json!(false))
        );
        let list = node.get("/v1/resources").await.is(200).body["unreachable"].clone();
        assert!(list.as_array().is_some_and(|regions| regions.contains(&json!(other))), "{list}");
    }

    latencies.sort_unstable();
    println!(
        "partition: {region}: latency of no-quorum responses: median {:.0?}, maximum {:.0?}",
        median(&latencies),
        latencies[latencies.len() - 1]
    );
}

/// Asserts that after a partition, every node serves every resource again and the replicas
/// converge.
async fn assert_recovered(cluster: &Cluster) {
    for node in 1..=9 {
        for name in REGIONS.into_iter().chain(["everybodys"]) {
            eventually(&format!("{name} is granted through node {node}"), || async {
                (cluster.at(node).acquire(name, json!({"ttl_ms": 1_000})).await.status == 200)
                    .then_some(())
            })
            .await;
        }
    }
    cluster.assert_converged_in(GLOBAL, &[1, 2, 3, 4, 5, 6, 7, 8, 9]).await;
    for region in REGIONS {
        cluster.assert_converged_in(region, &cluster.ids_in(region)).await;
    }
}

/// Asserts that every failure was caused by a missing quorum, or by a client that was unreachable
/// for so long that its queue position or lease expired.
fn assert_only_expected_failures(history: &History) {
    // A request that was in flight when the partition began may time out in the client before the
    // node returns `unknown-outcome`.
    let reasons =
        ["no-quorum", "unknown-outcome", "outcome unknown", "lease-ended", "lease-expired"];
    let is_expected = |text: &String| reasons.iter().any(|code| text.contains(code));
    let other = history.failures.iter().find(|failure| !is_expected(failure));
    assert!(other.is_none(), "{other:?}");
}

#[tokio::test]
async fn nightly_fully_partitioned_regions_serve_their_own_resources() {
    simulate!();
    let Some((network, cluster)) = wan::formed().await else { return };
    let locals = local_loads(&cluster).await;
    let global = global_load(&cluster).await;
    global.wait_for_grants(20).await;

    network.cut_all();
    let cut = Instant::now();
    tokio::time::sleep(DETECTION_TIME).await;
    for region in REGIONS {
        assert_isolated(&cluster, region).await;
    }
    for load in &locals {
        load.wait_for_grants_since(cut, LOCAL_GRANTS).await;
    }
    let healed = Instant::now();
    network.heal();
    global.wait_for_grants(20).await;
    println!(
        "partition: {LOCAL_GRANTS} grants in each region while all links were cut, for {:.0?}",
        healed - cut
    );

    for (load, region) in locals.into_iter().zip(REGIONS) {
        let history = load.stop().await;
        let gap = history.longest_gap(cut, healed);
        println!("partition: {region}: {} grants, longest gap {gap:.0?}", history.grants.len());
        history.assert_no_failures();
        history.assert_tokens_rise();
    }
    let history = global.stop().await;
    let during_partition = history
        .grants
        .iter()
        .filter(|grant| grant.received > cut + IN_FLIGHT_MAX && grant.received < healed)
        .count();
    println!(
        "partition: global: {} grants, {during_partition} of them while all links were cut",
        history.grants.len()
    );
    assert_eq!(during_partition, 0, "a global lease was granted without a majority");
    assert_only_expected_failures(&history);
    history.assert_within_limits(GLOBAL_LIMITS);
    assert_recovered(&cluster).await;
}

#[tokio::test]
async fn nightly_global_resources_stay_available_on_the_majority_side() {
    simulate!();
    let Some((network, cluster)) = wan::formed().await else { return };
    let locals = local_loads(&cluster).await;
    let global = global_load(&cluster).await;
    global.wait_for_grants(20).await;
    // The global leader's region is the worst one to lose.
    let leader = cluster.leader_of(GLOBAL).await;
    let lost = cluster.region_of(leader).to_owned();
    let rest: Vec<&str> = REGIONS.into_iter().filter(|region| *region != lost).collect();
    let majority_load =
        Load::start(&cluster.urls(cluster.ids_in(rest[0])), "everybodys", GLOBAL_WORKERS);

    network.cut(site(&lost));
    let cut = Instant::now();
    majority_load.wait_for_grants(10).await;
    let gap = cut.elapsed();
    tokio::time::sleep(DETECTION_TIME.saturating_sub(cut.elapsed())).await;
    assert_isolated(&cluster, &lost).await;
    for node in ENTRY_NODES.into_iter().filter(|node| cluster.region_of(*node) != lost) {
        let new = json!({"placement": cluster.region_of(node), "limits": concurrency(1)});
        cluster.at(node).put(&format!("/v1/resources/new-{node}"), new).await.is(201);
    }
    majority_load.wait_for_grants(20).await;
    let healed = Instant::now();
    network.heal();
    println!(
        "partition: isolated {lost}, the global leader's region; the majority side made ten \
         global grants within {gap:.0?} (round trip {ROUND_TRIP_MS} ms)"
    );

    let majority_history = majority_load.stop().await;
    majority_history.assert_no_failures();
    println!(
        "partition: longest gap between global grants on the majority side: {:.1?}",
        majority_history.longest_gap(cut, healed)
    );
    for (load, region) in locals.into_iter().zip(REGIONS) {
        let history = load.stop().await;
        println!("partition: {region}: longest gap {:.0?}", history.longest_gap(cut, healed));
        history.assert_no_failures();
        history.assert_tokens_rise();
    }
    let history = global.stop().await;
    assert_only_expected_failures(&history);
    history.merge(majority_history).assert_within_limits(GLOBAL_LIMITS);
    assert_recovered(&cluster).await;
}

/// The old global leader keeps sending heartbeats within its region. Its neighbors must not
/// conclude that they can serve more than it can.
#[tokio::test]
async fn nightly_an_isolated_global_leader_keeps_serving_its_region() {
    simulate!();
    let Some((network, cluster)) = wan::formed().await else { return };
    let region = cluster.region_of(1);
    for group in [GLOBAL, region] {
        assert_success(&cluster.cli(&["transfer-leader", "--group", group, "--to", "1"]).await);
    }

    network.cut(site(region));
    // A node that is really partitioned steps aside after about 10 s.
    for second in 1..=25 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut statuses = Vec::new();
        for id in cluster.ids_in(region) {
            statuses.push(cluster.at(id).get("/readyz").await.status);
        }
        let leader = cluster.leader_of(region).await;
        assert_eq!((statuses, leader), (vec![200; 3], 1), "after {second} s");
    }
}
