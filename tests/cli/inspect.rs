//! Commands that inspect a cluster: `stats`, `lease` and `resource get`.

use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, node_with_one_slot, run_cli};
use crate::harness::{Node, concurrency};

/// Splits a printed table into rows of cells.
fn rows(table: &str) -> Vec<Vec<&str>> {
    table.lines().map(|line| line.split_whitespace().collect()).collect()
}

#[tokio::test]
async fn stats_show_holders_waiters_and_usage() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    client.create("idle", json!({"tpm": {"kind": "rate", "quota": 90, "window_ms": 60000}})).await;
    client.granted("r", json!({"ttl_ms": 600_000})).await;
    client.acquire("r", json!({"wait_ms": 60_000, "hold_ms": 0})).await.is(202);

    let table = assert_exit(&run_cli(client, &["stats"]).await, 0);
    let cells = rows(&table);
    assert_eq!(cells.len(), 3, "{table}");
    assert_eq!(cells[0][..8].join(" "), "RESOURCE HELD WAITING OLDEST LIMIT QUOTA USED REMAINING");
    assert_eq!((cells[1][..3].join(" "), cells[1][4]), ("idle 0 0".to_owned(), "tpm"), "{table}");
    assert_eq!(
        (cells[2][..3].join(" "), cells[2][4..8].join(" ")),
        ("r 1 1".to_owned(), "slots 1 1 0".to_owned()),
        "{table}"
    );

    let stats = assert_exit(&run_cli(client, &["stats", "r", "--json"]).await, 0);
    let stats: Value = serde_json::from_str(&stats).unwrap();
    assert_eq!(
        (&stats["r"]["held"], &stats["r"]["queue_depth"], stats.as_object().unwrap().len()),
        (&json!(1), &json!(1), 1)
    );

    let output = run_cli(client, &["stats", "r", "none"]).await;
    assert_stderr(&output, 1, &["none: ", "resource-not-found", "1 of 2 could not be shown: none"]);
    assert!(
        super::text(&output.stdout).contains("slots"),
        "the existing resource must still be shown"
    );
}

#[tokio::test]
async fn leases_are_listed_shown_and_released() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let metadata = json!({"job": "42"});
    let first = client
        .granted("r", json!({"ttl_ms": 600_000, "metadata": metadata, "priority": 3}))
        .await
        .id();
    let second = client.acquire("r", json!({"wait_ms": 60_000, "hold_ms": 0})).await.is(202).id();

    let table = assert_exit(&run_cli(client, &["lease", "list", "r"]).await, 0);
    let cells = rows(&table);
    assert_eq!(cells.len(), 3, "{table}");
    // The columns are LEASE, RESOURCE, STATE, POSITION, LOAD, PRIORITY and TOKEN. The default load
    // is 1, and the default priority is 5.
    assert_eq!(cells[1][..7], [&first, "r", "held", "-", "1", "3", "1"], "{table}");
    assert!(cells[1].contains(&"job=42"), "{table}");
    assert_eq!(cells[2][..6], [&second, "r", "waiting", "1", "1", "5"], "{table}");
    for (state, id) in [("held", &first), ("waiting", &second)] {
        let list = assert_exit(
            &run_cli(client, &["lease", "list", "r", "--state", state, "--json"]).await,
            0,
        );
        let list: Vec<Value> = serde_json::from_str(&list).unwrap();
        assert_eq!(
            list.iter().map(|lease| lease["id"].as_str().unwrap()).collect::<Vec<_>>(),
            [id]
        );
    }

    let stdout = assert_exit(&run_cli(client, &["lease", "get", &first]).await, 0);
    assert_eq!(rows(&stdout)[1][..3], [&first, "r", "held"], "{stdout}");
    assert_exit(&run_cli(client, &["lease", "release", "--if-waiting", &first]).await, 1);
    assert_eq!(client.stats("r").await["held"], 1);
    assert_eq!(
        assert_exit(&run_cli(client, &["lease", "release", "--if-waiting", &second]).await, 0),
        format!("{second}: cancelled\n")
    );
    assert_eq!(
        assert_exit(&run_cli(client, &["lease", "release", &first]).await, 0),
        format!("{first}: released\n")
    );
    assert_eq!(client.stats("r").await["held"], 0);

    let stdout = assert_exit(&run_cli(client, &["lease", "get", &first, "--json"]).await, 0);
    let lease: Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!((&lease["id"], &lease["state"]), (&json!(first), &json!("released")));
    let output = run_cli(client, &["lease", "release", &first, "local.1"]).await;
    assert_stderr(
        &output,
        1,
        &["local.1: ", "lease-not-found", "ratequeue lease list", "1 of 2 could not be released"],
    );
}

#[tokio::test]
async fn lease_release_reports_the_usage() {
    let node = Node::start().await;
    let client = &node.client;
    client
        .create("t", json!({"tpm": {"kind": "rate", "quota": 100, "window_ms": 3_600_000}}))
        .await;
    let lease = client.granted("t", json!({"load": 30})).await.id();
    let released =
        assert_exit(&run_cli(client, &["lease", "release", &lease, "--used", "10"]).await, 0);
    assert_eq!(released, format!("{lease}: released, refunded tpm=20\n"));
}

#[tokio::test]
async fn more_leases_than_fit_on_a_page_are_listed() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("many", concurrency(1_000)).await;
    let mut acquiring = tokio::task::JoinSet::new();

    // The CLI reads pages of 500 items.
    for _ in 0..501 {
        let client = client.clone();
        acquiring.spawn(async move { client.granted("many", json!({})).await.id() });
    }

    let mut ids = acquiring.join_all().await;
    ids.sort();
    let list = assert_exit(&run_cli(client, &["lease", "list", "many", "--json"]).await, 0);
    let list: Vec<Value> = serde_json::from_str(&list).unwrap();
    let mut listed: Vec<&str> = list.iter().map(|lease| lease["id"].as_str().unwrap()).collect();
    listed.sort_unstable();
    assert_eq!(listed, ids);
}

#[tokio::test]
async fn resource_get_shows_every_setting() {
    let node = Node::start().await;
    let client = &node.client;
    let resource = json!({
        "limits": {
            "slots": {"kind": "concurrency", "quota": 4},
            "tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 90, "window_ms": 60000, "burst": 20}
        },
        "queue": {"max_waiting": 7, "max_wait_ms": 90_000, "claim_ms": 2_500},
        "lease": {"default_ttl_ms": 30_000, "max_ttl_ms": 7_200_000}
    });
    client.put("/v1/resources/r", resource).await.is(201);
    client.granted("r", json!({"load": 5})).await;

    let stdout = assert_exit(&run_cli(client, &["resource", "get", "r"]).await, 0);
    let lines: Vec<String> = rows(&stdout).iter().map(|cells| cells.join(" ")).collect();
    for line in [
        "name r",
        "placement local",
        "held 1",
        "waiting 0 (max 7)",
        "max wait 90s",
        "claim timeout 2500ms",
        "lease TTL 30s (max 2h)",
        // LIMIT, KIND, ALGORITHM, QUOTA, WINDOW, BURST, COST, TRUE-UP, USED and REMAINING.
        "slots concurrency - 4 - - one - 1 3",
    ] {
        assert!(lines.iter().any(|actual| actual == line), "{line:?} is missing:\n{stdout}");
    }
    let has_version =
        lines.iter().find(|line| line.starts_with("version 1 (since log index ")).is_some();
    let has_bucket = lines
        .iter()
        .find(|line| line.starts_with("tpm rate token_bucket 90 1m 20 load both"))
        .is_some();
    assert!(has_version && has_bucket, "{stdout}");
}
