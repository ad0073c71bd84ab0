//! Suspends the leader until the others have replaced it. When it resumes, it must not grant a
//! lease that they do not know of.

use std::time::{Duration, Instant};

use futures::StreamExt;
use ratequeue_test_clock::{bound, simulate};
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::harness::sleep_until;
use crate::load::{Grant, Limits, Load};

/// There are enough slots to leave some free while the `LEADER_WORKERS` and `FAILOVER_WORKERS` hold
/// leases that they cannot release.
const LIMITS: Limits = Limits { slots: 14, rate: 25, window: Duration::from_millis(100) };
/// The number of workers that know only the leader's URL.
const LEADER_WORKERS: usize = 6;
/// The number of workers that know only the followers' URLs.
const FOLLOWER_WORKERS: usize = 16;
/// The number of workers that know all URLs, and so can fail over from the suspended leader.
const FAILOVER_WORKERS: usize = 4;
/// The request timeout of the `FAILOVER_WORKERS`. One attempt takes at most half of it.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(8);
/// The time for which the leader is suspended. A long poll times out after 9 s.
const PAUSE: Duration = Duration::from_secs(10);
/// The longest allowed gap between grants, which is the same as when the leader is killed.
const GAP_MAX: Duration = Duration::from_millis(2_500);
/// The number of leases that are read concurrently.
const CONCURRENT_READS: usize = 16;

#[tokio::test]
async fn a_paused_leader_makes_no_stale_grants() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    // Some workers know only the leader, and keep their leases while it is suspended. Others know
    // only the followers.
    let mut load = Load::start(&cluster.urls([leader]), "work", LEADER_WORKERS);
    load.add_workers(&cluster.urls(followers.iter().copied()), "work", FOLLOWER_WORKERS);
    // A third set knows all nodes, and fails over from the unresponsive leader.
    let mut failover_load = Load::default();
    failover_load.add_workers_with_timeout(
        FAILOVER_TIMEOUT,
        &cluster.urls([1, 2, 3]),
        "work",
        FAILOVER_WORKERS,
    );
    load.wait_for_grants(100).await;
    failover_load.wait_for_grants(10).await;

    let paused = Instant::now();
    cluster.node(leader).suspend();
    load.wait_for_grants(20).await;
    let grants_resumed = Instant::now();
    sleep_until(paused + PAUSE).await;
    let woken = Instant::now();
    cluster.node(leader).signal(Signal::CONT);
    cluster.node(leader).ready().await;
    cluster.wait_caught_up(leader).await;
    load.wait_for_grants(100).await;

    let failover_history = failover_load.stop().await;
    let is_during_pause =
        |grant: &&Grant| grant.received > grants_resumed && grant.received < woken;
    let failover_grants = failover_history.grants.iter().filter(is_during_pause).count();
    let history = load.stop().await;
    let gap = history.longest_gap(paused, grants_resumed);
    println!(
        "pause: {} grants, gap {gap:.0?}, {failover_grants} grants to workers that failed over",
        history.grants.len()
    );
    assert!(gap <= bound(GAP_MAX), "no lease was granted for {gap:.0?}");
    assert_ne!(failover_grants, 0, "the workers that know all nodes did not fail over");
    let history = history.merge(failover_history);
    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    // The current leader must know every lease that a client received.
    let at_leader = cluster.at(cluster.leader().await);
    let reads = history
        .grants
        .iter()
        .map(|grant| async move { (at_leader.lease(&grant.lease).await, grant) });
    let mut reads = futures::stream::iter(reads).buffer_unordered(CONCURRENT_READS);
    while let Some((lease, grant)) = reads.next().await {
        let state = lease.is(200).str("state").to_owned();
        assert!(state == "held" || state == "released", "{grant:?} is {state}");
        assert_eq!(lease.u64("fencing_token"), grant.token);
    }
    drop(reads);
    cluster.assert_converged(&[1, 2, 3]).await;
    cluster.verify("work", &history).await;
}
