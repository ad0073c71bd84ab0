//! `log dump` and `verify-log`, which list a stopped node's decisions and check them against the
//! limits.

use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, node_with_one_slot, text};
use crate::harness::{Node, rate, run};

/// Starts a node, makes some requests and kills it, so that it writes no final checkpoint. Also
/// returns the lease ids.
///
/// Loads of 30 and 10 take both slots of `llm`, and a load of 5 queues. The first lease is released
/// with a usage of 20, which grants the waiter. Then a request is rejected, and the quota of `rpm`
/// rises from 100 to 200.
async fn killed_node_with_history() -> (Node, Vec<String>) {
    let mut node = node_with_one_slot().await;
    let client = &node.client;
    let limits = json!({
        "slots": {"kind": "concurrency", "quota": 2},
        "rpm": {"kind": "rate", "quota": 100, "window_ms": 60_000},
        "tokens": {"kind": "rate", "algorithm": "token_bucket", "quota": 60, "window_ms": 60_000, "burst": 50},
    });
    client.create("llm", limits).await;

    let mut ids = Vec::new();
    for load in [30, 10] {
        ids.push(client.granted("llm", json!({"load": load, "ttl_ms": 600_000})).await.id());
    }
    let queued = client.acquire("llm", json!({"load": 5, "wait_ms": 60_000, "hold_ms": 0})).await;
    ids.push(queued.is(202).id());
    client.post(&format!("/v1/leases/{}/release", ids[0]), json!({"used": 20})).await.is(200);
    client.acquire("llm", json!({"load": 1, "wait_ms": 0})).await.is(429);
    client.patch("/v1/resources/llm", json!({"limits": {"rpm": {"quota": 200}}})).await.is(200);
    node.kill().await;
    (node, ids)
}

#[tokio::test]
async fn every_bound_of_a_stopped_node_is_verified() {
    let (node, _) = killed_node_with_history().await;
    let data = node.data().to_str().unwrap();
    let verified = assert_exit(&run(&["verify-log", "--data", data], &[]).await, 0);
    for line in [
        "Group local: entries",
        "Group global: entries",
        "RESOURCE  LIMIT   RULE            GRANTS  MOST  BOUND  AT ENTRY  RESULT",
    ] {
        assert!(verified.contains(line), "{verified}");
    }
    let rows: Vec<Vec<&str>> = verified
        .lines()
        .filter(|line| line.starts_with("llm"))
        .map(|line| line.split_whitespace().collect())
        .collect();
    // Keep LIMIT, RULE, GRANTS, MOST, BOUND and RESULT. MOST is the peak usage: 2 slots, or 30 + 10
    // units. BOUND is the highest quota or burst in force, and `held` means that it was not
    // exceeded.
    let summaries: Vec<String> =
        rows.iter().map(|row| [&row[1..6], &row[7..]].concat().join(" ")).collect();
    assert_eq!(
        summaries,
        [
            "rpm sliding_window 3 40 200 held",
            "slots concurrency 3 2 2 held",
            "tokens token_bucket 3 40 50 held"
        ],
        "{verified}"
    );

    // The same result as JSON, where limit 1 is `slots`.
    let verdicts = run(&["verify-log", "--data", data, "--json", "--resource", "llm"], &[]).await;
    let verdicts: Value = serde_json::from_str(&assert_exit(&verdicts, 0)).unwrap();
    assert_eq!(verdicts[0]["group"], "local");
    assert_eq!(
        (&verdicts[0]["breaches"], &verdicts[0]["limits"][1]["most"]),
        (&json!(0), &json!(2))
    );
    let unmatched =
        run(&["verify-log", "--data", data, "--json", "--resource", "other"], &[]).await;
    let unmatched: Value = serde_json::from_str(&assert_exit(&unmatched, 0)).unwrap();
    assert_eq!(unmatched[0]["limits"], json!([]));
}

#[tokio::test]
async fn every_decision_of_a_stopped_node_is_dumped() {
    let (mut node, ids) = killed_node_with_history().await;
    let data = node.data().to_str().unwrap().to_owned();
    let dump = ["log", "dump", "--data", &data, "--resource", "llm"];
    let dumped = assert_exit(&run(&[&dump[..], &["--json"]].concat(), &[]).await, 0);
    let decisions: Vec<Value> =
        dumped.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let summaries: Vec<(&str, Option<&str>)> = decisions
        .iter()
        .map(|decision| (decision["decision"].as_str().unwrap(), decision["lease"].as_str()))
        .collect();
    let [first, second, third] = [0, 1, 2].map(|n| Some(ids[n].as_str()));
    assert_eq!(
        summaries,
        [
            ("limits_changed", None),
            ("granted", first),
            ("granted", second),
            ("queued", third),
            ("ended", first),
            ("granted", third),
            ("refused", None),
            ("limits_changed", None)
        ],
        "{dumped}"
    );
    let ended = &decisions[4];
    assert_eq!((&ended["state"], &ended["debited"]), (&json!("released"), &json!({})));
    // The first lease had a load of 30 and used 20.
    assert_eq!(ended["refunded"]["rpm"], 10, "{ended}");
    assert!(decisions[1]["request"].is_string() && decisions[1]["load"] == 30, "{dumped}");

    let text_dump = assert_exit(&run(&dump, &[]).await, 0);
    assert_eq!(text_dump.lines().count(), decisions.len());
    assert!(text_dump.contains(&format!("granted {}, token 1, after 0 ms", ids[0])), "{text_dump}");

    // The dump has not changed the data directory.
    node.start_again().await;
    assert_eq!(node.client.lease(&ids[1]).await.is(200).str("state"), "held");
}

#[tokio::test]
async fn usage_reports_and_pauses_are_dumped_and_verified() {
    let mut node = node_with_one_slot().await;
    let client = &node.client;
    client
        .create("llm", json!({"tpm": {"kind": "rate", "quota": 100, "window_ms": 600_000}}))
        .await;
    let id = client.granted("llm", json!({"load": 10})).await.id();
    let report = json!({
        "used": 30,
        "outcome": "throttled",
        "retry_after_ms": 50_000,
        "observed": {"tpm": {"remaining": 50}},
    });
    client.post(&format!("/v1/leases/{id}/extend"), report).await.is(200);
    client.post("/v1/resources/llm/resume", json!({})).await.is(200);
    client.granted("llm", json!({"load": 50})).await;
    node.kill().await;

    let source = ["--data", node.data().to_str().unwrap(), "--resource", "llm", "--json"];
    let dumped = assert_exit(&run(&[&["log", "dump"], &source[..]].concat(), &[]).await, 0);
    let decisions: Vec<Value> =
        dumped.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let kinds: Vec<_> = decisions.iter().map(|line| line["decision"].as_str().unwrap()).collect();
    assert_eq!(kinds[2..], ["reported", "paused", "debited", "observed", "resumed", "granted"]);
    assert_eq!(decisions[3]["remaining_ms"], 50_000, "{dumped}");
    // The usage of 30 exceeds the load by 20. That leaves 70 free, and the provider reports 50, so
    // the observation debits another 20.
    assert_eq!([&decisions[4]["units"]["tpm"], &decisions[5]["units"]["tpm"]], [20, 20]);

    let verdicts = assert_exit(&run(&[&["verify-log"], &source[..]].concat(), &[]).await, 0);
    let verdicts: Value = serde_json::from_str(&verdicts).unwrap();
    // The peak is the usage of 30 plus the grant of 50. The resume has cleared the 20 units that
    // `observed` debited.
    assert_eq!(verdicts[0]["limits"][0]["most"], 80, "{verdicts}");
}

#[tokio::test]
async fn rejects_a_directory_that_is_not_a_stopped_node() {
    let mut running = node_with_one_slot().await;
    let data = running.data().to_str().unwrap().to_owned();
    assert_stderr(&run(&["verify-log", "--data", &data], &[]).await, 78, &["in use"]);
    running.stop().await;
    let wrong = ["verify-log", "--data", &data, "--group", "mars"];
    assert_stderr(&run(&wrong, &[]).await, 2, &["not in the group mars", "local and global"]);

    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("nowhere");
    let output = run(&["log", "dump", "--data", missing.to_str().unwrap()], &[]).await;
    assert_stderr(&output, 2, &["does not exist", "data directory of a node"]);
    assert!(!missing.exists());
    let empty = run(&["log", "dump", "--data", dir.path().to_str().unwrap()], &[]).await;
    assert_stderr(&empty, 2, &["is not the data directory of"]);
    assert!(text(&empty.stdout).is_empty());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn checks_the_decisions_before_the_checkpoint_of_a_clean_stop() {
    let (mut node, _) = killed_node_with_history().await;
    let data = node.data().to_str().unwrap().to_owned();
    let verify = ["verify-log", "--data", &data];
    let grants = async || {
        let verdicts = assert_exit(&run(&[&verify[..], &["--json"]].concat(), &[]).await, 0);
        serde_json::from_str::<Value>(&verdicts).unwrap()[0]["limits"][0]["grants"].clone()
    };

    // The first checkpoint purges nothing, so the replay starts from an empty state.
    node.start_again().await;
    node.stop().await;
    assert_eq!(grants().await, 3);
    assert_eq!(assert_stderr(&run(&verify, &[]).await, 0, &[]), "");

    // Each backup writes another checkpoint. The replay then starts from the second newest
    // checkpoint, and covers only the last grant.
    node.start_again().await;
    for quota in [3, 4] {
        let change = json!({"limits": {"slots": {"quota": quota}}});
        node.client.patch("/v1/resources/llm", change).await.is(200);
        assert!(run(&["backup", "--url", &node.url(), "--to", "-"], &[]).await.status.success());
    }
    node.client.granted("llm", json!({"load": 1})).await;
    node.stop().await;
    assert_eq!(grants().await, 1);
}

#[tokio::test]
async fn warns_if_there_is_no_decision_to_check() {
    let mut node = Node::start().await;
    node.stop().await;
    let output = run(&["verify-log", "--data", node.data().to_str().unwrap()], &[]).await;
    assert_stderr(&output, 0, &["warning: found no decision"]);
    assert!(assert_exit(&output, 0).lines().all(|line| !line.contains("checkpoint")));
}

#[tokio::test]
async fn the_pace_of_an_adaptive_resource_is_dumped_and_verified() {
    let mut node = Node::start().await;
    let client = &node.client;
    client
        .define("r", json!({"limits": rate(1_000, 60_000), "feedback": {"adaptive": true}}))
        .await;
    let observed = json!({"observed": {"tpm": {"remaining": 600, "limit": 600}}});
    client.release_with(&client.granted("r", json!({"load": 0})).await, observed).await.is(200);
    node.kill().await;

    let data = node.data().to_str().unwrap();
    let verified = assert_exit(&run(&["verify-log", "--data", data], &[]).await, 0);
    assert!(verified.contains("adaptive_window"), "{verified}");
    let dumped = assert_exit(&run(&["log", "dump", "--data", data], &[]).await, 0);
    assert!(dumped.contains("r  pace of tpm is 600 (provider_limit)"), "{dumped}");
}
