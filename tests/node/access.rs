//! The conditions under which a loopback node requires API keys.

use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::secrets::start_with_admin_key;
use crate::harness::{Client, Start, concurrency, eventually, url_in};

#[tokio::test]
async fn a_node_behind_a_proxy_requires_keys_unless_auth_is_off() {
    for flag in ["--public-origin=https://rq.example", "--trusted-proxy=127.0.0.1"] {
        let start = Start::with(&["dev", flag]);
        let (_node, url, key) = start_with_admin_key(&start).await;
        let anonymous = Client::new(url);
        anonymous.get("/v1/usage").await.problem(401, "unauthenticated");
        anonymous.with_key(&key).get("/v1/usage").await.is(200);

        let open = Start::with(&["dev", flag, "--auth=off"]).run().await;
        open.client.get("/v1/usage").await.is(200);
        eventually("a warning", async || open.stderr().contains("is open").then_some(())).await;
    }
}

#[tokio::test]
async fn a_node_requires_keys_from_its_next_start_once_it_has_one() {
    let mut node = Start::dev().run().await;
    node.client.create("r", concurrency(1)).await;
    node.kill().await;
    node.start_again().await;
    let key = json!({"name": "k", "scopes": [{"action": "read"}]});
    let created = node.client.post("/v1/keys", key).await;
    node.client.get("/v1/resources/r").await.is(200);
    node.kill().await;

    let start = Start::dev().data(node.data());
    let mut restarted = start.process();
    let mut lines = BufReader::new(restarted.stdout.take().unwrap()).lines();
    let anonymous = Client::new(url_in(&lines.next_line().await.unwrap().unwrap()).unwrap());
    anonymous.get("/v1/resources/r").await.problem(401, "unauthenticated");
    anonymous.with_key(created.is(201).str("key")).get("/v1/resources/r").await.is(200);
    // That key cannot create others.
    let saved = async || std::fs::read_to_string(node.data().join("admin-key")).ok();
    let admin = eventually("an administrator key is saved", saved).await;
    anonymous.with_key(admin.trim()).get("/v1/keys").await.is(200);
    restarted.kill().await.unwrap();

    let open = Start::with(&["dev", "--auth=off"]).data(node.data()).run().await;
    open.client.get("/v1/resources/r").await.is(200);
}
