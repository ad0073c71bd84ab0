//! A cluster without requests or live leases writes nothing, in any of its groups.

use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::cluster::{Cluster, GLOBAL, REGION};
use crate::harness::{concurrency, eventually, sleep_until};

/// Longer than any of the leader's periodic timers, such as its 5 s tick.
const MEASUREMENT_TIME: Duration = Duration::from_secs(6);

/// Returns one field from every node's view of both groups.
async fn field_of_all_views(cluster: &Cluster, field: &str) -> Vec<Value> {
    let groups = [cluster.groups_of(REGION).await, cluster.groups_of(GLOBAL).await];
    groups.iter().flat_map(|views| views.values()).map(|view| view[field].clone()).collect()
}

#[tokio::test]
async fn an_idle_cluster_writes_nothing() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    cluster.at(1).create("r", concurrency(2)).await;
    let released = cluster.at(2).granted("r", json!({})).await.id();
    cluster.at(3).release(&released).await.is(200);

    // A busy machine may cause an election, which writes an entry.
    let (before, after) = eventually("a measurement without an election", || async {
        let terms = field_of_all_views(&cluster, "term").await;
        for group in [REGION, GLOBAL] {
            cluster.assert_converged_in(group, &[1, 2, 3]).await;
        }
        let before = field_of_all_views(&cluster, "last_log_index").await;
        sleep_until(Instant::now() + MEASUREMENT_TIME).await;
        let after = field_of_all_views(&cluster, "last_log_index").await;
        (field_of_all_views(&cluster, "term").await == terms).then_some((before, after))
    })
    .await;
    // Three nodes report two groups each.
    assert!(before.len() == 6 && before.iter().all(Value::is_u64), "{before:?}");
    assert_eq!(after, before);
}
