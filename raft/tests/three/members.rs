//! Leadership transfers and membership changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_limiter::Reply;
use ratequeue_raft::caps::{ADDRESS_BYTES_MAX, TRANSFER_TIMEOUT};
use ratequeue_raft::{Address, ChangeError, Group, NodeRole, VoterChange};
use ratequeue_storage::SpaceProbe;
use ratequeue_test_clock::simulate;
use tokio::task::JoinSet;

use super::{acquire_on_leader, start_three_nodes};
use crate::common::hub::Cluster;
use crate::common::*;

/// Submits acquires to one node until `should_stop` is set, and counts them.
async fn run_client(
    group: Group,
    name: String,
    completed: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
) {
    let mut nth = 0;
    while !should_stop.load(Ordering::SeqCst) {
        let applied = group.submit(acquire("api", &format!("{name}-{nth}"))).await;
        let outcome = applied.expect("no request may be lost").outcome;
        assert!(matches!(outcome, Ok(Reply::Acquired(_))), "{outcome:?}");
        completed.fetch_add(1, Ordering::SeqCst);
        nth += 1;
    }
}

#[tokio::test]
async fn a_leadership_transfer_loses_no_request() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.submit(put("api", 1_000_000)).await.outcome.unwrap();
    let (completed, should_stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
    let mut clients = JoinSet::new();
    for (node, nth) in cluster.nodes().into_iter().flat_map(|node| [(node, 1), (node, 2)]) {
        let group = cluster.group(node).clone();
        clients.spawn(run_client(
            group,
            format!("{node}-{nth}"),
            completed.clone(),
            should_stop.clone(),
        ));
    }

    for round in 0..3 {
        let target_count = completed.load(Ordering::SeqCst) + 100;
        within_deadline("100 more requests", async {
            while completed.load(Ordering::SeqCst) < target_count {
                tokio::task::yield_now().await;
            }
        })
        .await;
        let old_leader = cluster.leader().await;
        let target = cluster.followers(old_leader)[0];
        assert_eq!(
            cluster.group(old_leader).transfer_leadership(Some(target)).await.unwrap(),
            target
        );
        acquired(cluster.group(target), acquire("api", &format!("first-{round}"))).await;
    }

    should_stop.store(true, Ordering::SeqCst);
    while let Some(result) = clients.join_next().await {
        result.unwrap();
    }
    cluster.wait_for_convergence().await;
}

#[tokio::test]
async fn a_new_leader_can_transfer_before_its_followers_have_responded() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.wait_for_convergence().await;
    cluster.network.set_delay(Duration::from_millis(20));
    let first = cluster.leader().await;
    let [second, third] = cluster.followers(first)[..] else { panic!("not two followers") };

    let onward = async {
        eventually("the second node leads", || cluster.group(second).is_leader().then_some(()))
            .await;
        cluster.group(second).transfer_leadership(Some(third)).await
    };
    let (_, onward) = tokio::join!(cluster.group(first).transfer_leadership(Some(second)), onward);
    assert_eq!(onward, Ok(third));
}

#[tokio::test]
async fn a_leader_keeps_its_term_if_the_target_does_not_catch_up() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let (group, target) = (cluster.group(leader), cluster.followers(leader)[0]);
    cluster.network.block_entries(target);
    cluster.submit(put("api", 1)).await.outcome.unwrap();

    let term = group.status().term;
    let result = group.transfer_leadership(Some(target)).await;
    assert!(matches!(result, Err(ChangeError::NotTaken { .. })), "{result:?}");
    assert_eq!((group.is_leader(), group.status().term), (true, term));
    acquired(group, acquire("api", "after")).await;
}

#[tokio::test]
async fn a_leader_serves_again_soon_if_the_target_dies_while_entries_are_held_back() {
    simulate!();
    let cluster = start_three_nodes().await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let (group, target) = (cluster.group(leader), cluster.followers(leader)[0]);
    // The target needs about 200 ms for the first entry, and far longer for the others.
    cluster.network.set_bandwidth(target, 800);
    let first = cluster.submit(put("api", 1)).await.index;
    let dies = async {
        let further = (0..200).map(|nth| acquire("api", &format!("{nth:064}"))).collect();
        group.submit_all(further).await;
        let matched = || group.status().progress[&target].matched;
        eventually("the target has the first entry", || (matched() >= Some(first)).then_some(()))
            .await;
        cluster.network.isolate(target, cluster.nodes());
    };

    let (result, ()) = tokio::join!(biased; group.transfer_leadership(Some(target)), dies);
    let Err(ChangeError::NotTaken { within, .. }) = result else { panic!("{result:?}") };
    assert!(within < TRANSFER_TIMEOUT, "the transfer ran into its timeout: {within:?}");
    acquired(group, acquire("api", "after")).await;
}

#[tokio::test]
async fn a_transfer_without_a_target_picks_a_reachable_voter() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    let leader = cluster.leader().await;
    let others = cluster.followers(leader);
    // Let both followers catch up, so that they differ only in whether they respond.
    cluster.wait_for_convergence().await;
    cluster.kill(others[1]);
    tokio::time::sleep(Duration::from_millis(600)).await;
    let rejected = cluster.group(leader).transfer_leadership(Some(others[1])).await;
    assert!(
        matches!(&rejected, Err(ChangeError::Refused(reason)) if reason.contains("is unreachable")),
        "{rejected:?}"
    );
    assert_eq!(cluster.group(leader).transfer_leadership(None).await, Ok(others[0]));
}

#[tokio::test]
async fn a_change_of_voters_completes_after_its_request_is_dropped() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    let leader = cluster.leader().await;
    cluster.add(4).await;
    let group = cluster.group(leader).clone();
    group.add_learners([(4, Address::from("node-4"))].into()).await.unwrap();
    cluster.wait_for_convergence().await;

    let before = group.status().last_log_index.unwrap();
    // Without replication, nothing commits, so the change cannot finish before it is dropped.
    let followers = cluster.followers(leader);
    for follower in &followers {
        cluster.network.block_entries(*follower);
    }

    // Replace a voter, which takes two log entries: the joint configuration, then the final one.
    // Adding or removing a single voter would take only one.
    let (add, remove) = ([4].into(), [followers[0]].into());
    let change = group.change_voters(VoterChange { add, remove, ..VoterChange::default() });
    let first_entry = eventually("the first entry is in the log", || {
        (group.status().last_log_index.unwrap() > before).then_some(())
    });
    tokio::select! {
        result = change => panic!("the change ended before it was dropped: {result:?}"),
        () = first_entry => {}
    }

    cluster.network.heal();
    eventually("both entries are in the log", || {
        (group.status().last_log_index.unwrap() == before + 2).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_removal_that_costs_fault_tolerance_or_the_majority_is_rejected() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    let leader = cluster.leader().await;
    let others = cluster.followers(leader);
    let group = cluster.group(leader).clone();
    let without = |node| VoterChange { remove: [node].into(), ..VoterChange::default() };
    // Three voters tolerate the loss of one, and two voters tolerate none.
    let rejected = group.change_voters(without(others[0])).await;
    assert!(
        matches!(rejected, Err(ChangeError::FewerLosses { before: 1, after: 0, .. })),
        "{rejected:?}"
    );

    cluster.kill(others[1]);
    tokio::time::sleep(Duration::from_millis(600)).await;
    // `shrink` accepts the lower fault tolerance. Removing the live follower is still rejected,
    // because only one of the two remaining voters would be reachable.
    let shrink = |node| VoterChange { shrink: true, ..without(node) };
    let rejected = group.change_voters(shrink(others[0])).await;
    assert!(
        matches!(rejected, Err(ChangeError::NoMajority { answering: 1, voters: 2, .. })),
        "{rejected:?}"
    );
    assert_eq!(group.status().voters.len(), 3);
    // Removing the dead follower is allowed.
    group.change_voters(shrink(others[1])).await.unwrap();
    cluster.submit(put("api", 1)).await.outcome.unwrap();
}

#[tokio::test]
async fn an_oversized_membership_is_rejected_and_the_group_keeps_working() {
    simulate!();
    let cluster = start_three_nodes().await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let many = (10..100).map(|node| (node, Address(format!("node-{node}")))).collect();
    assert!(
        matches!(group.add_learners(many).await, Err(ChangeError::Refused(reason)) if reason.contains("64 members"))
    );
    let long = [(4, Address("a".repeat(ADDRESS_BYTES_MAX + 1)))].into();
    assert!(
        matches!(group.add_learners(long).await, Err(ChangeError::Refused(reason)) if reason.contains("640 bytes"))
    );
    cluster.submit(put("api", 1)).await.outcome.unwrap();
}

#[tokio::test]
async fn a_fourth_node_joins_by_snapshot_votes_and_leads() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 5)).await.outcome.unwrap();
    let leader = cluster.leader().await;

    for round in 0..3 {
        for n in 0..20 {
            acquire_on_leader(&cluster, &format!("{round}-{n}")).await;
        }
        cluster.group(leader).checkpoint().await.unwrap();
    }

    eventually("purged", || cluster.group(leader).status().purged).await;
    cluster.add(4).await;
    assert!(!cluster.group(4).is_formed().await);
    cluster.group(leader).add_learners([(4, Address::from("node-4"))].into()).await.unwrap();
    cluster.wait_for_convergence().await;
    assert_eq!(cluster.group(4).status().role, NodeRole::Learner);

    assert!(cluster.network.bulk_frames() > 0);
    cluster
        .group(leader)
        .change_voters(VoterChange { add: [4].into(), ..VoterChange::default() })
        .await
        .unwrap();

    assert_eq!(
        within_deadline("the transfer", cluster.group(leader).transfer_leadership(Some(4))).await,
        Ok(4)
    );
    acquired(cluster.group(4), acquire("api", "after")).await;
    cluster.wait_for_convergence().await;
    assert_eq!(cluster.group(1).status().voters.len(), 4);
}

#[tokio::test]
async fn a_leader_with_a_full_disk_transfers_leadership_to_a_voter_with_space() {
    simulate!();
    // The data directories on a full disk. They report 20 MiB free, which is below the reserve.
    let full: Arc<Mutex<Vec<PathBuf>>> = Arc::default();
    let probed = Arc::clone(&full);
    let space = SpaceProbe::new(move |path| {
        Ok(if probed.lock().iter().any(|dir| path.starts_with(dir)) { 20 << 20 } else { u64::MAX })
    });
    let cluster = Cluster::start(3, NodeSetup { space, ..NodeSetup::default() }).await;
    // Add latency, because a real network never responds instantly.
    cluster.network.set_delay(Duration::from_millis(2));
    let leader = cluster.leader().await;
    let [other, with_space] = cluster.followers(leader)[..] else {
        panic!("expected two followers")
    };

    full.lock().extend([other, leader].map(|node| cluster.dir(node)));
    eventually("leadership is transferred", || cluster.group(with_space).is_leader().then_some(()))
        .await;
}

#[tokio::test]
async fn a_transfer_to_the_leader_has_no_effect() {
    simulate!();
    for size in [1, 3] {
        let cluster = Cluster::start(size, NodeSetup::default()).await;
        let leader = cluster.leader().await;
        let group = cluster.group(leader);
        assert_eq!(group.transfer_leadership(Some(leader)).await, Ok(leader));
        within_deadline("a write", group.submit_local(put("api", 1)))
            .await
            .unwrap()
            .outcome
            .unwrap();
    }
}
