//! Adds and removes regions and nodes, which changes both a regional group and the global group.

use std::collections::BTreeSet;

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use super::{AP, EU, US, local_regions};
use crate::cluster::{Cluster, GLOBAL, assert_failure, assert_success, stdout};
use crate::harness::{concurrency, eventually};
use crate::load::{Limits, Load};

/// Returns the global group's `voters` or `learners`, as node `at` reports them.
async fn global_members(cluster: &Cluster, at: u64, field: &str) -> BTreeSet<u64> {
    let group =
        cluster.at(at).get("/v1/cluster").await.is(200).body["groups"][GLOBAL][field].clone();
    group.as_array().unwrap().iter().map(|id| id.as_u64().unwrap()).collect()
}

/// Waits until node `at` reports these voters and learners for the global group.
async fn wait_for_global_members(cluster: &Cluster, at: u64, voters: &[u64], learners: &[u64]) {
    let expected: [BTreeSet<u64>; 2] =
        [voters.iter().copied().collect(), learners.iter().copied().collect()];
    eventually(&format!("node {at} reports the voters and learners {expected:?}"), || async {
        let found = [
            global_members(cluster, at, "voters").await,
            global_members(cluster, at, "learners").await,
        ];
        (found == expected).then_some(())
    })
    .await;
}

/// Waits until node `at` reports a region as unreachable.
async fn wait_until_unreachable(cluster: &Cluster, at: u64, region: &str) {
    eventually("the region is reported as unreachable", || async {
        let body = cluster.at(at).get("/v1/cluster").await.is(200).body.clone();
        (body["regions"][region]["reachable"] == false).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_region_is_added_to_a_running_cluster() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[(EU, 3)]);
    cluster.start().await;
    cluster.init().await;
    wait_for_global_members(&cluster, 1, &[1, 2, 3], &[]).await;
    let limits = Limits { slots: 5, rate: 50, window: std::time::Duration::from_millis(50) };
    cluster.at(1).create("work", limits.json()).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", 8);
    load.wait_for_grants(20).await;

    // A distant region needs longer election timeouts, which every node must restart to adopt.
    // The default `round_trip_ms` is 0 for one region, and 150 for several.
    cluster.configure_node_in(US, 4).start().await;
    assert_failure(
        &cluster.cli(&["add-node", "--id", "4"]).await,
        1,
        &["[4]", "150 ms", "with 0 ms", "restart every node"],
    );
    for id in [1, 2, 3] {
        cluster.node_mut(id).stop().await;
        cluster.node_mut(id).start().await;
        cluster.node(id).ready().await;
    }

    let in_us = json!({"placement": US, "limits": concurrency(1)});
    cluster.at(1).put("/v1/resources/early", in_us.clone()).await.problem(422, "invalid-resource");
    for id in [4, 5, 6] {
        if id != 4 {
            cluster.configure_node_in(US, id).start().await;
        }
        cluster.at(id).get("/readyz").await.problem(503, "no-quorum");
        let output = assert_success(&cluster.cli(&["add-node", "--id", &id.to_string()]).await);
        assert!(output.contains(&format!("node {id} votes in group {US} now")), "{output}");
        cluster.node(id).ready().await;
        if id == 4 {
            // The new node takes over node 3's vote, which is allowed only because the group still
            // tolerates one failure.
            wait_for_global_members(&cluster, 1, &[1, 2, 4], &[3]).await;
        }
        // Repeating the command changes nothing.
        assert_success(&cluster.cli(&["add-node", "--id", &id.to_string()]).await);
    }
    // By the cluster file's rule, each of two regions has two global voters.
    for node in 1..=6 {
        wait_for_global_members(&cluster, node, &[1, 2, 4, 5], &[3, 6]).await;
    }
    assert_eq!(cluster.groups_of(US).await[&4]["voters"], json!([4, 5, 6]));
    cluster.at(2).put("/v1/resources/early", in_us).await.is(201);
    let lease = cluster.at(3).granted("early", json!({})).await.id();
    assert!(lease.starts_with("us-east-1."), "{lease}");
    cluster.at(6).granted("work", json!({"wait_ms": 60_000})).await;
    assert_success(&cluster.cli(&["init"]).await);
    let table = assert_success(&cluster.cli(&["status"]).await);
    assert!(table.starts_with("REGION") && table.contains(US), "{table}");
    load.wait_for_grants(20).await;
    let history = load.stop().await;
    history.assert_no_failures();
    history.assert_within_limits(limits);
    cluster.assert_converged_in(GLOBAL, &[1, 2, 3, 4, 5, 6]).await;
}

#[tokio::test]
async fn a_lost_voter_of_both_groups_is_replaced() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 3), (US, 1), (AP, 1)]).await;
    wait_for_global_members(&cluster, 2, &[1, 4, 5], &[2, 3]).await;
    cluster
        .at(4)
        .put("/v1/resources/g", json!({"placement": GLOBAL, "limits": concurrency(2)}))
        .await
        .is(201);
    let lease = cluster.at(2).granted("g", json!({"ttl_ms": 600_000})).await.id();

    cluster.node_mut(1).kill().await;
    cluster.configure_node_in(EU, 6).start().await;
    assert_success(&cluster.cli(&["replace-node", "--id", "1", "--with", "6"]).await);
    for node in 2..=6 {
        // The region's next node becomes a voter, and the lost node is removed.
        wait_for_global_members(&cluster, node, &[2, 4, 5], &[3, 6]).await;
        assert_eq!(cluster.at(node).lease(&lease).await.is(200).str("state"), "held");
    }
    assert_success(&cluster.cli(&["remove-node", "--shrink", "--id", "6"]).await);
    wait_for_global_members(&cluster, 4, &[2, 4, 5], &[3]).await;
    cluster.node_mut(6).kill().await;
    assert_eq!(cluster.at(2).group().await["voters"], json!([2, 3]));
    // The last voter of a region cannot be removed while the region has resources.
    cluster.at(5).create_in("theirs", AP, concurrency(1)).await;
    assert_failure(
        &cluster.cli(&["remove-node", "--id", "5"]).await,
        1,
        &["node 5 is the only voter", "resources live"],
    );

    // An unreachable region must not be treated as new, or it would get a second group.
    cluster.node_mut(5).kill().await;
    wait_until_unreachable(&cluster, 4, AP).await;
    // A name is not reserved for a region that cannot create the resource.
    let definition = json!({"placement": AP, "limits": concurrency(1)});
    cluster.at(4).put("/v1/resources/free", definition).await.problem(503, "no-quorum");
    cluster.at(4).create_in("free", US, concurrency(1)).await;
    cluster.configure_node_in(AP, 7).start().await;
    assert_failure(
        &cluster.cli(&["add-node", "--id", "7"]).await,
        1,
        &["region ap-south-1 has nodes already", "bring them back"],
    );
    cluster
        .at(4)
        .put("/v1/resources/theirs", json!({"limits": concurrency(1)}))
        .await
        .problem(503, "no-quorum");
    cluster.node_mut(5).start().await;
    cluster.node(5).ready().await;
    assert_success(&cluster.cli(&["add-node", "--id", "7"]).await);
    eventually("the region has a second voter", || async {
        (cluster.at(7).group().await["voters"] == json!([5, 7])).then_some(())
    })
    .await;
}

/// Asserts that a region whose only node is unreachable gets no second group, whatever the cluster
/// file says, because the original group may return.
async fn assert_no_second_group(cluster: &mut Cluster) {
    cluster.configure_node_in(AP, 4).start().await;
    assert_failure(
        &cluster.cli(&["add-node", "--id", "4"]).await,
        1,
        &["region ap-south-1 has nodes already ([3])"],
    );
    wait_for_global_members(cluster, 1, &[1, 2, 3], &[]).await;
    cluster.remove_from_file(3);
    assert_failure(
        &cluster.cli(&["add-node", "--id", "4"]).await,
        1,
        &["region ap-south-1 has nodes already ([3])"],
    );
    assert_failure(&cluster.cli(&["init"]).await, 1, &["ap-south-1 are not part of it"]);
    wait_for_global_members(cluster, 1, &[1, 2, 3], &[]).await;
}

/// Asserts that a removed region's name can be reused only once every resource name that was
/// placed in it, here `a` and `b`, has been recreated elsewhere. `token` is a fencing token of `a`
/// from the removed region.
async fn assert_region_is_reusable_once_names_are_free(cluster: &mut Cluster, token: u64) {
    cluster.remove_from_file(3);
    cluster.configure_node_in(AP, 5).start().await;
    assert_failure(
        &cluster.cli(&["add-node", "--id", "5"]).await,
        1,
        &["region ap-south-1 was removed", "a new name"],
    );
    cluster.at(1).create_in("a", EU, concurrency(1)).await;
    let next = cluster.at(2).granted("a", json!({})).await.u64("fencing_token");

    assert!(next > token, "fencing token {next} must exceed {token}");
    cluster
        .at(2)
        .put("/v1/resources/b", json!({"placement": GLOBAL, "limits": concurrency(1)}))
        .await
        .is(201);
    assert_success(&cluster.cli(&["add-node", "--id", "5"]).await);
    cluster
        .at(1)
        .put("/v1/resources/c", json!({"placement": AP, "limits": concurrency(1)}))
        .await
        .is(201);
    cluster.at(2).granted("c", json!({})).await;
}

#[tokio::test]
async fn removing_a_lost_region_frees_its_resource_names() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    for name in ["a", "b"] {
        cluster
            .at(1)
            .put(
                &format!("/v1/resources/{name}"),
                json!({"placement": AP, "limits": concurrency(1)}),
            )
            .await
            .is(201);
    }
    let token = cluster.at(1).granted("a", json!({})).await.u64("fencing_token");
    cluster.node_mut(3).kill().await;
    wait_until_unreachable(&cluster, 1, AP).await;
    // The region has no reachable leader, and the response must not name another node instead.
    let undecided = cluster.at(1).acquire("a", json!({})).await;
    undecided.problem(503, "no-quorum");
    assert_eq!(undecided.header("ratequeue-leader"), None);
    let batch = json!({"items": [{"resource": "a"}, {"resource": "a"}]});
    let undecided = cluster.at(1).post("/v1/acquire:batch", batch).await;
    assert_eq!(undecided.is(200).body["items"][1]["code"], "no-quorum");
    assert_eq!(undecided.header("ratequeue-leader"), None);
    // A keyed deletion of an unknown name must not depend on the lost region.
    let keyed = cluster
        .at(1)
        .request(Method::DELETE, "/v1/resources/never", &[("idempotency-key", "k")], None)
        .await;
    keyed.problem(404, "resource-not-found");

    assert_no_second_group(&mut cluster).await;
    cluster.remove_from_file(4);
    cluster.node_mut(4).kill().await;
    cluster.configure_node_in(AP, 3);
    assert_failure(&cluster.cli(&["status"]).await, 1, &[]);
    // The node may only be down temporarily, so discarding its region's resources needs `--shrink`.
    let expected = ["is the last node of region ap-south-1", "bring it back", "--shrink"];
    let removal = ["remove-node", "--id", "3", "--discard-usage", "--shrink"];
    assert_failure(&cluster.cli(&removal[..4]).await, 1, &expected);
    let output = assert_success(&cluster.cli(&removal).await);
    assert!(output.contains("node 3 is not a member of the cluster"), "{output}");
    for node in [1, 2] {
        wait_for_global_members(&cluster, node, &[1, 2], &[]).await;
    }
    for name in ["a", "b"] {
        cluster.at(2).acquire(name, json!({})).await.problem(404, "resource-not-found");
    }
    cluster.at(2).get("/v1/usage").await.warns(&["region ap-south-1 was removed"]);
    assert_region_is_reusable_once_names_are_free(&mut cluster, token).await;
}

/// A node is removed while its region is unreachable. The region applies the removal when it
/// returns.
#[tokio::test]
async fn a_returning_region_applies_a_removal_that_it_missed() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 3), (AP, 1)]).await;
    let definition = json!({"placement": US, "limits": concurrency(1)});
    cluster.at(1).put("/v1/resources/theirs", definition).await.is(201);
    let lease = cluster.at(2).granted("theirs", json!({"ttl_ms": 600_000})).await.id();
    for id in [2, 3, 4] {
        cluster.node_mut(id).kill().await;
    }
    wait_until_unreachable(&cluster, 1, US).await;

    // The region may return with only the other two voters, and would then tolerate no failure.
    let expected = [US, "voters [2, 3]", "tolerate the loss of 0", "--shrink"];
    assert_failure(&cluster.cli(&["remove-node", "--id", "4"]).await, 1, &expected);
    assert_success(&cluster.cli(&["remove-node", "--id", "4", "--shrink"]).await);
    // No node can join the region until the others have returned or have been removed.
    cluster.configure_node_in(US, 6).start().await;
    let expected =
        ["bring them back", "lost permanently", "`ratequeue cluster remove-node --id N`"];
    assert_failure(&cluster.cli(&["add-node", "--id", "6"]).await, 1, &expected);
    cluster.node_mut(6).kill().await;
    cluster.remove_from_file(6);

    for id in [2, 3, 4] {
        cluster.node_mut(id).start().await;
    }
    eventually("the removed node is no longer a voter", || async {
        let groups = cluster.groups_of(US).await;
        [2, 3]
            .iter()
            .all(|id| groups.get(id).is_some_and(|group| group["voters"] == json!([2, 3])))
            .then_some(())
    })
    .await;
    cluster.node_mut(4).kill().await;
    assert_eq!(cluster.at(3).lease(&lease).await.is(200).str("state"), "held");
    cluster.at(2).create_in("goes-on", US, concurrency(1)).await;
}

#[tokio::test]
async fn drain_moves_the_global_leader_and_status_shows_a_lost_region() {
    simulate!();
    let mut cluster = super::nine_nodes().await;
    let leader = cluster.leader_of(GLOBAL).await;
    let output = assert_success(&cluster.cli(&["drain", "--id", &leader.to_string()]).await);
    assert!(output.contains("leads group global"), "{output}");
    assert_ne!(cluster.leader_of(GLOBAL).await, leader);
    let moved = assert_success(
        &cluster.cli(&["transfer-leader", "--group", GLOBAL, "--to", &leader.to_string()]).await,
    );
    assert!(moved.contains(&format!("node {leader} now leads group global")), "{moved}");
    assert_failure(
        &cluster.cli(&["transfer-leader"]).await,
        2,
        &["--group must be one of", GLOBAL, AP],
    );

    for id in cluster.ids_in(AP) {
        cluster.node_mut(id).kill().await;
    }
    let reachable = |body: &Value, region: &str| body["regions"][region]["reachable"].clone();
    for node in [1, 4] {
        eventually("the region is reported as unreachable", || async {
            let body = cluster.at(node).get("/v1/cluster").await.is(200).body.clone();
            (reachable(&body, AP) == false
                && reachable(&body, EU) == true
                && reachable(&body, US) == true)
                .then_some(())
        })
        .await;
    }
    let status = cluster.cli(&["status"]).await;
    assert_eq!(status.status.code(), Some(1));
    let table = stdout(&status);
    let row = table.lines().find(|line| line.starts_with(AP)).unwrap();
    let cells: Vec<&str> = row.split_whitespace().collect();
    // The columns are the region, its health, its nodes, the nodes that are up, its leader, and the
    // regions that cannot reach it.
    assert_eq!(cells, [AP, "lost", "3", "0", "-", "eu-west-1,", "us-east-1"], "{table}");
}

#[tokio::test]
async fn slow_fencing_tokens_keep_rising_after_a_second_region_is_lost() {
    simulate!();
    let mut cluster = local_regions(&[("a", 1), ("b", 1), ("c", 1), ("d", 1)]).await;
    let lose = async |cluster: &mut Cluster, id| {
        let (region, text) = (cluster.region_of(id).to_owned(), format!("{id}"));
        cluster.node_mut(id).kill().await;
        wait_until_unreachable(cluster, 3, &region).await;
        let removal = ["remove-node", "--shrink", "--discard-usage", "--id", &text];
        assert_success(&cluster.cli(&removal).await);
    };
    cluster.at(1).create_in("y", "a", concurrency(9)).await;
    cluster.at(2).create_in("x", "b", concurrency(9)).await;

    // Recreating `y` in region b raises that region's fencing token counter, which `x` also uses.
    lose(&mut cluster, 1).await;
    cluster.at(2).create_in("y", "b", concurrency(9)).await;
    let before = cluster.at(2).granted("x", json!({})).await.u64("fencing_token");

    lose(&mut cluster, 2).await;
    cluster.at(3).create_in("x", "c", concurrency(9)).await;
    let after = cluster.at(3).granted("x", json!({})).await.u64("fencing_token");
    assert!(after > before, "fencing token {after} must exceed {before}");
}
