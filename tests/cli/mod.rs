//! The command line, against real nodes.

mod acquire;
mod adaptive;
mod audit;
mod bench;
mod budgets;
mod cert;
mod copy_usage;
mod descendants;
mod edits;
mod errors;
mod fallbacks;
mod fast;
mod inheritance;
mod input;
mod inspect;
mod interrupted;
mod limit_flags;
mod money;
mod providers;
mod resources;
mod sharing;
mod shell;
mod tenants;
mod top;
mod unusable_budgets;
mod usage;
mod wait;
mod waiters;

use std::process::{Output, Stdio};

use crate::harness::{Client, Node, concurrency, ratequeue_command, run};
use serde_json::Value;
use tokio::io::AsyncWriteExt;

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Asserts the exit code, and returns stdout.
#[track_caller]
pub fn assert_exit(output: &Output, code: i32) -> String {
    assert_eq!(
        output.status.code(),
        Some(code),
        "{}{}",
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}

/// Runs the CLI against a node.
pub async fn run_cli(client: &Client, args: &[&str]) -> Output {
    run(args, &[("RATEQUEUE_URL", &client.url())]).await
}

/// Like [`run_cli`], with arguments that are separated by spaces.
pub async fn cli(client: &Client, line: &str) -> Output {
    run_cli(client, &line.split(' ').collect::<Vec<_>>()).await
}

/// Runs the CLI against a node, with `input` on stdin.
pub async fn run_with_stdin(client: &Client, args: &[&str], input: &str) -> Output {
    let mut command = ratequeue_command();
    command.args(args).env("RATEQUEUE_URL", client.url());
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
    child.wait_with_output().await.unwrap()
}

/// Asserts the exit code and that stderr contains each of `expected`. Returns stderr.
#[track_caller]
pub fn assert_stderr(output: &Output, code: i32, expected: &[&str]) -> String {
    assert_exit(output, code);
    let stderr = text(&output.stderr);
    for part in expected {
        assert!(stderr.contains(part), "stderr must contain {part:?}: {stderr}");
    }
    stderr
}

/// Starts a node with a resource `r` that has a concurrency limit of 1.
pub async fn node_with_one_slot() -> Node {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    node
}

/// Returns the number of held leases of the resource `r`.
pub async fn held_count(client: &Client) -> Value {
    client.stats("r").await["held"].clone()
}
