//! Takes a backup under load, destroys every node, and restores a new cluster from the backup.

use std::collections::BTreeMap;
use std::fs;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::{Cluster, GLOBAL, assert_success};
use crate::harness::{ApiResponse, Client, concurrency, eventually, run};
use crate::turn::Turn;

const US: &str = "us";
const EU: &str = "eu";
/// The name and placement of each resource.
const PLACES: [(&str, &str); 3] = [("here", EU), ("there", US), ("everywhere", GLOBAL)];
/// The number of leases per resource that are held across the backup.
const HELD: usize = 5;

/// Runs a command with the cluster file and an API key.
async fn cli(cluster: &Cluster, key: &str, args: &[&str]) -> Output {
    let file = cluster.file.to_str().unwrap();
    run(&[args, &["--cluster", file]].concat(), &[("RATEQUEUE_API_KEY", key)]).await
}

pub async fn restore(cluster: &Cluster, id: u64, backup: &str) -> Output {
    let (id_text, data) = (id.to_string(), cluster.node(id).data.to_str().unwrap().to_owned());
    let args = ["restore", "--from", backup, "--id", &id_text, "--data", &data];
    cli(cluster, "", &args).await
}

async fn hold(admin: &Client) -> Vec<ApiResponse> {
    let mut held = Vec::new();
    for (name, _) in PLACES {
        for _ in 0..HELD {
            held.push(admin.granted(name, json!({"ttl_ms": 600_000})).await);
        }
    }
    held
}

/// Starts workers that acquire and release until the flag is cleared. Each worker returns its
/// highest fencing token.
fn callers(admin: &Client) -> (Arc<AtomicBool>, JoinSet<u64>) {
    let (on, mut callers) = (Arc::new(AtomicBool::new(true)), JoinSet::new());
    for _ in 0..8 {
        let (on, admin) = (Arc::clone(&on), admin.clone());
        callers.spawn(async move {
            let mut highest = 0;
            while on.load(Ordering::SeqCst) {
                let lease = admin.granted("busy", json!({"wait_ms": 10_000})).await;
                highest = highest.max(lease.u64("fencing_token"));
                admin.release(&lease.id()).await.is(200);
            }
            highest
        });
    }
    (on, callers)
}

/// Returns the configured limits of each resource.
async fn limits(admin: &Client) -> BTreeMap<String, Value> {
    let mut limits = BTreeMap::new();
    for (name, _) in PLACES {
        let seen = admin.get(&format!("/v1/resources/{name}")).await;
        limits.insert(name.to_owned(), seen.is(200).body["limits"].clone());
    }
    limits
}

/// The leases and fencing tokens that were issued before the cluster was destroyed.
struct Given {
    /// The leases that are in the backup.
    held: Vec<ApiResponse>,
    /// The leases that were granted after the backup.
    late: Vec<ApiResponse>,
    /// The highest fencing token.
    highest: u64,
}

impl Given {
    /// Asserts that a restored cluster has exactly the backup's leases, and reuses no fencing token
    /// or log index.
    async fn assert_restored(&mut self, admin: &Client) {
        for lease in &self.held {
            let now = admin.lease(&lease.id()).await;
            assert_eq!(now.is(200).str("state"), "held");
            assert_eq!(now.u64("fencing_token"), lease.u64("fencing_token"));
        }
        for lease in &self.late {
            let gone = admin.release(&lease.id()).await;
            gone.problem(404, "lease-not-found").assert_detail(&["backup", "restored"]);
        }

        let before = self.held.iter().chain(&self.late).map(ApiResponse::log_index).max().unwrap();
        self.late = hold(admin).await;
        for lease in &self.late {
            assert!(lease.u64("fencing_token") > self.highest);
            assert!(lease.log_index() > before);
        }
        let tokens = self.late.iter().map(|lease| lease.u64("fencing_token"));
        self.highest = tokens.max().unwrap();
        admin.release(&self.held[0].id()).await.is(200);
    }
}

pub async fn lose_everything(cluster: &mut Cluster) {
    for member in cluster.members.values_mut() {
        member.kill().await;
        fs::remove_dir_all(&member.data).unwrap();
    }
}

/// Bootstraps a new cluster from a backup. First checks that `init` fails unless every node was
/// restored from it.
async fn found_from(cluster: &mut Cluster, key: &str, file: &str) {
    let ids: Vec<u64> = cluster.members.keys().copied().collect();
    let (last, others) = ids.split_last().unwrap();
    for id in others {
        let said = assert_success(&restore(cluster, *id, file).await);
        for words in ["cluster init", "administrator", "ratequeue key revoke"] {
            assert!(said.contains(words), "{said}");
        }
    }
    cluster.start().await;
    let refused = cli(cluster, key, &["cluster", "init"]).await;
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && said.contains("[4] were not"), "{said}");
    cluster.node_mut(*last).kill().await;
    assert_success(&restore(cluster, *last, file).await);
    cluster.node_mut(*last).start().await;
    // No API key is needed: the backup's keys take effect only after the bootstrap.
    assert_success(&cluster.cli(&["init"]).await);
}

/// Kills and restarts every node, to check that the restored data is intact on disk.
async fn start_again(cluster: &mut Cluster) {
    for member in cluster.members.values_mut() {
        member.kill().await;
        let data = member.data.to_str().unwrap();
        let said = assert_success(&run(&["verify", "--data", data], &[]).await);
        assert_eq!(said.matches("  ok  ").count(), 8, "{said}");
    }
    cluster.start().await;
    for member in cluster.members.values() {
        member.ready().await;
    }
}

#[tokio::test]
async fn a_destroyed_cluster_is_restored_from_its_backup() {
    let _turn = Turn::shared();
    let mut cluster = Cluster::configured_in(&[(EU, 3), (US, 1)]);
    cluster.global = "[global]\nround_trip_ms = 0\n".to_owned();
    cluster.write();
    let key = cluster.start_with_keys().await;
    let admin = cluster.at(1).with_key(&key);
    for (name, placement) in PLACES {
        let limits = concurrency(100 + u64::try_from(name.len()).unwrap());
        let resource = json!({"placement": placement, "limits": limits});
        admin.put(&format!("/v1/resources/{name}"), resource).await.is(201);
    }
    admin.create("busy", concurrency(4)).await;
    let (held, before) = (hold(&admin).await, limits(&admin).await);

    let (on, mut working) = callers(&admin);
    let file = cluster.tree().path().join("all.rqb");
    let file = file.to_str().unwrap();
    let said = assert_success(&cli(&cluster, &key, &["backup", "--to", file]).await);
    assert!(said.contains("groups eu us global"), "{said}");
    on.store(false, Ordering::SeqCst);
    let mut highest = 0;
    while let Some(caller) = working.join_next().await {
        highest = highest.max(caller.unwrap());
    }
    let late = hold(&admin).await;
    let tokens = late.iter().map(|lease| lease.u64("fencing_token"));
    let highest = tokens.fold(highest, u64::max);

    let mut given = Given { held, late, highest };
    // The second round is like a real restore after a drill: it must not reuse the tokens that the
    // first restored cluster issued either.
    for _ in 0..2 {
        lose_everything(&mut cluster).await;
        found_from(&mut cluster, &key, file).await;
        start_again(&mut cluster).await;
        let admin = cluster.at(1).with_key(&key);
        assert_eq!(limits(&admin).await, before);
        given.assert_restored(&admin).await;
    }

    // A node that joins later has neither the backup nor a log that starts from it.
    cluster.configure_node_in(EU, 5).start().await;
    assert_success(&cli(&cluster, &key, &["cluster", "add-node", "--id", "5"]).await);
    let digest = |node: u64| {
        let client = cluster.at(node).with_key(&key);
        async move { client.get("/v1/cluster").await.is(200).body["groups"][EU].clone() }
    };
    eventually("node 5 has the same state as node 1", || async {
        let (one, five) = (digest(1).await, digest(5).await);
        (one["digest"] == five["digest"] && one["applied_index"] == five["applied_index"])
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_restored_node_cannot_rejoin_a_running_cluster() {
    let _turn = Turn::shared();
    let mut cluster = Cluster::formed(3).await;
    let file = cluster.tree().path().join("all.rqb");
    let file = file.to_str().unwrap();
    assert_success(&cli(&cluster, "", &["backup", "--to", file]).await);

    cluster.node_mut(2).kill().await;
    let refused = restore(&cluster, 2, file).await;
    assert_eq!(refused.status.code(), Some(78), "the data directory is not empty");
    fs::remove_dir_all(&cluster.node(2).data).unwrap();
    assert_success(&restore(&cluster, 2, file).await);
    cluster.node_mut(2).start().await;
    let refused = cluster.cli(&["init"]).await;
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && said.contains("replace-node"), "{said}");
    assert!(cluster.at(2).get("/v1/cluster").await.is(200).body["cluster_id"].is_null());

    let said = assert_success(&run(&["verify", "--backup", file], &[]).await);
    assert_eq!(said.matches("  ok  ").count(), 3, "{said}");
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
    assert_eq!(run(&["verify", "--backup", file], &[]).await.status.code(), Some(1));
    cluster.node_mut(2).kill().await;
    fs::remove_dir_all(&cluster.node(2).data).unwrap();
    assert_eq!(restore(&cluster, 2, file).await.status.code(), Some(78), "the backup is corrupt");
}
