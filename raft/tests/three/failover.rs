//! Leader crashes, partitions and restarts. No acknowledged command may be lost.
//!
//! `put(name, n)` creates a resource with `n` concurrency slots.

use std::time::{Duration, Instant};

use ratequeue_limiter::{LeaseId, LeaseState, Phase, Reply};
use ratequeue_raft::{Group, SubmitError, Woken};
use ratequeue_test_clock::{bound, simulate};

use super::{acquire_on_leader, start_three_nodes};
use crate::common::hub::Cluster;
use crate::common::*;

/// The waiter gets no keepalive for 17 s, and would normally be cancelled after 15 s. It must
/// survive, because its client could not have reached a leader during the failover.
#[tokio::test]
async fn slow_a_new_leader_gives_waiters_time_to_reconnect() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    acquire_on_leader(&cluster, "held").await;
    let started = Instant::now();
    let waiting = acquire_on_leader(&cluster, "waiting").await;

    tokio::time::sleep(Duration::from_secs(7)).await;
    cluster.kill(cluster.leader().await);
    let leader = cluster.leader().await;
    tokio::time::sleep(Duration::from_secs(17).saturating_sub(started.elapsed())).await;
    let group = cluster.group(leader);
    assert!(group.read(|state| state.is_waiting(waiting)));

    // The grace period is limited.
    eventually("the waiter is cancelled", || {
        group.read(|state| (!state.is_waiting(waiting)).then_some(()))
    })
    .await;
}

#[tokio::test]
async fn a_dead_leader_is_replaced_and_no_lease_is_lost() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 3)).await.outcome.unwrap();
    let mut leases = Vec::new();

    for round in 0..3 {
        for n in 0..4 {
            leases.push(acquire_on_leader(&cluster, &format!("{round}-{n}")).await);
        }
        let leader = cluster.leader().await;
        let before = lease_states(cluster.group(leader), &leases);
        let killed = Instant::now();
        cluster.kill(leader);
        cluster.leader().await;
        // Retry an earlier acquire, which must not create another lease.
        acquire_on_leader(&cluster, &format!("{round}-0")).await;
        println!("the failover took {:?}", killed.elapsed());
        cluster.open(leader).await;
        cluster.wait_for_convergence().await;
        for node in cluster.nodes() {
            let after = lease_states(cluster.group(node), &leases);
            assert_eq!(after, before, "on node {node}");
        }
    }

    let new_leader = cluster.leader().await;
    let counts =
        cluster.group(new_leader).read_now(|state, now| state.usage(&name("api"), now).unwrap());
    // Three rounds made four acquires each, for three slots.
    assert_eq!((counts.held, counts.queue_depth), (3, 9));
}

/// Returns each lease's state on a node, with its fencing token if it is held, or its queue
/// position if it is waiting.
fn lease_states(group: &Group, leases: &[LeaseId]) -> Vec<(LeaseState, Option<u64>)> {
    let state_of = |id: &LeaseId| {
        let view = lease(group, *id).unwrap();
        let number = match &view.phase {
            Phase::Held(grant) => Some(grant.fencing_token),
            Phase::Waiting(waiter) => Some(waiter.position),
            Phase::Ended(_) => None,
        };
        (view.state(), number)
    };
    leases.iter().map(state_of).collect()
}

#[tokio::test]
async fn an_isolated_leader_fails_requests_promptly_and_keeps_its_waiters() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let held = acquire_on_leader(&cluster, "a").await;
    let old_leader = cluster.leader().await;
    let group = cluster.group(old_leader);
    let waiting = acquired(group, acquire("api", "b")).await;
    let woken = spawn_waiter(group.attach(waiting.id, 0));

    cluster.network.isolate(old_leader, cluster.followers(old_leader));
    let started = Instant::now();
    // The first request enters the log before the leader notices the partition, so its outcome is
    // unknown. Later requests are rejected outright.
    let in_flight = group.submit_local(acquire("api", "c")).await;
    assert_eq!(in_flight, Err(SubmitError::UnknownOutcome));
    assert!(started.elapsed() < bound(Duration::from_millis(1500)), "{:?}", started.elapsed());
    assert_eq!(group.leader(), None, "an isolated leader must report no leader");
    let started = Instant::now();
    assert_eq!(group.submit_local(acquire("api", "d")).await, Err(SubmitError::NoQuorum));
    assert_eq!(group.read_barrier_local().await, Err(SubmitError::NoQuorum));
    assert!(started.elapsed() < bound(Duration::from_millis(1500)), "{:?}", started.elapsed());

    let new_leader = cluster.leader_of(cluster.followers(old_leader)).await;
    acquired(cluster.group(new_leader), acquire("api", "e")).await;
    cluster.network.heal();
    assert_eq!(cluster.leader().await, new_leader);
    cluster.wait_for_convergence().await;
    cluster.submit(release(held)).await.outcome.unwrap();
    assert_eq!(within_deadline("the waiter is granted", woken).await, Woken::NoLongerWaiting);
    // "c" never reached a majority and was discarded, so only "e" is still queued.
    let depth = cluster
        .group(old_leader)
        .read_now(|state, now| state.usage(&name("api"), now).unwrap().queue_depth);
    assert_eq!(depth, 1);
}

/// The partition begins after the election, while the leader's first frames are still in transit.
#[tokio::test]
async fn a_leader_that_no_majority_has_acknowledged_notices_its_partition() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.network.set_delay(Duration::from_millis(40));
    cluster.kill(cluster.leader().await);
    let elected = || cluster.nodes().into_iter().find(|node| cluster.group(*node).is_leader());
    let leader = eventually("a node is elected", elected).await;
    cluster.network.isolate(leader, cluster.followers(leader));

    let group = cluster.group(leader);
    let is_leaderless = || (group.leaderless_for() > Duration::from_secs(1)).then_some(());
    eventually("the leader counts its time without a majority", is_leaderless).await;
    assert_eq!(group.leader(), None);

    cluster.network.heal();
    cluster.submit(put("api", 1)).await.outcome.unwrap();
}

#[tokio::test]
async fn a_node_that_returns_does_not_depose_the_leader() {
    simulate!();
    let cluster = start_three_nodes().await;
    let leader = cluster.leader().await;
    let partitioned = cluster.followers(leader)[0];
    let term = cluster.group(leader).status().term;
    cluster.network.isolate(partitioned, cluster.followers(partitioned));
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    tokio::time::sleep(Duration::from_millis(1000)).await;
    cluster.network.heal();
    cluster.wait_for_convergence().await;
    assert_eq!((cluster.leader().await, cluster.group(leader).status().term), (leader, term));
}

#[tokio::test]
async fn killing_all_nodes_loses_no_lease() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 5)).await.outcome.unwrap();
    let mut leases = Vec::new();
    for n in 0..20 {
        leases.push(acquire_on_leader(&cluster, &format!("r{n}")).await);
    }

    for node in cluster.nodes() {
        cluster.kill(node);
    }

    for node in 1..=3 {
        cluster.open(node).await;
    }

    let leader = cluster.leader().await;
    cluster.group(leader).read_barrier_local().await.unwrap();
    for (n, id) in leases.iter().enumerate() {
        assert_eq!(is_held(&lease(cluster.group(leader), *id).unwrap()), n < 5);
    }

    cluster.wait_for_convergence().await;
}

/// Clients submit to all nodes while links are partitioned, broken or slow, and while nodes die.
/// Afterwards, every node must have every acknowledged lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_under_mixed_faults() {
    simulate!();
    let checkpoint = ratequeue_raft::CheckpointPolicy {
        log_bytes: 20_000,
        interval: Duration::from_millis(300),
    };

    let mut cluster = Cluster::start(3, NodeSetup { checkpoint, ..NodeSetup::default() }).await;
    cluster.submit(put("api", 1_000_000)).await.outcome.unwrap();
    let mut acknowledged: Vec<LeaseId> = Vec::new();

    for round in 0..12_u64 {
        let node = round % 3 + 1;
        match round % 4 {
            0 => cluster.network.isolate(node, cluster.followers(node)),
            1 => cluster.network.set_broken_permille(100),
            2 => cluster.kill(node),
            _ => {
                cluster.network.set_delay(Duration::from_millis(5));
                cluster.network.cut(node, node % 3 + 1);
            }
        }
        let mut tasks = Vec::new();
        for n in 0..60 {
            let groups: Vec<_> =
                cluster.nodes().iter().map(|node| cluster.group(*node).clone()).collect();
            let command = acquire("api", &format!("{round}-{n}"));
            tasks.push(tokio::spawn(async move {
                for attempt in 0..30 {
                    // A retry has the same request id, so an attempt with an unknown outcome cannot
                    // create a second lease.
                    if let Ok(applied) =
                        groups[(n + attempt) % groups.len()].submit_local(command.clone()).await
                    {
                        return Some(applied.outcome);
                    }
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                None
            }));
        }
        for task in tasks {
            match within_deadline("a response", task).await.unwrap() {
                Some(Ok(Reply::Acquired(view))) => acknowledged.push(view.id),
                None => {}
                other => panic!("{other:?}"),
            }
        }
        cluster.network.heal();
        if round % 4 == 2 {
            cluster.open(node).await;
        }
        acknowledged.push(acquire_on_leader(&cluster, &format!("{round}-end")).await);
    }

    cluster.leader().await;
    cluster.wait_for_convergence().await;
    assert!(acknowledged.len() > 400, "only {} acquires were acknowledged", acknowledged.len());
    println!("{} acknowledged", acknowledged.len());

    for node in cluster.nodes() {
        for id in &acknowledged {
            assert!(
                is_held(&lease(cluster.group(node), *id).unwrap()),
                "lease {id} is lost on node {node}"
            );
        }
    }
}
