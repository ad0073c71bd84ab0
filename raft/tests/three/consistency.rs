//! Reads, lease states and remaining lease times are current on whichever node serves them.

use std::time::{Duration, Instant};

use crate::common::hub::Cluster;
use crate::common::*;
use ratequeue_limiter::{
    Call, Command, Detach, LEVEL_MAX, LeaseId, LeaseState, LeaseView, Outcome, Phase, Reattach,
    Reply,
};
use ratequeue_raft::{Group, SubmitError};

async fn three() -> Cluster {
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
fn told(view: &LeaseView) -> u64 {
    match &view.phase {
        Phase::Held(grant) => grant.expires_in_ms,
        other @ (Phase::Waiting(_) | Phase::Ended(_)) => panic!("not held: {other:?}"),
    }
}

fn view(outcome: Outcome) -> LeaseView {
    match outcome {
        Ok(Reply::Acquired(view) | Reply::Extended(view) | Reply::Attended(view)) => view,
        other => panic!("no lease: {other:?}"),
    }
}

/// Returns a lease's remaining time in milliseconds, by the clock of `group`, which is the leader.
fn left(group: &Group, id: LeaseId) -> u64 {
    told(&lease(group, id).unwrap())
}

/// A leader serves reads under its read lease while a voter that acknowledged the read lease
/// restarts. That voter must not help to elect another leader before the read lease expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_lease_read_after_a_voter_restarts_is_not_stale() {
    let (mut stale, mut written_in, mut reads) = (0, 0, 0);
    for attempt in 0..15u64 {
        let mut cluster = Cluster::start(3, NodeSetup::default()).await;
        cluster.submit(put("api", 5)).await.outcome.unwrap();
        let a = cluster.leader().await;
        cluster.wait_for_convergence().await;
        let (b, c) = (cluster.followers(a)[0], cluster.followers(a)[1]);
        cluster.hub.isolate(a, [c]);
        tokio::time::sleep(Duration::from_millis(500 + attempt * 13)).await;
        if !cluster.group(a).is_leader() {
            continue;
        }
        // Partition the leader from the other follower too, and restart that follower at the same
        // moment.
        cluster.kill(b);
        let begun = Instant::now();
        cluster.hub.isolate(a, [b, c]);
        cluster.open(b).await;
        let mut written = false;
        while begun.elapsed() < Duration::from_millis(900) && !written {
            for node in [c, b] {
                let group = cluster.group(node);
                written |= group.is_leader() && group.submit_local(put("new", 1)).await.is_ok();
            }
            if written || begun.elapsed() < Duration::from_millis(250) {
                let read = cluster.group(a).read_barrier_local().await;
                let sees = cluster.group(a).read(|state| state.has_resource(&name("new")));
                reads += u32::from(read.is_ok());
                stale += u32::from(written && read.is_ok() && !sees);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        written_in += u32::from(written);
    }

    println!("{written_in} wrote, {reads} reads were answered, {stale} of them stale");
    assert!(
        written_in >= 5 && reads >= 5,
        "too little coverage: {written_in} attempts with a write, {reads} reads"
    );
    assert_eq!(stale, 0, "stale linearizable reads");
}

/// A restarted voter must not help a node that is partitioned from the leader to depose it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_voter_does_not_depose_a_healthy_leader() {
    let mut cluster = Cluster::start(3, NodeSetup::default()).await;
    let a = cluster.leader().await;
    cluster.wait_for_convergence().await;
    let (b, c) = (cluster.followers(a)[0], cluster.followers(a)[1]);
    let term = cluster.group(a).status().term;
    cluster.hub.isolate(c, [a]);
    tokio::time::sleep(Duration::from_millis(400)).await;
    for _ in 0..3 {
        cluster.kill(b);
        cluster.open(b).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!((cluster.group(a).is_leader(), cluster.group(a).status().term), (true, term));
    }
}

#[tokio::test]
async fn the_reported_time_left_never_exceeds_the_actual_time_left() {
    let cluster = three().await;
    cluster.submit(put("api", 20)).await.outcome.unwrap();
    cluster.hub.set_delay(Duration::from_millis(12));

    for n in 0..4 {
        let leader = cluster.leader().await;
        for node in cluster.nodes() {
            // The commit takes one round trip, and forwarding from a follower takes another.
            let (group, asked) = (cluster.group(node), Instant::now());
            let held = view(
                group
                    .submit(acquire_for("api", &format!("{n}-{node}"), 0, 2_000))
                    .await
                    .unwrap()
                    .outcome,
            );
            let answered = Instant::now();
            let (told, left_then) = (told(&held), left(cluster.group(leader), held.id));
            // The leader was read slightly after the response, so add the time in between.
            let left_then = left_then + u64::try_from(answered.elapsed().as_millis()).unwrap() + 1;
            assert!(
                told <= left_then,
                "node {node}: reported {told} ms, but {left_then} ms were left"
            );
            // A follower cannot know when the leader responded, so it subtracts the duration of the
            // whole forwarded request. That duration includes the commit, which must not be
            // subtracted twice. The extra 4 ms allow for rounding, here and in three steps on the
            // way.
            let took = u64::try_from((answered - asked).as_millis()).unwrap() + 4;
            assert!(told + took >= 2_000, "node {node}: reported {told} ms after {took} ms");
        }
    }
}

/// A request waits on a follower that receives no entries. By the time the entries arrive, the
/// lease has been granted and has expired, and another lease holds the slot.
#[tokio::test]
async fn a_lagging_follower_never_reports_an_expired_lease_as_held() {
    let cluster = three().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let (l, f) = (cluster.group(leader), cluster.group(cluster.followers(leader)[0]));
    let a = acquired(l, acquire_for("api", "a", 0, 30_000)).await;
    let b = acquired(l, acquire_for("api", "b", 60_000, 1_500)).await;
    cluster.wait_for_convergence().await;
    let woken = spawn_waiter(f.attach(b.id, 0));
    cluster.hub.block_entries(f.node());
    l.submit_local(release(a.id)).await.unwrap().outcome.unwrap();
    eventually("the lease expires", || {
        (lease(l, b.id)?.state() == LeaseState::Expired).then_some(())
    })
    .await;
    let c = acquired(l, acquire_for("api", "c", 0, 60_000)).await;
    assert!(is_held(&c));

    // Deliver the entries one by one, slowly enough that the test can observe each of them.
    cluster.hub.set_delay(Duration::from_millis(20));
    cluster.hub.unblock_entries(f.node());
    within_deadline("woken", woken).await;
    let looked = f.read_lease(b.id).await.unwrap();
    assert_eq!(looked.view.unwrap().state(), LeaseState::Expired);
    assert!(is_held(&f.read_lease(c.id).await.unwrap().view.unwrap()));
}

#[tokio::test]
async fn without_a_leader_no_lease_is_reported_as_held() {
    let cluster = three().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let a = acquired(cluster.group(leader), acquire("api", "a")).await;
    cluster.wait_for_convergence().await;
    for node in cluster.nodes() {
        cluster.hub.isolate(node, cluster.followers(node));
    }

    tokio::time::sleep(Duration::from_millis(700)).await;
    for node in cluster.nodes() {
        assert_eq!(
            cluster.group(node).read_lease(a.id).await.map(|looked| looked.view),
            Err(SubmitError::NoQuorum)
        );
    }
}

/// A client disconnects while it waits, and its lease is granted before its retry arrives.
#[tokio::test]
async fn a_grant_to_a_disconnected_client_is_unclaimed_until_it_reattaches() {
    let cluster = three().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let (l, f) = (cluster.group(leader), cluster.group(cluster.followers(leader)[0]));
    let a = acquired(l, acquire("api", "a")).await;
    let Command::Acquire(asked) = acquire("api", "b") else { panic!("expected an acquire") };
    let b = view(f.submit(Command::Call(Call::new(asked, 7))).await.unwrap().outcome);
    let gone = Command::Detach(Detach { calls: vec![(b.id, 7)], for_good: false });
    f.submit(gone.clone()).await.unwrap().outcome.unwrap();
    l.submit_local(release(a.id)).await.unwrap().outcome.unwrap();
    let looked = f.read_lease(b.id).await.unwrap();
    assert_eq!((looked.call, looked.claimed, is_held(&looked.view.unwrap())), (7, false, true));

    let attend = Command::Reattach(Reattach { lease: b.id, call: 8 });
    assert!(is_held(&view(f.submit(attend).await.unwrap().outcome)));
    let looked = f.read_lease(b.id).await.unwrap();
    assert_eq!((looked.call, looked.claimed), (8, true));
    // A late detach of the first request does not affect the retry's claim.
    f.submit(gone).await.unwrap().outcome.unwrap();
    assert!(f.read_lease(b.id).await.unwrap().claimed);
}
