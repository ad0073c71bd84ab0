//! Restarts every node in turn under load. No request fails, and a leader transfers leadership
//! before it exits.

use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};
use rustix::process::Signal;

use crate::cluster::{Cluster, assert_success};
use crate::load::{Limits, Load, median};

const LIMITS: Limits = Limits { slots: 10, rate: 50, window: Duration::from_millis(50) };
const WORKERS: usize = 16;

/// The longest allowed gap between grants. The design target is 200 ms.
const GAP_MAX: Duration = Duration::from_secs(1);

/// Stops and restarts a node. Returns the times at which the stop began and the node had caught up.
async fn restart(cluster: &mut Cluster, id: u64) -> (Instant, Instant) {
    let leader = cluster.leader().await;
    let before = cluster.node(id).stderr().len();
    let at = Instant::now();
    cluster.node_mut(id).stop().await;
    let log = cluster.node(id).stderr();
    let shutdown_log = &log[before..];

    if leader == id {
        assert!(
            shutdown_log.contains("leading=false"),
            "the leader exited without transferring leadership: {shutdown_log}"
        );
        assert_ne!(cluster.leader().await, id);
    }

    assert!(!shutdown_log.contains("WARN") && !shutdown_log.contains("ERROR"), "{shutdown_log}");
    cluster.node_mut(id).start().await;
    cluster.node(id).ready().await;
    cluster.wait_caught_up(id).await;
    (at, Instant::now())
}

#[tokio::test]
async fn a_rolling_restart_fails_no_request() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", WORKERS);
    load.wait_for_grants(100).await;
    let mut times = Vec::new();

    // Restart each node in whatever role it has, and then each as the leader.
    for (id, as_leader) in [(1, false), (2, false), (3, false), (1, true), (2, true), (3, true)] {
        if as_leader {
            assert_success(&cluster.cli(&["transfer-leader", "--to", &id.to_string()]).await);
        }
        times.push(restart(&mut cluster, id).await);
        load.wait_for_grants(50).await;
    }

    let history = load.stop().await;
    let gaps: Vec<_> = times.iter().map(|(from, to)| history.longest_gap(*from, *to)).collect();
    println!(
        "rolling: {} grants, gaps {gaps:.0?}, median {:.0?}",
        history.grants.len(),
        median(&gaps)
    );

    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    assert!(gaps.iter().all(|gap| *gap <= bound(GAP_MAX)), "a gap is over {GAP_MAX:?}: {gaps:?}");
    cluster.assert_converged(&[1, 2, 3]).await;
}

#[tokio::test]
async fn a_leader_exits_cleanly_on_sigint() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let leader = cluster.leader().await;
    cluster.node(leader).signal(Signal::INT);
    assert_eq!(cluster.node_mut(leader).wait_for_exit().await.code(), Some(0));
    assert_ne!(cluster.leader().await, leader);
}
