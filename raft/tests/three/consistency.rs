//! Reads, lease states and remaining lease times are current on whichever node serves them.
//!
//! A *read lease* is unrelated to a client's lease. It is the period in which the leader serves
//! reads locally, because a majority has promised not to elect another leader. The numbers in
//! `acquire_for` are the maximum wait and the TTL, in milliseconds.

use std::time::{Duration, Instant};

use crate::common::hub::Cluster;
use crate::common::*;
use ratequeue_limiter::{
    Call, Command, Detach, LEVEL_MAX, LeaseId, LeaseState, LeaseView, Outcome, Phase, Reattach,
    Reply,
};
use ratequeue_raft::{Group, SubmitError};
use ratequeue_test_clock::simulate;

async fn start_three_nodes() -> Cluster {
    let cluster = Cluster::start(3, NodeSetup::default()).await;
    for node in cluster.nodes() {
        eventually("the feature level", || {
            (cluster.group(node).level() == LEVEL_MAX).then_some(())
        })
        .await;
    }
    cluster
}

/// Returns the remaining time in milliseconds that `view` reports for a held lease.
fn reported_ms(view: &LeaseView) -> u64 {
    match &view.phase {
        Phase::Held(grant) => grant.expires_in_ms,
        other @ (Phase::Waiting(_) | Phase::Ended(_)) => panic!("not held: {other:?}"),
    }
}

fn lease_view(outcome: Outcome) -> LeaseView {
    match outcome {
        Ok(Reply::Acquired(view) | Reply::Extended(view) | Reply::Attended(view)) => view,
        other => panic!("no lease: {other:?}"),
    }
}

/// Returns a lease's remaining time in milliseconds, by the clock of `group`, which is the leader.
fn time_left_ms(group: &Group, id: LeaseId) -> u64 {
    reported_ms(&lease(group, id).unwrap())
}

/// A leader serves reads under its read lease while a voter that acknowledged the read lease
/// restarts. That voter must not help to elect another leader before the read lease expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_read_on_the_old_leader_after_a_voter_restarts_is_not_stale() {
    simulate!();
    let (mut stale, mut attempts_with_write, mut reads) = (0, 0, 0);
    for attempt in 0..15u64 {
        let mut cluster = Cluster::start(3, NodeSetup::default()).await;
        cluster.submit(put("api", 5)).await.outcome.unwrap();
        let leader = cluster.leader().await;
        cluster.wait_for_convergence().await;
        let (restarted, partitioned) = (cluster.followers(leader)[0], cluster.followers(leader)[1]);
        cluster.network.isolate(leader, [partitioned]);
        // Vary the delay, so that each attempt meets the timers at a different moment.
        tokio::time::sleep(Duration::from_millis(500 + attempt * 13)).await;
        if !cluster.group(leader).is_leader() {
            continue;
        }
        // Partition the leader from the other follower too, and restart that follower at the same
        // moment.
        cluster.kill(restarted);
        let started = Instant::now();
        cluster.network.isolate(leader, [restarted, partitioned]);
        cluster.open(restarted).await;
        // Try to write on a new leader. A read on the old leader is stale if it succeeds after that
        // write, but does not see it.
        let mut written = false;
        while started.elapsed() < Duration::from_millis(900) && !written {
            for node in [partitioned, restarted] {
                let group = cluster.group(node);
                written |= group.is_leader() && group.submit_local(put("new", 1)).await.is_ok();
            }
            if written || started.elapsed() < Duration::from_millis(250) {
                let read = cluster.group(leader).read_barrier_local().await;
                let sees_write =
                    cluster.group(leader).read(|state| state.has_resource(&name("new")));
                reads += u32::from(read.is_ok());
                stale += u32::from(written && read.is_ok() && !sees_write);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        attempts_with_write += u32::from(written);
    }

    println!("{attempts_with_write} attempts wrote, {reads} reads succeeded, {stale} were stale");
    assert!(
        attempts_with_write >= 5 && reads >= 5,
        "too little coverage: {attempts_with_write} attempts with a write, {reads} reads"
    );
    assert_eq!(stale, 0, "stale linearizable reads");
}

/// A restarted voter must not help a node that is partitioned from the leader to depose it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_voter_does_not_depose_a_healthy_leader() {
    simulate!();
    let mut cluster = Cluster::start(3, NodeSetup::default()).await;
    let leader = cluster.leader().await;
    cluster.wait_for_convergence().await;
    let (restarted, partitioned) = (cluster.followers(leader)[0], cluster.followers(leader)[1]);
    let term = cluster.group(leader).status().term;
    cluster.network.isolate(partitioned, [leader]);
    tokio::time::sleep(Duration::from_millis(400)).await;
    for _ in 0..3 {
        cluster.kill(restarted);
        cluster.open(restarted).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(
            (cluster.group(leader).is_leader(), cluster.group(leader).status().term),
            (true, term)
        );
    }
}

#[tokio::test]
async fn the_reported_time_left_never_exceeds_the_actual_time_left() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 20)).await.outcome.unwrap();
    cluster.network.set_delay(Duration::from_millis(12));

    for n in 0..4 {
        let leader = cluster.leader().await;
        for node in cluster.nodes() {
            // The commit takes one round trip, and forwarding from a follower takes another.
            let (group, sent_at) = (cluster.group(node), Instant::now());
            let held = lease_view(
                group
                    .submit(acquire_for("api", &format!("{n}-{node}"), 0, 2_000))
                    .await
                    .unwrap()
                    .outcome,
            );
            let responded_at = Instant::now();
            let (reported, actual) =
                (reported_ms(&held), time_left_ms(cluster.group(leader), held.id));
            // The leader was read slightly after the response, so add the time in between.
            let actual = actual + u64::try_from(responded_at.elapsed().as_millis()).unwrap() + 1;
            assert!(
                reported <= actual,
                "node {node}: reported {reported} ms, but {actual} ms were left"
            );
            // A follower cannot know when the leader responded, so it subtracts the duration of the
            // whole forwarded request. That duration includes the commit, which must not be
            // subtracted twice. The extra 4 ms allow for rounding, here and in three steps on the
            // way.
            let took_ms = u64::try_from((responded_at - sent_at).as_millis()).unwrap() + 4;
            assert!(
                reported + took_ms >= 2_000,
                "node {node}: reported {reported} ms after {took_ms} ms"
            );
        }
    }
}

/// A request waits on a follower that receives no entries. By the time the entries arrive, the
/// lease has been granted and has expired, and another lease holds the slot.
#[tokio::test]
async fn a_lagging_follower_never_reports_an_expired_lease_as_held() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let (leader_group, follower_group) =
        (cluster.group(leader), cluster.group(cluster.followers(leader)[0]));
    let first = acquired(leader_group, acquire_for("api", "a", 0, 30_000)).await;
    let expiring = acquired(leader_group, acquire_for("api", "b", 60_000, 1_500)).await;
    cluster.wait_for_convergence().await;
    let woken = spawn_waiter(follower_group.attach(expiring.id, 0));
    cluster.network.block_entries(follower_group.node());
    leader_group.submit_local(release(first.id)).await.unwrap().outcome.unwrap();
    // The follower's replica still has the first lease as held, but a read must see the release.
    assert!(is_held(&lease(follower_group, first.id).unwrap()));
    let read = follower_group.read_lease(first.id).await.unwrap();
    assert_eq!(read.view.unwrap().state(), LeaseState::Released);
    eventually("the lease expires", || {
        (lease(leader_group, expiring.id)?.state() == LeaseState::Expired).then_some(())
    })
    .await;
    let successor = acquired(leader_group, acquire_for("api", "c", 0, 60_000)).await;
    assert!(is_held(&successor));

    // Deliver the entries one by one, slowly enough that the test can observe each of them.
    cluster.network.set_delay(Duration::from_millis(20));
    cluster.network.unblock_entries(follower_group.node());
    within_deadline("woken", woken).await;
    let read = follower_group.read_lease(expiring.id).await.unwrap();
    assert_eq!(read.view.unwrap().state(), LeaseState::Expired);
    assert!(is_held(&follower_group.read_lease(successor.id).await.unwrap().view.unwrap()));
}

#[tokio::test]
async fn without_a_leader_no_lease_is_reported_as_held() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let held = acquired(cluster.group(leader), acquire("api", "a")).await;
    cluster.wait_for_convergence().await;
    for node in cluster.nodes() {
        cluster.network.isolate(node, cluster.followers(node));
    }

    tokio::time::sleep(Duration::from_millis(700)).await;
    for node in cluster.nodes() {
        assert_eq!(
            cluster.group(node).read_lease(held.id).await.map(|read| read.view),
            Err(SubmitError::NoQuorum)
        );
    }
}

/// A client disconnects while it waits, and its lease is granted before its retry arrives.
#[tokio::test]
async fn a_grant_to_a_disconnected_client_is_unclaimed_until_it_reattaches() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let (leader_group, follower_group) =
        (cluster.group(leader), cluster.group(cluster.followers(leader)[0]));
    let holder = acquired(leader_group, acquire("api", "a")).await;
    // Each attempt of a client has a call id: 7 for the first request, and 8 for the retry.
    let Command::Acquire(request) = acquire("api", "b") else { panic!("expected an acquire") };
    let waiter = lease_view(
        follower_group.submit(Command::Call(Call::new(request, 7))).await.unwrap().outcome,
    );
    let detach = Command::Detach(Detach { calls: vec![(waiter.id, 7)], for_good: false });
    follower_group.submit(detach.clone()).await.unwrap().outcome.unwrap();
    leader_group.submit_local(release(holder.id)).await.unwrap().outcome.unwrap();
    let read = follower_group.read_lease(waiter.id).await.unwrap();
    assert_eq!((read.call, read.claimed, is_held(&read.view.unwrap())), (7, false, true));

    let reattach = Command::Reattach(Reattach { lease: waiter.id, call: 8 });
    assert!(is_held(&lease_view(follower_group.submit(reattach).await.unwrap().outcome)));
    let read = follower_group.read_lease(waiter.id).await.unwrap();
    assert_eq!((read.call, read.claimed), (8, true));
    // A late detach of the first request does not affect the retry's claim.
    follower_group.submit(detach).await.unwrap().outcome.unwrap();
    assert!(follower_group.read_lease(waiter.id).await.unwrap().claimed);
}
