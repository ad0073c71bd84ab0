//! `ratequeue bench`: each kind of request, at full speed and at a fixed rate.

use std::process::Stdio;

use axum::Router;
use axum::http::header;
use ratequeue_test_clock::simulate;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;

use super::{assert_exit, assert_stderr, run_cli};
use crate::harness::{Node, ratequeue_command, run};

/// The arguments of a benchmark that measures for 0.3 s.
const SHORT_RUN: [&str; 7] =
    ["bench", "load", "--time", "300ms", "--warm-up", "50ms", "--connections=8"];

/// Parses a JSON report, and checks that it has requests and ordered percentiles.
fn parse_report(text: &str) -> Value {
    let report: Value = serde_json::from_str(text).unwrap();
    let latency = &report["latency_us"];
    let at = |name: &str| latency[name].as_u64().unwrap();
    assert!(report["calls"].as_u64().unwrap() > 0, "{report}");
    assert!(at("p50") > 0 && at("p50") <= at("p99") && at("p99") <= at("max"), "{report}");
    report
}

#[tokio::test]
async fn measures_every_kind_of_request_and_deletes_its_resource() {
    simulate!();
    let node = Node::start().await;
    for call in ["acquire", "release", "wait"] {
        let args = [&SHORT_RUN[..], &["--json", "--call", call]].concat();
        let report = parse_report(&assert_exit(&run_cli(&node.client, &args).await, 0));
        assert_eq!((&report["call"], &report["rate"]), (&call.into(), &Value::Null));
    }
    let listed = assert_exit(&run_cli(&node.client, &["resource", "list"]).await, 0);
    assert!(!listed.contains("bench"), "{listed}");

    // Run at a fixed rate, with the report as text.
    let args = [&SHORT_RUN[..], &["--rate", "200"]].concat();
    let stdout = assert_exit(&run_cli(&node.client, &args).await, 0);
    assert!(stdout.contains("8 connections") && stdout.contains("p99.9"), "{stdout}");
}

#[tokio::test]
async fn sends_distinct_keys_to_an_existing_resource() {
    let node = Node::start().await;
    assert_exit(
        &run_cli(&node.client, &["resource", "create", "a/b", "--concurrency", "1"]).await,
        0,
    );
    // A repeated key would return the first lease instead of exhausting the limit.
    let args = [&SHORT_RUN[..], &["--resource", "a/b", "--idempotency-keys"]].concat();
    assert_stderr(&run_cli(&node.client, &args).await, 1, &["status 429"]);
    let listed = assert_exit(&run_cli(&node.client, &["resource", "list"]).await, 0);
    assert!(listed.contains("a/b"), "{listed}");
}

/// `bench null` starts a server that responds without doing any work.
#[tokio::test]
async fn measures_the_null_server_as_a_baseline() {
    simulate!();
    let mut null_server =
        ratequeue_command().args(["bench", "null"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(null_server.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().unwrap();
    let url = line.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
    let url = url.trim_end_matches('.');

    let args =
        [&SHORT_RUN[..], &["--json", "--call", "null", "--rate", "500", "--url", url]].concat();
    let report = parse_report(&assert_exit(&run(&args, &[]).await, 0));
    let calls = report["calls"].as_u64().unwrap();
    assert!((100..=151).contains(&calls), "expected 500 requests per second for 0.3 s: {report}");
}

/// A real node closes connections only while it is busy, so this server closes all of them.
#[tokio::test]
async fn reconnects_after_a_response_that_closes_its_connection() {
    let respond = async || ([(header::CONNECTION, "close")], r#"{"id":"a"}"#);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());

    let flags = ["--json", "--call=release", "--resource=r", "--rate=200", "--time=1s"];
    let args = [&["bench", "load", "--connections=1", "--warm-up=0", "--url", &url], &flags[..]];
    let report = parse_report(&assert_exit(&run(&args.concat(), &[]).await, 0));
    assert!(report["calls"].as_u64().unwrap() > 1, "{report}");
}

#[tokio::test]
async fn fails_on_rejections_unreachable_servers_and_invalid_urls() {
    let node = Node::start().await;
    // A real node does not serve the request that is meant for the null server.
    let args = [&SHORT_RUN[..], &["--call", "null"]].concat();
    assert_stderr(&run_cli(&node.client, &args).await, 1, &["status 404", "resource-not-found"]);
    let args = [&SHORT_RUN[..], &["--call", "redis", "--url", "redis://127.0.0.1:1"]].concat();
    assert_stderr(&run(&args, &[]).await, 1, &["127.0.0.1:1", "refused"]);
    // An HTTPS URL needs a readable CA file, and a kind of request that supports TLS.
    let args = [&SHORT_RUN[..], &["--url", "https://127.0.0.1:1"]].concat();
    assert_stderr(&run(&args, &[]).await, 2, &["--ca"]);
    assert_stderr(
        &run(&[&args[..], &["--ca", "missing.crt"]].concat(), &[]).await,
        2,
        &["missing.crt"],
    );
    assert_stderr(
        &run(&[&args[..], &["--call", "etcd"]].concat(), &[]).await,
        2,
        &["does not support TLS"],
    );
    let args = [&SHORT_RUN[..], &["--call=redis", "--url=redis://:secret@127.0.0.1:1"]].concat();
    let stderr = assert_stderr(&run(&args, &[]).await, 2, &["user name or password"]);
    assert!(!stderr.contains("secret"), "{stderr}");
}
