//! Key and CA files that are replaced while a client runs.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use ratequeue_api::ErrorCode;
use ratequeue_api::client::{Client, Report};
use ratequeue_test_clock::simulate;
use serde_json::json;

use crate::harness::{InProcessNode, Start, TestDir, concurrency, eventually, run};

#[tokio::test]
async fn rereads_the_key_file_after_a_rotation_and_keeps_its_lease() {
    let (node, dir) = (InProcessNode::with_keys().await, TestDir::new());
    node.client.create("r", concurrency(1)).await;
    let key =
        node.client.post("/v1/keys", json!({"name": "w", "scopes": [{"action": "acquire"}]})).await;
    let file = dir.file("key", &format!("{}\n", key.str("key")));
    let client = Client::new(&node.url(), None, Duration::from_secs(10)).unwrap();
    let client = client.with_api_key_file(&file).unwrap();
    let held = client.request("r").key("a").hold().await.unwrap();

    let path = format!("/v1/keys/{}/rotate", key.id());
    let rotated = node.client.post(&path, json!({"overlap_ms": 0})).await;
    let error = client.lease(&held.detail().id).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Unauthenticated));

    fs::write(&file, rotated.str("key")).unwrap();
    held.release_with(&Report::default()).await.unwrap();
    assert_eq!(node.client.stats("r").await["held"], 0);
}

#[tokio::test]
async fn a_waiter_keeps_its_position_when_its_secret_expires() {
    simulate!();
    let (node, dir) = (InProcessNode::with_keys().await, TestDir::new());
    node.client.create("r", concurrency(1)).await;
    let holder = node.client.granted("r", json!({})).await.id();
    let key =
        node.client.post("/v1/keys", json!({"name": "w", "scopes": [{"action": "acquire"}]})).await;
    let file = dir.file("key", &format!("{}\n", key.str("key")));
    let client = Client::new(&node.url(), None, Duration::from_secs(10)).unwrap();
    let client = client.with_api_key_file(&file).unwrap();

    // While the request waits, rotate the key, let the old secret expire, and then free the slot.
    let rotation = async {
        let queued = eventually("the request waits", || async {
            node.client.leases("r", "waiting").await.first().cloned()
        })
        .await;
        let path = format!("/v1/keys/{}/rotate", key.id());
        let rotated = node.client.post(&path, json!({"overlap_ms": 1_000})).await;
        fs::write(&file, rotated.str("key")).unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        node.client.post(&format!("/v1/leases/{holder}/release"), json!({})).await.is(200);
        queued
    };
    let (held, queued) =
        tokio::join!(client.request("r").wait(Duration::from_secs(30)).hold(), rotation);
    assert_eq!(queued["id"], held.unwrap().detail().id);
}

/// Creates a CA and a node certificate in the subdirectory `name`, and returns its path.
async fn create_certificates(dir: &TestDir, name: &str) -> PathBuf {
    let directory = dir.path().join(name);
    for args in [&["ca", "--name", "dev"][..], &["node", "--id", "1"]] {
        let output =
            run(&[&["cert"], args, &["--dir", directory.to_str().unwrap()]].concat(), &[]).await;
        assert!(output.status.success(), "{output:?}");
    }
    directory
}

#[tokio::test]
async fn rereads_the_ca_file_when_a_certificate_is_untrusted() {
    let dir = TestDir::new();
    let (old, new) =
        (create_certificates(&dir, "old").await, create_certificates(&dir, "new").await);
    let node = Start::dev().certs(&new).run().await;
    let client = Client::new(&node.url(), None, Duration::from_secs(10)).unwrap();
    let client = client.with_ca(&old.join("ca.crt")).unwrap();
    let client = client.with_failover_timeout(Duration::from_secs(1)).unwrap();
    let error = client.resources(1, None).await.unwrap_err().to_string();
    assert!(error.contains("untrusted CA"), "{error}");

    fs::copy(new.join("ca.crt"), old.join("ca.crt")).unwrap();
    assert!(client.resources(1, None).await.unwrap().items.is_empty());
}
