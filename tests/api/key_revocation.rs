//! Revoking an API key ends its open requests and streams, and frees the leases that they were
//! granted. Also covers read-only keys and cross-origin requests.

use std::time::Duration;

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::{Client, Node, bare_client, concurrency, eventually};

/// Creates a key with this scope on every resource. Returns its id and its secret.
async fn create_key(admin: &Client, action: &str) -> (String, String) {
    let body = json!({"name": action, "scopes": [{"action": action}]});
    let created = admin.post("/v1/keys", body).await;
    created.is(201);
    (created.str("id").to_owned(), created.str("key").to_owned())
}

async fn revoke(admin: &Client, id: &str) {
    admin.delete(&format!("/v1/keys/{id}")).await.is(204);
}

#[tokio::test]
async fn a_key_revoked_while_the_body_is_sent_is_rejected() {
    simulate!();
    let node = Node::with_keys().await;
    let (id, key) = create_key(&node.client, "cluster").await;
    let body = r#"{"name": "thief", "scopes": [{"action": "cluster"}]}"#;
    let head = format!(
        "POST /v1/keys HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {key}\r\nContent-Length: {}\r\n\
         Content-Type: application/json\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let mut connection = TcpStream::connect(node.client.address()).await.unwrap();
    let (body_start, last_byte) = body.split_at(body.len() - 1);
    connection.write_all(format!("{head}{body_start}").as_bytes()).await.unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;

    revoke(&node.client, &id).await;
    connection.write_all(last_byte.as_bytes()).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 401"), "{response}");
    // The request created no key, so only the admin key is left.
    assert_eq!(node.client.get("/v1/keys").await.body["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn an_event_stream_ends_when_its_key_is_revoked() {
    let node = Node::with_keys().await;
    let (id, key) = create_key(&node.client, "read").await;
    let url = format!("{}/v1/events", node.url());
    let stream = bare_client().get(url).bearer_auth(key).send().await.unwrap();
    assert_eq!(stream.status(), 200);
    revoke(&node.client, &id).await;
    let ended = tokio::time::timeout(Duration::from_secs(10), stream.text()).await;
    assert!(ended.expect("the stream ends").unwrap().starts_with("event: ready"));
}

#[tokio::test]
async fn a_waiter_gets_no_grant_after_its_key_is_revoked() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    admin.create("r", concurrency(1)).await;
    let held = admin.granted("r", json!({})).await.id();
    let (id, key) = create_key(admin, "acquire").await;
    let worker = admin.with_key(&key);
    let long_poll =
        tokio::spawn(async move { worker.acquire("r", json!({"wait_ms": 60_000})).await });
    eventually("the request is queued", async || {
        (admin.leases("r", "waiting").await.len() == 1).then_some(())
    })
    .await;

    revoke(admin, &id).await;
    admin.release(&held).await.is(200);
    long_poll.await.unwrap().problem(401, "unauthenticated");
    eventually("the slot is free", async || {
        admin.leases("r", "held").await.is_empty().then_some(())
    })
    .await;
}

/// The grant of a disconnected client must lapse, even if a read-only key polls its lease.
#[tokio::test]
async fn a_read_only_key_does_not_claim_a_grant() {
    simulate!();
    let node = Node::with_keys().await;
    let admin = &node.client;
    let resource = json!({"limits": concurrency(1), "queue": {"claim_ms": 1_000}});
    admin.put("/v1/resources/r", resource).await.is(201);
    let held = admin.granted("r", json!({})).await.id();
    let client = admin.clone();
    let long_poll = tokio::spawn(async move {
        let body = json!({"wait_ms": 60_000, "ttl_ms": 600_000});
        client.post_idempotent("/v1/resources/r/acquire", "job-1", body).await
    });
    let queued_lease = async || admin.leases("r", "waiting").await.pop();
    let abandoned_id =
        eventually("the request is queued", queued_lease).await["id"].as_str().unwrap().to_owned();
    long_poll.abort();
    // The node reports the disconnect to the group a moment later.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let (_, key) = create_key(admin, "read").await;
    let reader = admin.with_key(&key);

    admin.release(&held).await.is(200);
    let poll_path = format!("/v1/leases/{abandoned_id}?wait_ms=1000");
    eventually("the unclaimed grant lapses", async || {
        (reader.get(&poll_path).await.is(200).str("state") == "lapsed").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_last_permanent_admin_key_cannot_be_revoked() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    let own_id = admin.get("/v1/keys/self").await.str("id").to_owned();
    let rejected = admin.delete(&format!("/v1/keys/{own_id}")).await;
    rejected.problem(403, "forbidden").assert_detail(&["Create another one first"]);
    // A second admin key that has expired does not count as another one.
    let expiring = json!({"name": "k", "scopes": [{"action": "cluster"}], "expires_in_ms": 1_000});
    let expiring = admin.with_key(admin.post("/v1/keys", expiring).await.str("key"));
    let has_expired = async || (expiring.get("/v1/keys/self").await.status == 401).then_some(());
    eventually("the other key expires", has_expired).await;
    admin.delete(&format!("/v1/keys/{own_id}")).await.problem(403, "forbidden");
    Client::new(node.url()).post("/v1/keys", json!({})).await.problem(401, "unauthenticated");

    // With a second permanent admin key, the first can be revoked.
    let (_, key) = create_key(admin, "cluster").await;
    revoke(&admin.with_key(&key), &own_id).await;
    admin.get("/v1/keys/self").await.problem(401, "unauthenticated");
}

/// Browsers add these headers automatically. A page of another origin must not be able to use the
/// browser's access to the node.
#[tokio::test]
async fn rejects_cross_origin_requests() {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let acquire = async |headers: &[(&str, &str)]| {
        node.client.request(Method::POST, "/v1/resources/r/acquire", headers, None).await
    };
    let own_origin = format!("http://{}", node.client.address());
    for foreign in ["http://evil.example", "null"] {
        acquire(&[("Origin", foreign)]).await.problem(403, "forbidden");
    }
    // After DNS rebinding, a foreign name resolves to the node, so `Origin` and `Host` agree.
    let dns_rebinding = [("Origin", "http://evil.example:7600"), ("Host", "evil.example:7600")];
    acquire(&dns_rebinding).await.problem(403, "forbidden");
    acquire(&[("Origin", &own_origin)]).await.is(200);
}
