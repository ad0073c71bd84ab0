//! Every kind of replicated state survives a failover, a restart of all nodes, and a restore.
//!
//! A kind is a function in `kinds.rs`. It sets up its state through one node, and returns a
//! [`Check`] that runs after the event. To cover a new kind, write its function and add it to the
//! list in [`assert_state_survives`]. The kinds run concurrently, so each uses its own names.

mod kinds;

use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use ratequeue_test_clock::simulate;

use crate::backup::restore_from_new_backup;
use crate::cluster::{Cluster, GLOBAL, REGION, assert_success};
use crate::harness::billing::stable_day;
use crate::harness::{eventually, run};

/// The second region, which has a single node. The nodes 1 to 3 are in [`REGION`].
const FAR_REGION: &str = "us";

/// The assertions about one kind of state. As a future, it does nothing until it is awaited.
type Check = LocalBoxFuture<'static, ()>;

/// Pairs the name of each kind with its setup through `$node`.
macro_rules! kinds {
    ($node:expr; $($kind:ident),* $(,)?) => {
        [$((stringify!($kind), kinds::$kind($node.clone()).boxed_local())),*]
    };
}

/// Sets up every kind of state, runs `event` with the cluster and its API key, and checks the state.
async fn assert_state_survives(event: impl AsyncFnOnce(&mut Cluster, &str)) {
    let (mut cluster, key) = start_cluster().await;
    let node = cluster.at(cluster.follower().await).clone();
    let kinds = kinds![node;
        limits,
        leases,
        queue,
        lanes,
        pools,
        templates,
        plans,
        calendar_windows,
        pace,
        expiring_debit,
        pauses,
        bills_and_usage_rows,
        api_keys,
    ];
    let checks = run_all("setup", kinds).await;

    event(&mut cluster, &key).await;
    assert_converged(&cluster).await;
    run_all("check", checks).await;
    assert_converged(&cluster).await;
}

/// Runs one step of every kind concurrently, and names the kinds for which it fails.
async fn run_all<T>(
    step: &str,
    kinds: impl IntoIterator<Item = (&'static str, LocalBoxFuture<'static, T>)>,
) -> Vec<(&'static str, T)> {
    let (names, steps): (Vec<_>, Vec<_>) = kinds.into_iter().unzip();
    let results =
        join_all(steps.into_iter().map(|step| AssertUnwindSafe(step).catch_unwind())).await;
    let (mut passed, mut failed) = (Vec::new(), Vec::new());
    for (name, result) in names.into_iter().zip(results) {
        match result {
            Ok(value) => passed.push((name, value)),
            Err(_) => failed.push(name),
        }
    }
    assert!(failed.is_empty(), "the {step} failed for these kinds of state: {failed:?}");
    passed
}

/// Starts two regions that require API keys. The members' clients send the returned admin key.
async fn start_cluster() -> (Cluster, String) {
    stable_day().await;
    let mut cluster = Cluster::configured_in(&[(REGION, 3), (FAR_REGION, 1)]);
    cluster.global = "[global]\nround_trip_ms = 0\n".to_owned();
    cluster.write();
    let key = cluster.start_with_keys().await;
    for member in cluster.members.values_mut() {
        member.client = member.client.with_key(&key);
        let client = &member.client;
        eventually("the level is raised", async || client.is_at_max_level().await.then_some(()))
            .await;
    }
    (cluster, key)
}

async fn assert_converged(cluster: &Cluster) {
    for member in cluster.members.values() {
        member.ready().await;
    }
    cluster.assert_converged(&cluster.ids_in(REGION)).await;
    cluster.assert_converged_in(GLOBAL, &[1, 2, 3, 4]).await;
}

#[tokio::test]
async fn all_state_survives_a_failover() {
    simulate!();
    assert_state_survives(async |cluster, _| {
        for group in [REGION, GLOBAL] {
            let leader = cluster.leader_of(group).await;
            cluster.node_mut(leader).kill().await;
            // The node returns only once another one leads.
            cluster.leader_of(group).await;
            cluster.node_mut(leader).start().await;
            assert_converged(cluster).await;
        }
    })
    .await;
}

#[tokio::test]
async fn all_state_survives_a_restart_of_all_nodes() {
    simulate!();
    assert_state_survives(async |cluster, _| {
        // The killed node replays its log, and the others start from a checkpoint.
        let leader = cluster.leader().await;
        cluster.node_mut(leader).kill().await;
        cluster.leader().await;
        for member in cluster.members.values_mut().filter(|member| member.is_running()) {
            member.stop().await;
        }
        let data = cluster.node(leader).data.to_str().unwrap();
        assert_success(&run(&["verify-log", "--data", data], &[]).await);
        cluster.start().await;
    })
    .await;
}

#[tokio::test]
async fn all_state_survives_a_backup_and_a_restore() {
    simulate!();
    assert_state_survives(restore_from_new_backup).await;
}
