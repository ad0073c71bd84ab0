//! An API key is shown once, and appears in nothing that the node writes afterwards. Only its
//! owner can read the data directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use crate::harness::{Client, Start, TestDir, concurrency, eventually, key_in, run, url_in};

fn files_under(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_under(&path) } else { vec![path] }).collect()
}

/// Starts a node, and returns its process with the URL and the admin key that it prints.
pub async fn start_with_admin_key(start: &Start) -> (Child, String, String) {
    let mut node = start.process();
    let mut stdout = BufReader::new(node.stdout.take().unwrap()).lines();
    let (mut url, mut key) = (None, None);
    while key.is_none() {
        let line = stdout.next_line().await.unwrap().expect("the node must print its admin key");
        url = url.or_else(|| url_in(&line));
        key = key_in(&line).map(str::to_owned);
    }
    (node, url.unwrap(), key.unwrap())
}

#[tokio::test]
async fn a_lost_admin_key_can_be_replaced_and_revoked() {
    let start = Start::with(&["dev", "--auth=on"]);
    let (mut node, _, lost_key) = start_with_admin_key(&start).await;
    node.kill().await.unwrap();

    let restart = Start::with(&["dev", "--auth=on", "--new-admin-key"]).data(&start.data);
    let (mut node, url, key) = start_with_admin_key(&restart).await;
    let anonymous = Client::new(url);
    let (admin, old) = (anonymous.with_key(&key), anonymous.with_key(&lost_key));
    let id = old.get("/v1/keys/self").await.is(200).str("id").to_owned();
    admin.delete(&format!("/v1/keys/{id}")).await.is(204);
    old.get("/v1/keys/self").await.problem(401, "unauthenticated");
    admin.create("r", concurrency(1)).await;
    node.kill().await.unwrap();
}

#[tokio::test]
async fn new_admin_key_creates_no_key_while_the_saved_one_is_valid() {
    let start = Start::with(&["dev", "--auth=on"]);
    let (mut node, _, first) = start_with_admin_key(&start).await;
    node.kill().await.unwrap();
    let restart = Start::with(&["dev", "--new-admin-key"]).data(&start.data);
    let saved = || fs::read_to_string(start.data.join("admin-key")).unwrap().trim().to_owned();
    let (mut node, _, second) = start_with_admin_key(&restart).await;
    assert_eq!(saved(), second);
    node.kill().await.unwrap();

    let mut node = restart.process();
    let mut lines = BufReader::new(node.stdout.take().unwrap()).lines();
    let client = Client::new(url_in(&lines.next_line().await.unwrap().unwrap()).unwrap());
    let has_checked = async || restart.stderr().contains("no other is created").then_some(());
    eventually("the node has checked the saved key", has_checked).await;
    let admin = client.with_key(&first);
    assert_eq!(admin.get("/v1/keys").await.is(200).body["items"].as_array().unwrap().len(), 2);
    let own = client.with_key(&second).get("/v1/keys/self").await;
    admin.delete(&format!("/v1/keys/{}", own.is(200).str("id"))).await.is(204);
    node.kill().await.unwrap();
    while let Some(line) = lines.next_line().await.unwrap() {
        assert_eq!(key_in(&line), None);
    }

    // The saved key is revoked now, so it is replaced.
    let (_node, _, third) = start_with_admin_key(&restart).await;
    assert!(saved() == third && third != second);
}

#[tokio::test]
async fn an_api_key_is_in_no_log_metric_file_or_error() {
    let start = Start::with(&["dev", "--auth=on"]).env("RATEQUEUE_LOG", "trace");
    let (mut node, url, key) = start_with_admin_key(&start).await;
    let anonymous = Client::new(url);
    let admin = anonymous.with_key(&key);
    eventually("the node is ready", async || admin.is_at_max_level().await.then_some(())).await;

    admin.create("r", concurrency(1)).await;
    admin.granted("r", json!({})).await;
    admin.acquire("r", json!({"load": "x"})).await.problem(400, "bad-request");
    let created =
        admin.post("/v1/keys", json!({"name": "k", "scopes": [{"action": "read"}]})).await;
    let other_key = created.is(201).str("key").to_owned();
    admin.post(&format!("/v1/keys/{}/rotate", created.str("id")), json!({})).await.is(200);
    admin.get("/metrics").await.is(200);
    // Send the key in the wrong places, as users do by mistake.
    let basic = format!("Basic {key}");
    anonymous.request(Method::GET, "/v1/keys", &[("Authorization", &basic)], None).await.is(401);
    anonymous.request(Method::GET, "/v1/keys", &[("Api-Key", &key)], None).await.is(401);
    admin
        .delete(&format!("/v1/keys/{other_key}"))
        .await
        .problem(404, "not-found")
        .assert_detail(&["only its id"]);
    let revoked =
        run(&["key", "revoke", &other_key, "--url", &admin.url(), "--api-key", &key], &[]).await;
    let expected = format!("{} revoked\n", created.str("id"));
    assert_eq!(String::from_utf8_lossy(&revoked.stdout), expected, "{revoked:?}");
    admin.with_key(&other_key).get("/v1/keys/self").await.is(401);

    // Core dumps are disabled, because they could contain a key. Word 4 of the line is the soft
    // limit.
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.id().unwrap())).unwrap();
    let core = limits.lines().find(|line| line.starts_with("Max core file size")).unwrap();
    assert_eq!(core.split_whitespace().nth(4), Some("0"), "{core}");

    node.kill().await.unwrap();
    let written = files_under(start.test_dir().path());
    assert!(written.len() > 3, "{written:?}");
    for path in written {
        let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        for key in [&key, &other_key] {
            let (_, secret) = key.rsplit_once('_').unwrap();
            assert!(!text.contains(secret), "an API key in {}", path.display());
        }
    }
}

#[tokio::test]
async fn forbidden_requests_cannot_flood_the_audit_log() {
    simulate!();
    let start = Start::with(&["dev", "--auth=on"]);
    let (mut node, url, key) = start_with_admin_key(&start).await;
    let admin = Client::new(url).with_key(&key);
    let created =
        admin.post("/v1/keys", json!({"name": "k", "scopes": [{"action": "read"}]})).await;
    let reader = admin.with_key(created.str("key"));

    let start_time = std::time::Instant::now();
    for _ in 0..100 {
        reader.delete("/v1/resources/r").await.is(403);
        reader.delete("/v1/resources/bad%20name").await.is(400);
    }
    // The node logs at most 10 denied requests per second. The 2 extra seconds allow for the
    // partial seconds at the start and the end.
    let allowed = 10 * (usize::try_from(start_time.elapsed().as_secs()).unwrap() + 2);
    let logged = start.stderr().matches(r#""method":"DELETE""#).count();
    assert!((10..=allowed).contains(&logged), "{logged} lines");
    node.kill().await.unwrap();
}

#[tokio::test]
async fn a_retry_finds_its_lease_after_keys_are_enabled() {
    let mut node = Start::dev().run().await;
    node.client.create("r", concurrency(5)).await;
    let scopes = json!([{"action": "acquire"}, {"action": "cluster"}]);
    let created = node.client.post("/v1/keys", json!({"name": "k", "scopes": scopes})).await;
    let acquire = async |url| {
        let client = Client::new(url).with_key(created.str("key"));
        client.post_idempotent("/v1/resources/r/acquire", "job-1", json!({})).await.is(200).id()
    };
    let first = acquire(node.url()).await;
    node.stop().await;

    let (_node, url, _) = start_with_admin_key(
        &Start::with(&["dev", "--auth=on", "--new-admin-key"]).data(node.data()),
    )
    .await;
    assert_eq!(acquire(url).await, first);
}

#[tokio::test]
async fn the_first_key_may_come_from_a_file() {
    let dir = TestDir::new();
    let [key, later_key] = ['a', 'b'].map(|digit| {
        format!("rq_{}_{}", digit.to_string().repeat(16), digit.to_string().repeat(64))
    });
    let file = dir.file("admin-key", "");
    let start = Start::with(&["dev", "--auth=on", "--admin-key-file", file.to_str().unwrap()]);

    // A truncated key is rejected.
    fs::write(&file, &key[..70]).unwrap();
    assert_eq!(start.process().wait().await.unwrap().code(), Some(2));
    assert!(start.stderr().contains("64 hex digits"), "{}", start.stderr());

    // Once the cluster has a key, the file is ignored.
    for content in [&key, &later_key] {
        fs::write(&file, format!("{content}\n")).unwrap();
        let mut node = start.process();
        let mut lines = BufReader::new(node.stdout.take().unwrap()).lines();
        let client = Client::new(url_in(&lines.next_line().await.unwrap().unwrap()).unwrap());
        client.with_key(&key).get("/v1/keys").await.is(200);
        client.with_key(&later_key).get("/v1/keys").await.is(401);
        node.kill().await.unwrap();
        while let Some(line) = lines.next_line().await.unwrap() {
            assert!(!line.contains("rq_"), "{line}");
        }
    }
    // The secret starts at offset 20 of the key. This part of it is in the truncated key too.
    assert!(!start.stderr().contains(&key[20..60]), "{}", start.stderr());
}

/// Checks the modes of `path` and of everything below it, and returns the number of files.
fn count_private_files(path: &Path) -> usize {
    let metadata = fs::metadata(path).unwrap();
    let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(metadata.permissions().mode() & 0o777, expected, "{}", path.display());
    if metadata.is_file() {
        return 1;
    }
    fs::read_dir(path).unwrap().map(|entry| count_private_files(&entry.unwrap().path())).sum()
}

#[tokio::test]
async fn only_the_owner_can_read_the_data_directory() {
    simulate!();
    let start = Start::dev().after("umask 022");
    let data = start.test_dir().path().join("new");
    let mut node = start.data(&data).run().await;
    node.client.create("r", concurrency(1)).await;
    node.stop().await;
    // The lower bound only ensures that the check has seen the files of a running node.
    assert!(count_private_files(&data) >= 7);
}
