//! API keys in a cluster. A new key is valid on every node at once, and a revoked key is rejected
//! by every node that has learned of the revocation.

use std::fs;

use ratequeue_test_clock::simulate;
use serde_json::json;

use crate::cluster::{Cluster, assert_success};
use crate::harness::{ApiResponse, Client, eventually};
use crate::network::Network;

async fn create_reader_key(admin: &Client) -> ApiResponse {
    let scopes = json!([{"action": "read"}]);
    let created = admin.post("/v1/keys", json!({"name": "reader", "scopes": scopes})).await;
    created.is(201);
    created
}

/// Waits until a node has applied every acknowledged key change. Listing the keys succeeds only
/// once the node has done so.
pub async fn catch_up(admin: &Client) {
    let is_listed = || async { (admin.get("/v1/keys").await.status == 200).then_some(()) };
    eventually("the keys are listed", is_listed).await;
}

#[tokio::test]
async fn a_revoked_key_stays_valid_only_on_a_partitioned_node() {
    simulate!();
    let Some((network, mut cluster)) = Network::with_three_nodes() else { return };
    let key = cluster.start_with_keys().await;
    let admin = |id| cluster.at(id).with_key(&key);
    cluster.at(1).get("/v1/resources").await.problem(401, "unauthenticated");
    let again = cluster.cli(&["init"]).await;
    assert!(!again.status.success(), "repeating init without an API key must fail");

    // A key that is created at any node is valid at all nodes at once.
    let mut last = None;
    for id in 1..=3 {
        let created = create_reader_key(&admin(id)).await;
        for other in 1..=3 {
            let reader = cluster.at(other).with_key(created.str("key"));
            reader.get("/v1/keys/self").await.is(200);
        }
        last = Some(created);
    }

    let created = last.unwrap();
    let reader = |id| cluster.at(id).with_key(created.str("key"));
    // Revoke the last key while node 3 is partitioned.
    network.cut(3);
    eventually("the key is revoked", || async {
        // If a response was lost, the retry gets 404 because the key is already revoked.
        let revoked = admin(1).delete(&format!("/v1/keys/{}", created.str("id"))).await;
        [204, 404].contains(&revoked.status).then_some(())
    })
    .await;
    for id in [1, 2] {
        catch_up(&admin(id)).await;
        reader(id).get("/v1/keys/self").await.problem(401, "unauthenticated");
    }
    reader(3).get("/v1/keys/self").await.is(200);

    network.heal();
    eventually("node 3 rejects the revoked key", || async {
        (reader(3).get("/v1/keys/self").await.status == 401).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_follower_that_revokes_a_key_rejects_it_in_the_next_request() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let key = cluster.start_with_keys().await;
    // At least two of the nodes are followers.
    for node in (1..=3).cycle().take(60).map(|id| cluster.at(id)) {
        let admin = node.with_key(&key);
        let created = create_reader_key(&admin).await;
        admin.delete(&format!("/v1/keys/{}", created.str("id"))).await.is(204);
        node.with_key(created.str("key")).get("/v1/keys/self").await.is(401);
    }
}

/// Clients may be configured to proceed without a lease on 503, so a revoked or rotated key must
/// get 401 even when the node has no quorum.
#[tokio::test]
async fn invalid_keys_get_401_without_a_quorum() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let key = cluster.start_with_keys().await;
    let admin = cluster.at(1).with_key(&key);
    eventually("the level is raised", async || admin.is_at_max_level().await.then_some(())).await;
    let (revoked, rotated) = (create_reader_key(&admin).await, create_reader_key(&admin).await);
    admin.delete(&format!("/v1/keys/{}", revoked.str("id"))).await.is(204);
    let rotate = format!("/v1/keys/{}/rotate", rotated.str("id"));
    let current = admin.post(&rotate, json!({"overlap_ms": 0})).await;
    catch_up(&admin).await;

    for id in [2, 3] {
        cluster.node_mut(id).kill().await;
    }
    let status_for =
        async |key: &str| cluster.at(1).with_key(key).get("/v1/keys/self").await.status;
    // A key that the node does not know might be new, so checking it needs a quorum.
    let unknown = format!("rq_{}_{}", "0".repeat(16), "0".repeat(64));
    eventually("the quorum is lost", async || (status_for(&unknown).await == 503).then_some(()))
        .await;
    assert_eq!(status_for(revoked.str("key")).await, 401);
    assert_eq!(status_for(rotated.str("key")).await, 401);
    assert_eq!(status_for(current.str("key")).await, 200);
}

#[tokio::test]
async fn a_supplied_first_key_is_the_only_one_after_init() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let key = format!("rq_{}_{}", "a".repeat(16), "b".repeat(64));
    let flag = format!("--admin-key-file={}", cluster.test_dir().file("key", &key).display());
    for member in cluster.members.values_mut() {
        member.args.extend(["--auth=on".to_owned(), flag.clone()]);
    }
    cluster.start().await;
    let init = cluster.cli(&["init"]).await;
    assert!(!assert_success(&init).contains("rq_"), "{init:?}");

    let keys = cluster.at(2).with_key(&key).get("/v1/keys").await;
    assert_eq!(keys.is(200).body["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn a_running_cluster_gives_its_first_key_only_to_the_owner_of_a_data_directory() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    for id in 1..=3 {
        cluster.node_mut(id).stop().await;
        cluster.node_mut(id).args.push("--auth=on".to_owned());
    }
    // Without a quorum, the node cannot have created the key yet.
    cluster.node_mut(2).start().await;
    let first = json!({"name": "anyone", "scopes": [{"action": "cluster"}]});
    cluster.at(2).post("/v1/keys", first).await.problem(401, "unauthenticated");

    for id in [1, 3] {
        cluster.node_mut(id).start().await;
    }
    let saved = || {
        let files = cluster.members.values().map(|member| member.data.join("admin-key"));
        files.filter_map(|file| fs::read_to_string(file).ok()).collect::<Vec<_>>()
    };
    let key = eventually("a node has saved the key", async || saved().pop()).await;
    let admin = cluster.at(2).with_key(key.trim());
    catch_up(&admin).await;
    assert_eq!(admin.get("/v1/keys").await.body["items"].as_array().unwrap().len(), 1);
    assert_eq!(saved().len(), 1);
}

#[tokio::test]
async fn a_node_that_missed_the_first_key_requires_it_once_it_has_caught_up() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.node_mut(3).stop().await;
    let created = create_reader_key(cluster.at(1)).await;
    let anonymous = Client::new(cluster.at(3).url());
    let first_responses = async {
        let key = json!({"name": "anonymous", "scopes": [{"action": "cluster"}]});
        loop {
            let sent =
                anonymous.try_request(reqwest::Method::POST, "/v1/keys", &[], Some(key.clone()));
            match sent.await {
                Ok(response) if response.status != 503 => return response,
                Ok(_) | Err(_) => tokio::task::yield_now().await,
            }
        }
    };
    let (first, ()) = tokio::join!(first_responses, cluster.node_mut(3).start());
    first.problem(401, "unauthenticated");

    let reader = cluster.at(3).with_key(created.str("key"));
    let knows_key = async || reader.get("/v1/keys/self").await.is_success().then_some(());
    eventually("node 3 authenticates the key", knows_key).await;
    cluster.at(3).get("/v1/resources").await.problem(401, "unauthenticated");
    // The other nodes have not restarted.
    cluster.at(1).get("/v1/resources").await.is(200);
}
