//! Restores one region into a running cluster. `scripts/members/restore.py` does that under load and
//! with kills.

use std::fs;
use std::process::Output;

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::copies::{TENANTS_YAML, await_spend, cli, request};
use super::{AP, EU, US, local_regions};
use crate::cluster::{Cluster, GLOBAL, assert_failure, assert_success, stdout};
use crate::harness::{concurrency, eventually, run};

/// The only node of its region, which stays up.
const BYSTANDER: u64 = 4;
const NEW: u64 = 6;

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.test_dir().path().join(name).to_str().unwrap().to_owned()
}

async fn back_up(cluster: &Cluster) -> String {
    let (to, file) = (path(cluster, "night.rqb"), cluster.file.to_str().unwrap());
    assert_success(&run(&["backup", "--to", &to, "--cluster", file], &[]).await);
    to
}

async fn prepare(cluster: &Cluster, from: &str) -> Output {
    let (file, data) = (cluster.file.to_str().unwrap(), cluster.node(NEW).data.to_str().unwrap());
    let (id, node) = (NEW.to_string(), ["--cluster", file, "--data", data]);
    run(&[&["restore", "--region", EU, "--from", from, "--id", &id], &node[..]].concat(), &[]).await
}

async fn create(cluster: &Cluster, path: &str, placement: &str, pattern: Option<&str>) {
    let mut body = json!({"placement": placement, "limits": concurrency(1)});
    if let Some(pattern) = pattern {
        body["match"] = json!(pattern);
    }
    cluster.at(BYSTANDER).put(&format!("/v1/{path}"), body).await.is(201);
}

/// Asserts that `doctor` and the membership commands recommend the restore.
async fn assert_advice(cluster: &Cluster) {
    let advice = format!("`ratequeue restore --region {EU}`");
    eventually("doctor reports the lost majority", async || {
        stdout(&cli(cluster, BYSTANDER, "doctor").await).contains(&advice).then_some(())
    })
    .await;
    let removal = cluster.cli(&["remove-node", "--id", "2", "--shrink"]).await;
    assert_failure(&removal, 1, &["that nodes [1] still have", &advice]);
}

/// Asserts that unusable backups are rejected, and leave nothing that a node would start from.
async fn assert_bad_backups_fail(cluster: &Cluster, backup: &str) {
    let (mut bytes, corrupt) = (fs::read(backup).unwrap(), path(cluster, "corrupt.rqb"));
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&corrupt, bytes).unwrap();
    assert_failure(&prepare(cluster, &corrupt).await, 78, &["corrupt.rqb: checksum mismatch"]);

    let other = local_regions(&[(EU, 1)]).await;
    assert_failure(&prepare(cluster, &back_up(&other).await).await, 78, &["of another cluster"]);
    assert!(!cluster.node(NEW).data.join("region.rqb").exists());
}

async fn remove_old_nodes(cluster: &Cluster, next_steps: &str) {
    for id in ["1", "2", "3"] {
        let removal = ["remove-node", "--id", id, "--shrink", "--discard-usage"];
        assert!(next_steps.contains(&removal.join(" ")), "{next_steps}");
        assert_success(&cluster.cli(&removal).await);
    }
    let logs = [BYSTANDER, 5].map(|id| cluster.node(id).stderr()).concat();
    let mut removed = logs.lines().filter(|line| line.contains("removed with its region"));
    assert!(removed.any(|line| line.contains("newer")), "the log lists the region's names");
}

async fn define_resources(cluster: &Cluster) {
    let file = cluster.test_dir().file("tenants.yaml", TENANTS_YAML);
    assert_success(&cli(cluster, BYSTANDER, &format!("resource apply {}", file.display())).await);
    for name in ["busy", "paused", "moved", "deleted"] {
        create(cluster, &format!("resources/{name}"), EU, None).await;
    }
    create(cluster, "templates/changed", EU, Some("old:*")).await;
    for name in ["freed", "taken"] {
        create(cluster, &format!("templates/{name}"), EU, Some(&format!("{name}:*"))).await;
    }
    cluster.at(BYSTANDER).granted("freed:old", json!({"ttl_ms": 600_000})).await;
    assert_success(&cli(cluster, BYSTANDER, "resource pause paused").await);
}

async fn assert_old_nodes_exit(cluster: &mut Cluster) {
    // These two are a majority of the old group.
    for id in [1, 2] {
        cluster.node_mut(id).spawn();
    }
    for id in [1, 2] {
        assert_eq!(cluster.node_mut(id).wait_for_exit().await.code(), Some(78));
        assert!(cluster.node(id).stderr().contains("was restored without it"));
    }
}

#[tokio::test]
async fn a_region_returns_from_an_old_backup() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 3), (US, 1), (AP, 1)]).await;
    let client = cluster.at(BYSTANDER).clone();
    define_resources(&cluster).await;
    let held = client.granted("busy", json!({"ttl_ms": 600_000})).await.id();
    request(&client, "eu").await.is(200);
    let waiter = client.waiting("busy", json!({})).await.id();
    let backup = back_up(&cluster).await;

    client.delete("/v1/resources/deleted").await.is(204);
    client.delete("/v1/templates/changed").await.is(204);
    create(&cluster, "templates/changed", EU, Some("new:*")).await;
    create(&cluster, "resources/newer", EU, None).await;
    let token = request(&client, "eu").await.is(200).u64("fencing_token");
    await_spend(&client, 2).await;

    for id in [2, 3] {
        cluster.node_mut(id).kill().await;
    }
    assert_advice(&cluster).await;
    cluster.configure_node_in(EU, NEW);
    assert_bad_backups_fail(&cluster, &backup).await;
    assert_failure(&prepare(&cluster, &backup).await, 1, &["nodes [1]", "still respond"]);
    cluster.node_mut(1).kill().await;
    let of_killed_attempt = cluster.node(NEW).data.join("region.rqb.1.tmp");
    fs::write(&of_killed_attempt, "partial").unwrap();
    let next_steps = assert_success(&prepare(&cluster, &backup).await);
    assert!(!of_killed_attempt.exists());
    assert!(next_steps.contains("usage since that backup is lost"), "{next_steps}");

    // The new node has the backup's group from here on, but must not serve it.
    let add = ["add-node", "--id", "6"];
    cluster.node_mut(NEW).start().await;
    assert_failure(&cluster.cli(&add).await, 1, &["has nodes already ([1, 2, 3])"]);
    cluster.at(NEW).acquire("moved", json!({})).await.is(503);
    remove_old_nodes(&cluster, &next_steps).await;
    for name in ["moved", "freed:new", "taken:new"] {
        create(&cluster, &format!("resources/{name}"), US, None).await;
    }
    client.delete("/v1/resources/freed:new").await.is(204);
    let pool = client.post("/v1/acquire", json!({"any_of": ["moved", "busy"]})).await;
    pool.problem(422, "placement-mismatch");
    client.granted("moved", json!({"ttl_ms": 600_000})).await;

    cluster.node_mut(1).start().await;
    assert_failure(&cluster.cli(&add).await, 1, &["old nodes [1]", "still respond"]);
    cluster.node_mut(1).kill().await;
    let conflict = format!("taken:new in {US}");
    assert_failure(&cluster.cli(&add).await, 1, &[&conflict, "--drop-template taken"]);
    let result =
        assert_success(&cluster.cli(&[&add[..], &["--drop-template", "taken"]].concat()).await);
    assert!(result.contains("recreated elsewhere: template taken, deleted, moved\n"), "{result}");
    assert!(result.contains("after the backup: template changed, template freed\n"), "{result}");
    assert!(result.contains("newer than the backup: newer\n"), "{result}");

    let restored = cluster.at(NEW).clone();
    for name in ["moved", "freed:old"] {
        restored.acquire(name, json!({"wait_ms": 0})).await.is(429);
    }
    for name in ["deleted", "newer", "new:a", "taken:a"] {
        restored.acquire(name, json!({})).await.is(404);
    }
    restored.granted("old:a", json!({})).await;
    create(&cluster, "resources/newer", EU, None).await;
    restored.acquire("paused", json!({"wait_ms": 0})).await.is(429);
    assert_eq!(restored.lease(&held).await.is(200).str("state"), "held");
    assert_eq!(restored.lease(&waiter).await.str("state"), "cancelled");
    assert!(request(&restored, "eu").await.is(200).u64("fencing_token") > token);
    await_spend(&client, 3).await;
    let usage = client.get("/v1/usage?period=month").await;
    usage.warns(&[&format!("region {EU} was restored from a backup of 20")]);
    assert_eq!(usage.body["items"][0]["leases"], 2, "the request after the backup is lost");

    assert_old_nodes_exit(&mut cluster).await;
    cluster.assert_converged_in(GLOBAL, &[BYSTANDER, 5, NEW]).await;
}

#[tokio::test]
async fn a_restore_stops_rather_than_drop_a_template_and_lists_those_that_return() {
    simulate!();
    let mut cluster = local_regions(&[(US, 2), (EU, 1), (AP, 1)]).await;
    let (client, names) =
        (cluster.at(BYSTANDER).clone(), ["deleted", "kept", "renamed", "tenants"]);
    for name in names {
        create(&cluster, &format!("templates/{name}"), EU, Some(&format!("{name}:*"))).await;
    }
    create(&cluster, "templates/plan", EU, None).await;
    for name in ["kept:a", "tenants:a"] {
        client.granted(name, json!({"ttl_ms": 600_000})).await;
    }
    let backup = back_up(&cluster).await;
    for name in ["deleted", "plan", "renamed"] {
        client.delete(&format!("/v1/templates/{name}")).await.is(204);
    }
    create(&cluster, "templates/newer", EU, Some("renamed:*")).await;

    cluster.node_mut(3).kill().await;
    cluster.configure_node_in(EU, NEW);
    assert_success(&prepare(&cluster, &backup).await);
    cluster.node_mut(NEW).start().await;
    assert_success(
        &cluster.cli(&["remove-node", "--id", "3", "--shrink", "--discard-usage"]).await,
    );
    let newcomers = ["resources/tenants:b", "resources/tenants:c"];
    for path in newcomers {
        create(&cluster, path, US, None).await;
    }

    // Giving up another template does not help.
    let add = ["add-node", "--id", "6"];
    let stopped = cluster.cli(&[&add[..], &["--drop-template", "kept"]].concat()).await;
    assert_failure(&stopped, 1, &["template tenants", "tenants:b in", "tenants:c in"]);
    cluster.at(NEW).acquire("kept:a", json!({})).await.is(503);
    for path in newcomers {
        client.delete(&format!("/v1/{path}")).await.is(204);
    }

    let result = assert_success(&cluster.cli(&add).await);
    let returned =
        "after the backup: template deleted, template plan, template renamed, template tenants\n";
    assert!(result.contains(returned) && !result.contains("recreated elsewhere"), "{result}");
    assert!(result.contains("newer than the backup: template newer\n"), "{result}");
    for name in ["kept:a", "tenants:a"] {
        client.acquire(name, json!({"wait_ms": 0})).await.is(429);
    }
    client.get("/v1/templates/plan").await.is(200);
    for name in ["deleted:a", "renamed:a"] {
        cluster.at(NEW).granted(name, json!({})).await;
    }
}

#[tokio::test]
async fn nightly_a_cluster_of_two_regions_needs_the_whole_restore() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let backup = back_up(&cluster).await;
    cluster.configure_node_in(EU, NEW);
    let whole = "the whole cluster must be restored: stop all nodes";
    assert_failure(&prepare(&cluster, &backup).await, 1, &["no majority without region", whole]);
    cluster.node_mut(1).kill().await;
    assert_failure(&prepare(&cluster, &backup).await, 1, &[whole]);
}

#[tokio::test]
async fn the_only_node_of_a_region_can_be_replaced() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    cluster.at(1).define("kept", json!({"placement": EU, "limits": concurrency(1)})).await;
    let lease = cluster.at(1).granted("kept", json!({"ttl_ms": 600_000})).await.id();
    cluster.configure_node_in(EU, NEW).start().await;
    assert_success(&cluster.cli(&["replace-node", "--id", "1", "--with", "6"]).await);
    cluster.node_mut(1).kill().await;
    assert_eq!(cluster.at(NEW).lease(&lease).await.is(200).str("state"), "held");
}
