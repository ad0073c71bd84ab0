//! Fast grants on the command line.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};

use super::assert_exit;
use super::sharing::{apply, assert_contains, assert_fails, cli};
use crate::harness::{Node, eventually, large_limits, ratequeue_command, run};
use serde_json::json;

#[tokio::test]
async fn fast_grants_are_toggled_by_flags_settings_and_files() {
    let node = Node::start().await;
    let client = &node.client;
    for (kind, name, extra_flags) in [("resource", "r", ""), ("template", "t", " --match u:*")] {
        let created =
            cli(client, &format!("{kind} create {name} --rate 100/1m --grants fast{extra_flags}"))
                .await;
        assert_contains(&created, &["grants: \"fast\"\n"]);
        assert_contains(&cli(client, &format!("{kind} get {name}")).await, &["grants fast\n"]);
        let export = cli(client, &format!("{kind} get {name} --json")).await;
        assert_contains(&apply(client, &export).await, &["unchanged"]);

        let (off, on) = ("grants: \"fast\" -> \"committed\"", "grants: \"committed\" -> \"fast\"");
        let set = format!("{kind} set {name}");
        assert_contains(&cli(client, &format!("{set} --grants committed")).await, &[off]);
        assert_contains(&apply(client, &export).await, &[on]);
        assert_contains(&cli(client, &format!("{set} grants=null")).await, &[off]);
        assert_fails(client, &format!("{set} --grants fast grants=fast"), 2, &["more than once"])
            .await;
        assert_fails(client, &format!("{set} grants=quick"), 2, &["committed", "fast"]).await;
        assert_fails(client, &set, 2, &["KEY=VALUE"]).await;
    }

    // A limit may be named `grants`, like the setting.
    let file = "resources:\n  f:\n    limits:\n      grants: {kind: concurrency, quota: 50}\n";
    assert_contains(
        &apply(client, &format!("{file}    grants: fast\n")).await,
        &["grants: \"fast\""],
    );
    assert_contains(&apply(client, file).await, &["grants: \"fast\" -> \"committed\""]);
    assert_eq!(apply(client, file).await, "f: unchanged\n");
    assert_contains(
        &cli(client, "resource set f grants.quota=60").await,
        &["limits.grants.quota: 50 -> 60"],
    );
}

#[tokio::test]
async fn acquire_exports_whether_the_grant_is_fast() {
    let node = Node::start().await;
    node.client.put("/v1/resources/committed", large_limits()).await.is(201);
    node.client.create_fast("fast", large_limits()).await;
    let url = node.url();
    let fast_variable = async |name| {
        let args = ["acquire", "--url", &url, name, "--", "sh", "-c", "echo $RATEQUEUE_FAST"];
        assert_exit(&run(&args, &[]).await, 0)
    };

    assert_eq!(fast_variable("committed").await.trim(), "0");
    // Grants go through the log until the node has opened a block, so retry until one is fast.
    eventually("a grant is fast", || async {
        node.client.release(&node.client.granted_fast("fast", json!({})).await.id()).await.is(200);
        (fast_variable("fast").await.trim() == "1").then_some(())
    })
    .await;
}

#[tokio::test]
async fn fast_leases_and_their_blocks_are_shown_and_verified() {
    let mut node = Node::start().await;
    let client = &node.client;
    client.create_fast("r", large_limits()).await;
    let mut tail = ratequeue_command();
    tail.args(["tail", "--kinds", "granted", "--url", &node.url()]).stdout(Stdio::piped());
    let mut tail = tail.spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    let wait_for_fast_event =
        async { while !lines.next_line().await.unwrap().unwrap().contains(" fast (") {} };
    // The stream starts at an unknown time, so keep granting until `tail` prints a fast grant. This
    // future never succeeds: it only supplies the grants and the timeout.
    let granting = eventually("tail shows a fast grant", || async {
        client.release(&client.granted_fast("r", json!({})).await.id()).await.is(200);
        None::<()>
    });
    tokio::select! { () = wait_for_fast_event => {}, () = granting => {} }

    let id = client.granted_fast("r", json!({})).await.id();
    assert_contains(&cli(client, &format!("lease get {id}")).await, &[" r held+fast "]);
    assert_contains(&cli(client, "stats r").await, &[" slots=", ",units=", " fast grants/s"]);
    assert_contains(&cli(client, "resource get r").await, &["reservations ", " slots="]);

    node.kill().await;
    let source = ["--data", node.data().to_str().unwrap(), "--resource", "r"];
    let dump = assert_exit(&run(&[&["log", "dump"], &source[..]].concat(), &[]).await, 0);
    assert_contains(&dump, &[" opened by node 1: {\"load\": "]);
    assert!(dump.lines().any(|line| line.contains(&id) && line.ends_with(", fast")), "{dump}");
    // `verify-log` prints `held` for a limit that was never exceeded.
    assert_contains(
        &assert_exit(&run(&[&["verify-log"], &source[..]].concat(), &[]).await, 0),
        &["held"],
    );
}
