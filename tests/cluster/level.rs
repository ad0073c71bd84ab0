//! Mixed-version clusters, which run at the highest feature level that all members support.

use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::json;

use crate::cluster::{Cluster, GLOBAL, REGION, assert_failure, assert_success};
use crate::harness::billing::weekly;
use crate::harness::{LEVEL, concurrency, eventually, sleep_until};

/// The node that simulates the previous release.
const OLD_NODE: u64 = 3;
const PREVIOUS: u32 = ratequeue_limiter::LEVEL_SERVED_MIN;

async fn level_at(cluster: &Cluster, id: u64) -> u64 {
    let view = cluster.at(id).get("/v1/cluster").await;
    view.is(200).body["groups"][REGION]["feature_level"].as_u64().unwrap()
}

#[tokio::test]
async fn the_level_rises_once_the_last_member_supports_it() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    cluster.node_mut(OLD_NODE).level_max = Some(PREVIOUS);
    cluster.start().await;
    cluster.init().await;
    // Every node serves clients, whichever version leads.
    cluster.at(1).create("r", concurrency(1)).await;
    for leader in [OLD_NODE, 1] {
        assert_success(&cluster.cli(&["transfer-leader", "--to", &leader.to_string()]).await);
        for (acquirer, releaser) in [(1, 2), (2, OLD_NODE), (OLD_NODE, 1)] {
            let held = cluster.at(acquirer).granted("r", json!({})).await.id();
            cluster.at(releaser).release(&held).await.is(200);
        }
    }
    for id in [1, 2, OLD_NODE] {
        assert_eq!(level_at(&cluster, id).await, u64::from(PREVIOUS), "node {id}");
    }
    cluster.assert_converged(&[1, 2, OLD_NODE]).await;

    // Starting the newer version is enough to raise the level. No command is needed.
    cluster.node_mut(OLD_NODE).stop().await;
    cluster.node_mut(OLD_NODE).level_max = None;
    cluster.node_mut(OLD_NODE).start().await;
    for id in [1, 2, OLD_NODE] {
        eventually(&format!("the level rises at node {id}"), || async {
            (level_at(&cluster, id).await == LEVEL).then_some(())
        })
        .await;
    }
    let is_raised = || async { (levels_at(&cluster, OLD_NODE).await == [LEVEL; 2]).then_some(()) };
    eventually("both levels have risen", is_raised).await;
    cluster.assert_converged(&[1, 2, OLD_NODE]).await;

    // A rollback is now impossible: the older version reports the unsupported level and exits
    // before it does anything.
    cluster.node_mut(OLD_NODE).stop().await;
    cluster.node_mut(OLD_NODE).level_max = Some(PREVIOUS);
    cluster.node_mut(OLD_NODE).spawn();
    assert_eq!(cluster.node_mut(OLD_NODE).wait_for_exit().await.code(), Some(78));
    assert!(
        cluster.node(OLD_NODE).stderr().contains("feature level"),
        "{}",
        cluster.node(OLD_NODE).stderr()
    );
    cluster.node_mut(OLD_NODE).level_max = None;
    cluster.node_mut(OLD_NODE).start().await;
    cluster.node(OLD_NODE).ready().await;
    cluster.assert_converged(&[1, 2, OLD_NODE]).await;
}

/// Node 4 tries to join with an older version, and then a member is rolled back to that version.
#[tokio::test]
async fn a_node_that_does_not_support_the_level_cannot_join_or_restart() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    eventually("the level rises", || async {
        (level_at(&cluster, 1).await == LEVEL).then_some(())
    })
    .await;
    cluster.configure_node(4).level_max = Some(PREVIOUS);
    cluster.node_mut(4).start().await;
    let message = assert_failure(
        &cluster.cli(&["add-node", "--id", "4"]).await,
        1,
        &[&format!("node 4 supports only feature level {PREVIOUS}")],
    );
    assert!(message.contains("install the version that the others run"), "{message}");
    let view = cluster.at(1).get("/v1/cluster").await.is(200).body.clone();
    assert_eq!((&view["changes"], &view["groups"]["global"]["learners"]), (&json!([]), &json!([])));

    // A member that is rolled back to the older version exits before it applies anything.
    cluster.node_mut(OLD_NODE).stop().await;
    cluster.node_mut(OLD_NODE).level_max = Some(PREVIOUS);
    cluster.node_mut(OLD_NODE).spawn();
    assert_eq!(cluster.node_mut(OLD_NODE).wait_for_exit().await.code(), Some(78));
    let log = cluster.node(OLD_NODE).stderr();
    assert!(log.contains("start it without --feature-level-max"), "{log}");
    cluster.node_mut(OLD_NODE).level_max = None;
    cluster.node_mut(OLD_NODE).start().await;
    cluster.assert_converged(&[1, 2, 3]).await;
}

/// Returns the levels of a node's region and of the global group.
async fn levels_at(cluster: &Cluster, id: u64) -> [u64; 2] {
    let view = cluster.at(id).get("/v1/cluster").await;
    [cluster.region_of(id), GLOBAL]
        .map(|group| view.is(200).body["groups"][group]["feature_level"].as_u64().unwrap())
}

#[tokio::test]
async fn a_node_of_a_new_cluster_is_ready_only_once_the_level_is_raised() {
    simulate!();
    // Node 4 is a learner of the global group, and joins it last.
    for level_max in [None, Some(PREVIOUS)] {
        let mut cluster = Cluster::configured(4);
        cluster.node_mut(4).level_max = level_max;
        cluster.start().await;
        let cluster = &cluster;
        let probes = [1, 2, 3, 4].map(async |id| {
            cluster.node(id).ready().await;
            let level = level_max.map_or(LEVEL, u64::from);
            assert_eq!(levels_at(cluster, id).await, [level; 2], "node {id}");
        });
        tokio::join!(cluster.init(), futures::future::join_all(probes));
    }
}

#[tokio::test]
async fn an_upgraded_region_can_be_rolled_back_while_another_is_not_upgraded() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[("eu", 1), ("us", 1)]);
    cluster.members.values_mut().for_each(|member| member.level_max = Some(PREVIOUS));
    cluster.start().await;
    cluster.init().await;
    let restart = async |cluster: &mut Cluster, id, level_max| {
        cluster.node_mut(id).stop().await;
        cluster.node_mut(id).level_max = level_max;
        cluster.node_mut(id).start().await;
        cluster.node(id).ready().await;
    };

    // Upgrade only the EU node, and allow time for a raise. Its region must stay at its level, so
    // that the node can be rolled back.
    restart(&mut cluster, 1, None).await;
    sleep_until(Instant::now() + Duration::from_millis(1_500)).await;
    assert_eq!(levels_at(&cluster, 1).await, [u64::from(PREVIOUS); 2]);
    restart(&mut cluster, 1, Some(PREVIOUS)).await;

    for id in [1, 2] {
        restart(&mut cluster, id, None).await;
    }
    for id in [1, 2] {
        let is_raised = || async { (levels_at(&cluster, id).await == [LEVEL; 2]).then_some(()) };
        eventually("the levels rise", is_raised).await;
    }
}

#[tokio::test]
async fn edits_keep_caps_at_the_previous_level_and_mean_the_same_after_the_rise() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    cluster.node_mut(OLD_NODE).level_max = Some(PREVIOUS);
    cluster.start().await;
    cluster.init().await;
    assert_eq!(level_at(&cluster, 1).await, u64::from(PREVIOUS));
    let client = cluster.at(1).clone();
    let paths = ["templates/tenants", "resources/tenant:big", "resources/model"];
    let paths = paths.map(|path| format!("/v1/{path}"));
    let [tenants, big, model] = &paths;
    client.define("tenants", json!({"match": "tenant:*", "limits": weekly(1)})).await;
    client.patch(big, json!({"limits": {"cap": {"quota": 2}}})).await.is(200);
    client.define("model", json!({"limits": concurrency(8), "budgets": ["tenant:{lane}"]})).await;

    let put = client.put(model, json!({"limits": concurrency(9)})).await;
    assert_eq!(put.is(200).body["budgets"], json!(["tenant:{lane}"]));
    for lane in ["acme", "big"] {
        client.granted("model", json!({"lane": lane})).await;
    }
    let slots = json!({"match": "tenant:*", "limits": concurrency(1)});
    client.put(tenants, slots).await.problem(409, "template-conflict");
    client.delete("/v1/resources/tenant:acme").await.problem(409, "usage-would-be-lost");
    let read = async || {
        let mut definitions = Vec::new();
        for path in &paths {
            let response = client.send_with_retry(Method::GET, path, &[], None).await;
            definitions.push(response.is(200).body.clone());
        }
        definitions
    };
    let before = read().await;

    cluster.node_mut(OLD_NODE).stop().await;
    cluster.node_mut(OLD_NODE).level_max = None;
    cluster.node_mut(OLD_NODE).start().await;
    eventually("the level rises", async || client.is_at_max_level().await.then_some(())).await;
    assert_eq!(read().await, before);
    client.granted("model", json!({"lane": "big"})).await;
    for lane in ["acme", "big"] {
        let rejected = client.acquire("model", json!({"lane": lane})).await;
        assert_eq!(rejected.is(429).str("budget"), format!("tenant:{lane}"));
    }
    // The override still follows its template.
    client.patch(tenants, json!({"usage_days": 7})).await.is(200);
    assert_eq!(client.get(big).await.is(200).body["usage_days"], 7);
    cluster.assert_converged(&[1, 2, OLD_NODE]).await;
}
