//! `ratequeue top` in a terminal, against a real node.
//!
//! In the list of resources, `>r 0 1` is the selected resource `r` with 0 waiters and 1 held lease.
//! Enter opens the details of that resource, and Escape returns to the list.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, node_with_one_slot, run_cli};
use crate::harness::{Client, Node, Terminal, program_in_session, run};

const KEY_ENTER: &str = "\r";
const KEY_ESCAPE: &str = "\x1b";

fn start_top(client: &Client) -> Terminal {
    let mut command = program_in_session();
    command.arg("top").env("RATEQUEUE_URL", client.url());
    Terminal::run(command, 80, 24)
}

/// Starts a node with a resource `r` whose only slot is held.
async fn node_with_held_slot() -> Node {
    let node = node_with_one_slot().await;
    let request = json!({"ttl_ms": 600_000, "metadata": {"job": "42"}});
    node.client.granted("r", request).await;
    node
}

#[tokio::test]
async fn shows_a_growing_queue_and_its_blocker() {
    let node = node_with_held_slot().await;
    let client = &node.client;
    let mut terminal = start_top(client);
    terminal.shows("via node 1").await;
    terminal.shows("local: leader 1").await;
    terminal.shows(">r 0 1").await;

    let first = client.waiting("r", json!({"priority": 3})).await;
    terminal.shows(">r 1 1").await;
    client.waiting("r", json!({})).await;
    terminal.shows(">r 2 1").await;

    terminal.press(KEY_ENTER);
    terminal.shows("slots is full: 1 of 1 held; next grant on the next release").await;
    terminal.shows("slots 1 concurrent 1 of 1 100% ██████████").await;
    let id = first.id();
    // The waiter's row has its position, the end of its id, its load and its priority.
    terminal.shows(&format!("1 …{} 1 3 -", &id[id.len() - 9..])).await;
    terminal.shows("job=42").await;

    // Resize the terminal, and return to the list of resources.
    terminal.resize(100, 30);
    terminal.press(KEY_ESCAPE);
    terminal.shows("REJECTED").await;
    assert!(terminal.lines()[29].contains("q quit"), "{}", terminal.lines().join("\n"));

    terminal.press("q");
    assert_eq!(terminal.wait_for_exit().await.code(), Some(0));
    terminal.is_restored().await;
}

#[tokio::test]
async fn a_right_to_left_override_in_metadata_is_escaped() {
    let node = node_with_one_slot().await;
    node.client.granted("r", json!({"metadata": {"a": "\u{202e}b"}})).await;
    let mut terminal = start_top(&node.client);
    terminal.shows(">r 0 1").await;
    terminal.press(KEY_ENTER);
    terminal.shows("a=\\u{202e").await;
}

#[tokio::test]
async fn key_presses_during_a_resize_are_not_lost() {
    let node = node_with_held_slot().await;
    let mut terminal = start_top(&node.client);
    terminal.shows(">r 0 1").await;
    // `LIMIT` is a column of the details, and `LAST MINUTE` is a column of the list.
    for columns in 100..110 {
        terminal.resize(columns, 30);
        terminal.press(KEY_ENTER);
        terminal.shows("LIMIT").await;
        terminal.resize(80, 24);
        terminal.press(KEY_ESCAPE);
        terminal.shows("LAST MINUTE").await;
    }
}

#[tokio::test]
async fn the_terminal_is_restored_on_every_exit() {
    let node = node_with_held_slot().await;
    type Quit = fn(&mut Terminal);
    let ways_to_quit: [(&str, Quit); 4] = [
        ("Esc", |terminal| terminal.press(KEY_ESCAPE)),
        ("Ctrl-C", |terminal| terminal.press("\x03")),
        ("SIGTERM", |terminal| terminal.signal(Signal::TERM)),
        ("SIGINT", |terminal| terminal.signal(Signal::INT)),
    ];
    for (name, quit) in ways_to_quit {
        let mut terminal = start_top(&node.client);
        terminal.shows("q quit").await;
        quit(&mut terminal);
        assert_eq!(terminal.wait_for_exit().await.code(), Some(0), "{name}");
        terminal.is_restored().await;
    }
}

#[tokio::test]
async fn shows_an_unresponsive_node_and_keeps_the_last_data() {
    let mut node = node_with_held_slot().await;
    let terminal = start_top(&node.client);
    terminal.shows(">r 0 1").await;
    node.kill().await;
    terminal.shows("No response for").await;
    terminal.shows(">r 0 1").await;
}

#[tokio::test]
async fn without_a_terminal_top_needs_once_or_json() {
    let node = node_with_held_slot().await;
    let client = &node.client;
    assert_stderr(
        &run_cli(client, &["top"]).await,
        2,
        &["needs a terminal", "ratequeue stats", "--once"],
    );

    client.waiting("r", json!({})).await;
    client.create("unused", json!({"slots": {"kind": "concurrency", "quota": 1}})).await;
    let waiter_is_sampled = || async {
        let series = client.get("/v1/stats?range=1m").await.body;
        let depths = series["resources"]["r"]["queue_depth"].as_array().cloned();
        (depths?.last() == Some(&json!(1))).then_some(())
    };
    crate::harness::eventually("the latest sample includes the waiter", waiter_is_sampled).await;

    let table = assert_exit(&run_cli(client, &["top", "--once"]).await, 0);
    let rows: Vec<Vec<&str>> =
        table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(
        rows[0].join(" "),
        "RESOURCE WAITING HELD GRANTED REJECTED USED WAIT P99 429S STATE",
        "{table}"
    );
    assert_eq!(rows[1][..3], ["r", "1", "1"], "{table}");

    let snapshot = assert_exit(&run_cli(client, &["top", "--json"]).await, 0);
    let snapshot: Value = serde_json::from_str(&snapshot).unwrap();
    assert_eq!(snapshot["resources"]["r"]["queue_depth"], 1, "{snapshot}");
    assert_eq!(snapshot["resources"]["r"]["utilization"], 1.0, "{snapshot}");
    assert_eq!((&snapshot["leaders"]["local"], &snapshot["total"]["held"]), (&json!(1), &json!(1)));

    let unreachable = run(&["top", "--once"], &[("RATEQUEUE_URL", "http://127.0.0.1:1")]).await;
    assert_stderr(&unreachable, 1, &["cannot connect to"]);
}
