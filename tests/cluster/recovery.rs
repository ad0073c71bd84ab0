//! Recovery from the permanent loss of a majority or of a region.

use std::fs;
use std::process::Output;

use futures::future::join_all;
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::cluster::{Cluster, GLOBAL, REGION, assert_failure, assert_success, stderr, stdout};
use crate::harness::{ApiResponse, Client, concurrency, eventually, run};
use crate::regions::local_regions;

const TTL_MS: u64 = 600_000;

/// Runs a command with the cluster file.
async fn cli(cluster: &Cluster, args: &[&str]) -> Output {
    run(&[args, &["--cluster", cluster.file.to_str().unwrap()]].concat(), &[]).await
}

fn temp_path(cluster: &Cluster, name: &str) -> String {
    cluster.test_dir().path().join(name).to_str().unwrap().to_owned()
}

/// Runs `backup` on the data directories of these nodes.
async fn back_up_offline(cluster: &Cluster, ids: &[u64], to: &str, flags: &[&str]) -> Output {
    let data = ids.iter().flat_map(|id| ["--data", cluster.node(*id).data.to_str().unwrap()]);
    let args: Vec<&str> = ["backup", "--to", to].into_iter().chain(data).collect();
    run(&[&args, flags].concat(), &[]).await
}

/// Replaces every data directory with the backup, and bootstraps the new cluster. Returns the
/// output of the last `restore`.
async fn restore(cluster: &mut Cluster, backup: &str) -> Output {
    let mut last = None;
    for member in cluster.members.values() {
        if member.data.exists() {
            fs::remove_dir_all(&member.data).unwrap();
        }
        let (id, data) = (member.id.to_string(), member.data.to_str().unwrap());
        let output =
            cli(cluster, &["restore", "--from", backup, "--id", &id, "--data", data]).await;
        assert_success(&output);
        last = Some(output);
    }
    cluster.start().await;
    cluster.init().await;
    last.unwrap()
}

async fn create(client: &Client, name: &str, placement: &str, slots: u64) {
    let resource = json!({"placement": placement, "limits": concurrency(slots)});
    client.put(&format!("/v1/resources/{name}"), resource).await.is(201);
}

/// Acquires a lease that outlasts the test.
async fn hold(client: &Client, name: &str) -> ApiResponse {
    client.granted(name, json!({"ttl_ms": TTL_MS})).await
}

/// Returns the name, placement and limits of every resource.
async fn resources(client: &Client) -> Vec<[Value; 3]> {
    let listed = client.get("/v1/resources").await;
    let items = listed.is(200).body["items"].as_array().unwrap();
    items.iter().map(|item| ["name", "placement", "limits"].map(|key| item[key].clone())).collect()
}

async fn assert_held(client: &Client, leases: &[ApiResponse]) {
    for lease in leases {
        let current = client.lease(&lease.id()).await;
        assert_eq!(current.is(200).str("state"), "held");
        assert_eq!(current.u64("fencing_token"), lease.u64("fencing_token"));
    }
}

#[tokio::test]
async fn a_cluster_is_restored_from_the_data_directory_of_its_last_node() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    // The backup has a key, which the restarted nodes would otherwise require.
    cluster.members.values_mut().for_each(|member| member.args.push("--auth=off".to_owned()));
    let (client, backup) = (cluster.at(1).clone(), temp_path(&cluster, "last.rqb"));
    for (name, placement, slots) in [("pool", REGION, 400), ("one", REGION, 1), ("all", GLOBAL, 9)]
    {
        create(&client, name, placement, slots).await;
    }
    // Hold enough leases that the backup needs more than one frame for their records.
    let mut held = join_all((0..300).map(|_| hold(&client, "pool"))).await;
    held.extend([hold(&client, "all").await, hold(&client, "one").await]);
    let before = resources(&client).await;
    let key = json!({"name": "operator", "scopes": [{"action": "cluster"}]});
    client.post("/v1/keys", key).await.is(201);
    for group in [REGION, GLOBAL] {
        cluster.assert_converged_in(group, &[1, 2, 3]).await;
    }

    // Node 3, whose directory will be the only one left, misses the last two grants.
    cluster.node_mut(3).kill().await;
    let retrying = cluster.client();
    let mut missed_grants = Vec::new();
    for name in ["pool", "all"] {
        missed_grants.push(retrying.request(name).acquire().await.unwrap());
    }
    for id in [1, 2] {
        cluster.node_mut(id).kill().await;
    }
    // In any order of the directories, the backup takes the newest log. Its regional group has 302
    // leases: 300 of `pool`, the lease of `one`, and the grant of `pool` that node 3 missed.
    for ids in [[3, 1, 2], [2, 1, 3]] {
        assert_success(&back_up_offline(&cluster, &ids, &backup, &[]).await);
        let contents = assert_success(&run(&["verify", "--backup", &backup], &[]).await);
        assert!(
            contents.contains("2 resources, 302 leases"),
            "the backup must use the newest log: {contents}"
        );
    }
    for id in [1, 2] {
        fs::remove_dir_all(&cluster.node(id).data).unwrap();
    }

    cluster.node_mut(3).start().await;
    // Without a quorum, `doctor` and `backup` point to an offline backup, which needs a stopped
    // node.
    let diagnosis = stdout(&cli(&cluster, &["doctor"]).await);
    assert!(diagnosis.contains("ratequeue backup --data DIR"), "{diagnosis}");
    assert!(!diagnosis.contains("replace-node"), "{diagnosis}");
    assert_failure(
        &cli(&cluster, &["backup", "--to", &backup]).await,
        1,
        &["no quorum", "--data DIR"],
    );
    assert_failure(
        &back_up_offline(&cluster, &[3], &backup, &[]).await,
        78,
        &["Stop that process"],
    );

    cluster.node_mut(3).stop().await;
    let output = back_up_offline(&cluster, &[3], &backup, &[]).await;
    assert!(assert_success(&output).contains("groups eu global"), "{output:?}");
    assert!(stderr(&output).contains("newest entries may be missing"), "{output:?}");
    let restored = restore(&mut cluster, &backup).await;
    assert!(stdout(&restored).contains("operator"), "restore must list API keys: {restored:?}");

    assert_eq!(resources(&client).await, before);
    assert_held(&client, &held).await;
    client.acquire("one", json!({})).await.is(429);
    for lost in &missed_grants {
        client.lease(&lost.id).await.problem(404, "lease-not-found");
        let token = hold(&client, &lost.resource).await.u64("fencing_token");
        assert!(token > lost.fencing_token.unwrap(), "{token} after {lost:?}");
    }
}

#[tokio::test]
async fn a_backup_leaves_out_a_lost_region_only_when_asked() {
    simulate!();
    let mut cluster = local_regions(&[("eu", 1), ("us", 1), ("ap", 1)]).await;
    let (client, backup) = (cluster.at(1).clone(), temp_path(&cluster, "partial.rqb"));
    let mut held = Vec::new();
    for placement in ["eu", "us", GLOBAL, "ap"] {
        create(&client, placement, placement, 2).await;
        held.push(hold(&client, placement).await);
    }
    let lost = held.pop().unwrap();
    cluster.assert_converged_in(GLOBAL, &[1, 2, 3]).await;
    let top = run(&["top", "--once", "--url", &client.url()], &[]).await;
    assert!(stderr(&top).contains("Not shown: resources in ap, us"), "{top:?}");

    cluster.node_mut(3).kill().await;
    eventually("the global group serves requests again", async || {
        client.get("/v1/resources/global").await.is_success().then_some(())
    })
    .await;
    assert_failure(
        &cli(&cluster, &["backup", "--to", &backup]).await,
        1,
        &["ap", "--allow-partial"],
    );
    assert!(!fs::exists(&backup).unwrap());
    let output = cli(&cluster, &["backup", "--to", &backup, "--allow-partial", "--json"]).await;
    let summary: Value = serde_json::from_str(&assert_success(&output)).unwrap();
    assert_eq!(summary["groups"], json!(["eu", "us", "global"]));
    assert_eq!(summary["missing_regions"], json!(["ap"]));
    assert!(stderr(&output).contains("lacks the resources and leases of region ap"), "{output:?}");

    for id in [1, 2] {
        cluster.node_mut(id).kill().await;
    }
    // An offline backup follows the same rule.
    let offline = temp_path(&cluster, "offline.rqb");
    let output = back_up_offline(&cluster, &[1, 2], &offline, &[]).await;
    assert_failure(&output, 1, &["group ap", "--allow-partial"]);
    let output = back_up_offline(&cluster, &[1, 2], &offline, &["--allow-partial"]).await;
    assert!(assert_success(&output).contains("groups eu us global (without ap)"), "{output:?}");
    // With node 3's directory, the backup is complete. A directory may be listed twice.
    let output = back_up_offline(&cluster, &[1, 2, 3, 1], &offline, &[]).await;
    assert!(assert_success(&output).contains("groups ap eu us global,"), "{output:?}");

    let restored = restore(&mut cluster, &backup).await;
    assert!(stderr(&restored).contains("lacks region ap"), "{restored:?}");
    assert_held(&client, &held).await;
    client.get("/v1/resources/ap").await.is(404);
    // Each node has submitted the record of the restore, and still reports it once from the log.
    eventually("the restore is recorded", async || {
        let mut files = cluster.members.values().map(|it| it.data.join("lost-days.json"));
        files.all(|file| !file.exists()).then_some(())
    })
    .await;
    cluster.node_mut(1).kill().await;
    cluster.node_mut(1).start().await;
    cluster.node(1).ready().await;
    eventually("the global group serves requests again", async || {
        client.get("/v1/resources/global").await.is_success().then_some(())
    })
    .await;
    let gaps = ["region ap was removed", "the cluster was restored"];
    client.get("/v1/usage?from=2020-01-01").await.warns(&gaps);
    create(&client, "ap", "ap", 2).await;
    assert!(hold(&client, "ap").await.u64("fencing_token") > lost.u64("fencing_token"));
}

#[tokio::test]
async fn an_offline_backup_needs_a_region_without_resources_too() {
    simulate!();
    let mut cluster = local_regions(&[("eu", 1), ("us", 1), ("ap", 1)]).await;
    assert_success(&cluster.cli(&["remove-node", "--id", "3", "--shrink"]).await);
    cluster.assert_converged_in(GLOBAL, &[1, 2]).await;
    for id in [1, 2, 3] {
        cluster.node_mut(id).kill().await;
    }

    // Nothing but its own directory shows whether `us` has usage rows.
    let to = temp_path(&cluster, "offline.rqb");
    assert_failure(
        &back_up_offline(&cluster, &[1], &to, &[]).await,
        1,
        &["group us", "--allow-partial"],
    );
    let partial = back_up_offline(&cluster, &[1], &to, &["--allow-partial"]).await;
    assert!(assert_success(&partial).contains("groups eu global (without us)"), "{partial:?}");
    // The removed region is not missing.
    let whole = back_up_offline(&cluster, &[1, 2], &to, &[]).await;
    assert!(assert_success(&whole).contains("groups eu us global,"), "{whole:?}");
}
