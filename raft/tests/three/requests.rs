//! Commands and waiting requests on the leader and on followers. Each gets exactly one response.
//!
//! `put(name, n)` creates a resource with `n` concurrency slots. `submit_local` works only on the
//! leader, while `submit` and `submit_all` forward to it. `attach` represents a client's open
//! request for a waiting lease.

use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use ratequeue_limiter::{Command, LeaseId, LimitName, Reply};
use ratequeue_raft::{Group, NodeRole, SubmitError, Woken};
use ratequeue_test_clock::{bound, simulate};
use tokio::task::unconstrained;

use super::{acquire_on_leader, start_three_nodes};
use crate::common::*;

#[tokio::test]
async fn commands_reach_all_nodes_and_only_the_leader_accepts_them_locally() {
    simulate!();
    let cluster = start_three_nodes().await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    group.submit_local(put("api", 2)).await.unwrap().outcome.unwrap();
    for n in 0..20 {
        acquired(group, acquire("api", &format!("r{n}"))).await;
    }

    group.read_barrier_local().await.unwrap();
    cluster.wait_for_convergence().await;
    for node in cluster.followers(leader) {
        let follower = cluster.group(node);
        let not_leader = SubmitError::NotLeader { leader: Some(leader) };
        assert_eq!(follower.submit_local(acquire("api", "x")).await, Err(not_leader));
        assert_eq!(follower.read_barrier_local().await, Err(not_leader));
        assert_eq!(follower.status().role, NodeRole::Follower);
    }

    let status = group.status();
    assert_eq!(status.voters.len(), 3);
    let lag = || group.status().progress.values().map(|progress| progress.lag).max();
    eventually("no lag", || (lag() == Some(0)).then_some(())).await;
}

/// Submits acquires as one batch. Returns the id of each lease, and whether it is held.
async fn acquire_batch(group: &Group, ids: &[&str]) -> Vec<(LeaseId, bool)> {
    let commands = ids.iter().map(|id| acquire("api", id)).collect();
    let results = within_deadline("the batch", group.submit_all(commands)).await;
    let views = results.into_iter().map(|result| match result.unwrap().outcome {
        Ok(Reply::Acquired(view)) => (view.id, is_held(&view)),
        other => panic!("not acquired: {other:?}"),
    });
    views.collect()
}

#[tokio::test]
async fn batched_commands_are_decided_in_order() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 3)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let (ids, other) = (["a", "b", "c", "d"], cluster.followers(leader)[0]);
    assert!(cluster.group(other).submit_all(Vec::new()).await.is_empty());

    let first = acquire_batch(cluster.group(leader), &ids).await;
    // The first three acquires take the three slots, and the fourth waits.
    assert_eq!(first.iter().map(|(_, held)| *held).collect::<Vec<_>>(), [true, true, true, false]);
    let retried = acquire_batch(cluster.group(other), &ids).await;
    assert_eq!(first, retried, "a retry on another node must return the same leases");

    // The commands of a batch are independent: a rejection does not affect the others.
    let mixed = vec![acquire("nowhere", "e"), release(first[0].0)];
    let results = cluster.group(other).submit_all(mixed).await;
    let outcomes: Vec<_> = results.into_iter().map(|result| result.unwrap().outcome).collect();
    assert!(matches!(outcomes[..], [Err(_), Ok(Reply::Released(_))]), "{outcomes:?}");
}

#[tokio::test]
async fn batched_commands_survive_the_loss_of_the_leader() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 100)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let others = cluster.followers(leader);
    let ids: Vec<_> = (0..50).map(|n| format!("r{n}")).collect();
    let ids: Vec<_> = ids.iter().map(String::as_str).collect();

    cluster.network.isolate(leader, others.clone());
    let leases = acquire_batch(cluster.group(others[0]), &ids).await;
    assert!(leases.iter().all(|(_, held)| *held));
    assert_eq!(leases, acquire_batch(cluster.group(others[1]), &ids).await);
    cluster.network.heal();
    cluster.wait_for_convergence().await;
}

#[tokio::test]
async fn a_request_on_a_follower_wakes_when_the_entry_reaches_it() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let held = acquire_on_leader(&cluster, "a").await;
    let waiting = acquire_on_leader(&cluster, "b").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let follower = cluster.group(cluster.followers(leader)[0]);
    let woken = spawn_waiter(follower.attach(waiting, 0));
    cluster.submit(release(held)).await.outcome.unwrap();
    assert_eq!(within_deadline("woken", woken).await, Woken::NoLongerWaiting);
    assert!(is_held(&lease(follower, waiting).unwrap()));
}

#[tokio::test]
async fn a_request_on_a_lagging_node_keeps_waiting_and_wakes_after_it_catches_up() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let held = acquire_on_leader(&cluster, "a").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let node = cluster.followers(leader)[0];

    let follower = cluster.group(node);
    cluster.network.block_entries(node);
    let applied = follower.submit(acquire("api", "b")).await.unwrap();
    let Ok(Reply::Acquired(waiting)) = applied.outcome else { panic!("{applied:?}") };
    let mut attachment = follower.attach(waiting.id, applied.index);

    // Wait for longer than the timeout of `wait_applied`, which must not end the request.
    let early = tokio::time::timeout(Duration::from_secs(3), attachment.ended_waiting()).await;
    assert!(early.is_err(), "the request must still be waiting: {early:?}");
    assert!(lease(follower, waiting.id).is_none(), "the follower must still lag");
    cluster.network.heal();
    cluster.submit(release(held)).await.outcome.unwrap();

    assert_eq!(within_deadline("woken", attachment.ended_waiting()).await, Woken::NoLongerWaiting);
    assert!(is_held(&lease(follower, waiting.id).unwrap()));
}

#[tokio::test]
async fn an_isolated_leader_fails_every_request_of_a_flood() {
    simulate!();
    // More commands than the 16,384 that fit in the leader's queue.
    let mut commands: Vec<_> = (0..25_000).map(|n| acquire("api", &format!("r{n}"))).collect();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let before = group.status().last_log_index;
    cluster.network.isolate(leader, cluster.followers(leader));
    let started = Instant::now();

    // Queuing the flood blocks the nodes. If the leader's lease expires meanwhile, the leader
    // proposes nothing. So one request enters the log first.
    let first = group.submit_local(commands.pop().unwrap());
    let flood = async {
        let is_logged = || (group.status().last_log_index > before).then_some(());
        eventually("the first request is in the log", is_logged).await;
        // Tokio's cooperative budget would make collecting the responses take quadratic time.
        unconstrained(join_all(commands.into_iter().map(|command| group.submit_local(command))))
            .await
    };
    let (first, responses) = within_deadline("responses", join(first, flood)).await;
    assert_eq!(first, Err(SubmitError::UnknownOutcome));
    let count =
        |error: SubmitError| responses.iter().filter(|response| **response == Err(error)).count();

    let (unknown, no_quorum, overloaded) = (
        count(SubmitError::UnknownOutcome),
        count(SubmitError::NoQuorum),
        count(SubmitError::Overloaded),
    );

    assert_eq!(unknown + no_quorum + overloaded, responses.len());
    // A second entry may be in flight. The queued requests fail for lack of a quorum, and those
    // that did not fit in the queue are rejected as overload.
    assert!(
        no_quorum > 10_000 && overloaded > 1_000,
        "unknown: {unknown}, no quorum: {no_quorum}, overloaded: {overloaded}"
    );
    assert!(started.elapsed() < bound(Duration::from_secs(5)));
}

/// Each grant lists 16 long limit names, so the replies to the batch exceed the maximum frame size
/// of the forward channel.
#[tokio::test]
async fn a_batch_with_an_oversized_reply_is_granted_once() {
    simulate!();
    let cluster = start_three_nodes().await;
    let Command::PutResource(mut wide) = put("api", 1_000) else { panic!("not a put") };
    let (_, limit) = wide.spec.limits.pop_first().unwrap();
    let named = |n| (LimitName::new(&format!("limit{n:a<27}")).unwrap(), limit.clone());
    wide.spec.limits = (0..16).map(named).collect();
    cluster.submit(Command::PutResource(wide)).await.outcome.unwrap();

    let follower = cluster.group(cluster.followers(cluster.leader().await)[0]);
    let ids: Vec<String> = (0..500).map(|n| format!("r{n}")).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    assert!(acquire_batch(follower, &ids).await.iter().all(|(_, is_held)| *is_held));
    cluster.wait_for_convergence().await;
    assert_eq!(follower.read(|state| state.leases_live()), 500);
}
