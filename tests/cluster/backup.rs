//! Takes a backup under load, destroys every node, and restores a new cluster from the backup.

use std::collections::BTreeMap;
use std::fs;
use std::process::Output;

use ratequeue_api::client;
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::cluster::{CLIENT_TIMEOUT, Cluster, GLOBAL, assert_success};
use crate::harness::{ApiResponse, Client, concurrency, eventually, run};
use crate::load::Load;

const US: &str = "us";
const EU: &str = "eu";
/// The name and placement of each resource.
const RESOURCES: [(&str, &str); 3] = [("here", EU), ("there", US), ("everywhere", GLOBAL)];
/// The number of leases per resource that are held across the backup.
const LEASES_PER_RESOURCE: usize = 5;

/// Runs a command with the cluster file and an API key.
async fn cli(cluster: &Cluster, key: &str, args: &[&str]) -> Output {
    let file = cluster.file.to_str().unwrap();
    run(&[args, &["--cluster", file]].concat(), &[("RATEQUEUE_API_KEY", key)]).await
}

/// Runs `ratequeue restore` into the data directory of node `id`.
async fn restore(cluster: &Cluster, id: u64, backup: &str) -> Output {
    let (id_text, data) = (id.to_string(), cluster.node(id).data.to_str().unwrap().to_owned());
    let args = ["restore", "--from", backup, "--id", &id_text, "--data", &data];
    cli(cluster, "", &args).await
}

/// Acquires long leases on every resource.
async fn acquire_leases(admin: &Client) -> Vec<ApiResponse> {
    let mut leases = Vec::new();
    for (name, _) in RESOURCES {
        for _ in 0..LEASES_PER_RESOURCE {
            leases.push(admin.granted(name, json!({"ttl_ms": 600_000})).await);
        }
    }
    leases
}

/// Returns the configured limits of each resource.
async fn limits(admin: &Client) -> BTreeMap<String, Value> {
    let mut limits = BTreeMap::new();
    for (name, _) in RESOURCES {
        let resource = admin.get(&format!("/v1/resources/{name}")).await;
        limits.insert(name.to_owned(), resource.is(200).body["limits"].clone());
    }
    limits
}

/// The leases and fencing tokens that were issued before the cluster was destroyed.
struct Issued {
    /// The leases that are in the backup.
    in_backup: Vec<ApiResponse>,
    /// The leases that were granted after the backup.
    after_backup: Vec<ApiResponse>,
    /// The highest fencing token.
    highest_token: u64,
}

impl Issued {
    /// Asserts that a restored cluster has exactly the backup's leases, and reuses no fencing token
    /// or log index.
    async fn assert_restored(&mut self, admin: &Client) {
        for lease in &self.in_backup {
            let current = admin.lease(&lease.id()).await;
            assert_eq!(current.is(200).str("state"), "held");
            assert_eq!(current.u64("fencing_token"), lease.u64("fencing_token"));
        }
        for lease in &self.after_backup {
            let response = admin.release(&lease.id()).await;
            response.problem(404, "lease-not-found").assert_detail(&["backup", "restored"]);
        }

        let before = self
            .in_backup
            .iter()
            .chain(&self.after_backup)
            .map(ApiResponse::log_index)
            .max()
            .unwrap();
        self.after_backup = acquire_leases(admin).await;
        for lease in &self.after_backup {
            assert!(lease.u64("fencing_token") > self.highest_token);
            assert!(lease.log_index() > before);
        }
        let tokens = self.after_backup.iter().map(|lease| lease.u64("fencing_token"));
        self.highest_token = tokens.max().unwrap();
        admin.release(&self.in_backup[0].id()).await.is(200);
    }
}

/// Kills every node and deletes its data directory.
async fn lose_everything(cluster: &mut Cluster) {
    for member in cluster.members.values_mut() {
        member.kill().await;
        fs::remove_dir_all(&member.data).unwrap();
    }
}

/// Takes a backup, destroys every node, and bootstraps a new cluster from the backup. `key` is empty
/// for a cluster without API keys.
pub async fn restore_from_new_backup(cluster: &mut Cluster, key: &str) {
    let file = cluster.test_dir().path().join("all.rqb");
    let file = file.to_str().unwrap();
    assert_success(&cli(cluster, key, &["backup", "--to", file]).await);
    lose_everything(cluster).await;
    for id in cluster.members.keys() {
        assert_success(&restore(cluster, *id, file).await);
    }
    cluster.start().await;
    cluster.init().await;
}

/// Bootstraps a new cluster from a backup. First checks that `init` fails unless every node was
/// restored from it.
async fn bootstrap_from_backup(cluster: &mut Cluster, key: &str, file: &str) {
    let ids: Vec<u64> = cluster.members.keys().copied().collect();
    let (last, others) = ids.split_last().unwrap();
    for id in others {
        let output = assert_success(&restore(cluster, *id, file).await);
        for expected in ["cluster init", "administrator", "ratequeue key revoke"] {
            assert!(output.contains(expected), "{output}");
        }
    }
    cluster.start().await;
    let rejected = cli(cluster, key, &["cluster", "init"]).await;
    let output = String::from_utf8_lossy(&rejected.stderr);
    // Node 4, the last node, has not been restored yet.
    assert!(!rejected.status.success() && output.contains("[4] were not"), "{output}");
    cluster.node_mut(*last).kill().await;
    assert_success(&restore(cluster, *last, file).await);
    cluster.node_mut(*last).start().await;
    // No API key is needed: the backup's keys take effect only after the bootstrap.
    assert_success(&cluster.cli(&["init"]).await);
}

/// Kills and restarts every node, to check that the restored data is intact on disk.
async fn verify_and_restart(cluster: &mut Cluster) {
    for member in cluster.members.values_mut() {
        member.kill().await;
        let data = member.data.to_str().unwrap();
        let output = assert_success(&run(&["verify", "--data", data], &[]).await);
        // Two groups with four parts each: two checkpoints, the log and the state.
        assert_eq!(output.matches("  ok  ").count(), 8, "{output}");
    }
    cluster.start().await;
    for member in cluster.members.values() {
        member.ready().await;
    }
}

#[tokio::test]
async fn a_destroyed_cluster_is_restored_from_its_backup() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[(EU, 3), (US, 1)]);
    cluster.global = "[global]\nround_trip_ms = 0\n".to_owned();
    cluster.write();
    let key = cluster.start_with_keys().await;
    let admin = cluster.at(1).with_key(&key);
    for (name, placement) in RESOURCES {
        // Give each resource a different quota.
        let limits = concurrency(100 + u64::try_from(name.len()).unwrap());
        let resource = json!({"placement": placement, "limits": limits});
        admin.put(&format!("/v1/resources/{name}"), resource).await.is(201);
    }
    admin.create_in("busy", EU, concurrency(4)).await;
    let (in_backup, before) = (acquire_leases(&admin).await, limits(&admin).await);

    let client = client::Client::new(&admin.url(), key.parse().ok(), CLIENT_TIMEOUT).unwrap();
    let load = Load::with_client(client, "busy", 8);
    load.wait_for_grants(8).await;
    let file = cluster.test_dir().path().join("all.rqb");
    let file = file.to_str().unwrap();
    let output = assert_success(&cli(&cluster, &key, &["backup", "--to", file]).await);
    assert!(output.contains("groups eu us global"), "{output}");
    let history = load.stop().await;
    history.assert_no_failures();
    let after_backup = acquire_leases(&admin).await;
    let tokens = after_backup.iter().map(|lease| lease.u64("fencing_token"));
    let highest_token = tokens.chain(history.grants.iter().map(|grant| grant.token)).max().unwrap();

    let mut issued = Issued { in_backup, after_backup, highest_token };
    // The second round is like a real restore after a drill: it must not reuse the tokens that the
    // first restored cluster issued either.
    for _ in 0..2 {
        lose_everything(&mut cluster).await;
        bootstrap_from_backup(&mut cluster, &key, file).await;
        verify_and_restart(&mut cluster).await;
        let admin = cluster.at(1).with_key(&key);
        assert_eq!(limits(&admin).await, before);
        issued.assert_restored(&admin).await;
    }

    // A node that joins later has neither the backup nor a log that starts from it.
    cluster.configure_node_in(EU, 5).start().await;
    assert_success(&cli(&cluster, &key, &["cluster", "add-node", "--id", "5"]).await);
    let group_view = |node: u64| {
        let client = cluster.at(node).with_key(&key);
        async move { client.get("/v1/cluster").await.is(200).body["groups"][EU].clone() }
    };
    eventually("node 5 has the same state as node 1", || async {
        let (one, five) = (group_view(1).await, group_view(5).await);
        (one["digest"] == five["digest"] && one["applied_index"] == five["applied_index"])
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_restored_node_cannot_rejoin_a_running_cluster() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let file = cluster.test_dir().path().join("all.rqb");
    let file = file.to_str().unwrap();
    assert_success(&cli(&cluster, "", &["backup", "--to", file]).await);

    cluster.node_mut(2).kill().await;
    let rejected = restore(&cluster, 2, file).await;
    assert_eq!(rejected.status.code(), Some(78), "restore must reject a non-empty directory");
    fs::remove_dir_all(&cluster.node(2).data).unwrap();
    assert_success(&restore(&cluster, 2, file).await);
    cluster.node_mut(2).start().await;
    let rejected = cluster.cli(&["init"]).await;
    let output = String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success() && output.contains("replace-node"), "{output}");
    assert!(cluster.at(2).get("/v1/cluster").await.is(200).body["cluster_id"].is_null());

    // `verify` accepts the intact backup. With one bit flipped, `verify` and `restore` reject it.
    let output = assert_success(&run(&["verify", "--backup", file], &[]).await);
    // One row for each of the two groups, and one for the checksum.
    assert_eq!(output.matches("  ok  ").count(), 3, "{output}");
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
    assert_eq!(run(&["verify", "--backup", file], &[]).await.status.code(), Some(1));
    cluster.node_mut(2).kill().await;
    fs::remove_dir_all(&cluster.node(2).data).unwrap();
    assert_eq!(restore(&cluster, 2, file).await.status.code(), Some(78), "corruption not detected");
}
