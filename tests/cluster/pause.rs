//! Suspends the leader until the others have replaced it. When it resumes, it must not grant a
//! lease that they do not know of.

use std::time::{Duration, Instant};

use futures::StreamExt;
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::harness::sleep_until;
use crate::load::{Grant, Limits, Load};
use crate::turn::Turn;

/// There are enough slots to leave some free while the `FAITHFUL` and `LEAVING` workers hold leases
/// that they cannot release.
const LIMITS: Limits = Limits { slots: 14, rate: 25, window: Duration::from_millis(100) };
/// The number of workers that know only the leader's URL.
const FAITHFUL: usize = 6;
/// The number of workers that know only the followers' URLs.
const OTHERS: usize = 16;
/// The number of workers that know all URLs, and so can fail over from the suspended leader.
const LEAVING: usize = 4;
/// The request timeout of the `LEAVING` workers. One attempt takes at most half of it.
const LEAVING_PATIENCE: Duration = Duration::from_secs(8);
/// The time for which the leader is suspended.
const PAUSE: Duration = Duration::from_secs(6);
/// The longest allowed gap between grants, which is the same as when the leader is killed.
const GAP_MAX: Duration = Duration::from_millis(2_500);
/// The number of leases that are read concurrently.
const LOOKS: usize = 16;

#[tokio::test]
async fn timed_a_paused_leader_makes_no_stale_grants() {
    let _turn = Turn::alone();
    let cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    let (leader, others) = (cluster.leader().await, cluster.followers().await);
    // Some workers know only the leader, and keep their leases while it is suspended. Others know
    // only the followers.
    let mut load = Load::start(&cluster.urls([leader]), "work", FAITHFUL);
    load.add_workers(&cluster.urls(others.iter().copied()), "work", OTHERS);
    // A third set knows all nodes, and fails over from the unresponsive leader.
    let mut leaving = Load::default();
    leaving.add_workers_with_timeout(LEAVING_PATIENCE, &cluster.urls([1, 2, 3]), "work", LEAVING);
    load.wait_for_grants(100).await;
    leaving.wait_for_grants(10).await;

    let paused = Instant::now();
    cluster.node(leader).suspend();
    load.wait_for_grants(20).await;
    let went_on = Instant::now();
    sleep_until(paused + PAUSE).await;
    let woken = Instant::now();
    cluster.node(leader).signal(Signal::CONT);
    cluster.node(leader).ready().await;
    cluster.wait_caught_up(leader).await;
    load.wait_for_grants(100).await;

    let left = leaving.stop().await;
    let with_another = |grant: &&Grant| grant.received > went_on && grant.received < woken;
    let left_for = left.grants.iter().filter(with_another).count();
    let history = load.stop().await;
    let gap = history.longest_gap(paused, went_on);
    println!("pause: {} grants, gap {gap:.0?}, {left_for} to who left", history.grants.len());
    assert!(gap <= GAP_MAX, "no lease was granted for {gap:.0?}");
    assert_ne!(left_for, 0, "the workers that know all nodes did not fail over");
    let history = history.merge(left);
    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    let last = cluster.at(cluster.leader().await);
    let looks =
        history.grants.iter().map(|grant| async move { (last.lease(&grant.lease).await, grant) });
    let mut looks = futures::stream::iter(looks).buffer_unordered(LOOKS);
    while let Some((seen, grant)) = looks.next().await {
        let state = seen.is(200).str("state").to_owned();
        assert!(state == "held" || state == "released", "{grant:?} is {state}");
        assert_eq!(seen.u64("fencing_token"), grant.token);
    }
    drop(looks);
    cluster.assert_converged(&[1, 2, 3]).await;
    cluster.verify("work", &history).await;
}
