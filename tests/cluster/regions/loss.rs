//! Loses a whole region. The other regions are unaffected, and global resources are available again
//! as soon as the global group has a leader.

use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};
use serde_json::json;

use super::wan::GLOBAL_ELECTION_MAX_MS;
use super::{REGIONS, wan};
use crate::cluster::GLOBAL;
use crate::harness::concurrency;
use crate::load::{Limits, Load};

const LIMITS: Limits = Limits { slots: 5, rate: 100, window: Duration::from_millis(500) };
const WORKERS: usize = 6;

/// Covers the expiry of the leader's lease, an election, and the time to learn its result. The
/// design target is twice the election timeout plus 500 ms, and the test prints the measured gap.
/// This bound allows for a second election.
const GLOBAL_GAP_MAX: Duration = Duration::from_millis(GLOBAL_ELECTION_MAX_MS * 4 + 500);
/// A surviving region does not wait for that election.
const LOCAL_GAP_MAX: Duration = Duration::from_millis(1_500);

#[tokio::test]
async fn nightly_the_cluster_survives_the_loss_of_a_region() {
    simulate!();
    let Some((_network, mut cluster)) = wan::formed().await else { return };
    let leader = cluster.leader_of(GLOBAL).await;
    let lost = cluster.region_of(leader).to_owned();
    let surviving: Vec<&str> = REGIONS.into_iter().filter(|region| *region != lost).collect();
    // The workers of both surviving regions share the global resource `everybodys`.
    let body = json!({"placement": GLOBAL, "limits": LIMITS.json()});
    cluster.at(1).put("/v1/resources/everybodys", body).await.is(201);
    cluster
        .at(1)
        .put("/v1/resources/kept", json!({"placement": GLOBAL, "limits": concurrency(1)}))
        .await
        .is(201);
    let kept = cluster.at(4).granted("kept", json!({"ttl_ms": 600_000})).await.id();
    let (mut locals, mut global) = (Vec::new(), None);
    for region in &surviving {
        let (ids, urls) = (cluster.ids_in(region), cluster.urls(cluster.ids_in(region)));
        cluster.at(ids[0]).create_in(region, region, LIMITS.json()).await;
        locals.push(Load::start(&urls, region, WORKERS));
        match &mut global {
            None => global = Some(Load::start(&urls, "everybodys", WORKERS)),
            Some(load) => load.add_workers(&urls, "everybodys", WORKERS),
        }
    }
    let global = global.unwrap();
    global.wait_for_grants(20).await;

    let killed_at = Instant::now();
    for id in cluster.ids_in(&lost) {
        cluster.node_mut(id).kill().await;
    }
    global.wait_for_grants(10).await;
    let resumed = Instant::now();
    for load in &locals {
        load.wait_for_grants(50).await;
    }
    let node = cluster.ids_in(surviving[0])[1];
    assert_eq!(cluster.at(node).lease(&kept).await.is(200).str("state"), "held");
    cluster.at(node).create_in("new", surviving[0], concurrency(1)).await;
    for id in cluster.ids_in(&lost) {
        cluster.node_mut(id).start().await;
    }
    for id in cluster.ids_in(&lost) {
        cluster.node(id).ready().await;
    }

    let history = global.stop().await;
    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    let gap = history.longest_gap(killed_at, resumed);
    println!(
        "loss: lost {lost}, the global leader's region: global gap {gap:.2?}, round trip {} ms",
        wan::ROUND_TRIP_MS
    );
    assert!(gap <= bound(GLOBAL_GAP_MAX), "the global resource granted nothing for {gap:.0?}");
    for (load, region) in locals.into_iter().zip(surviving) {
        let history = load.stop().await;
        history.assert_no_failures();
        history.assert_within_limits(LIMITS);
        let gap = history.longest_gap(killed_at, resumed);
        println!("loss: {region}: longest gap {gap:.0?}");
        assert!(gap <= bound(LOCAL_GAP_MAX), "the loss stalled {region} for {gap:.0?}");
    }
    cluster.assert_converged_in(GLOBAL, &[1, 2, 3, 4, 5, 6, 7, 8, 9]).await;
}
