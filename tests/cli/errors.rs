//! CLI errors: unreachable nodes, servers that are not RateQueue, and messages that use CLI terms
//! instead of HTTP details.

use std::process::Stdio;
use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::resources::FILE;
use super::{assert_exit, assert_stderr, node_with_one_slot, run_cli, text};
use crate::harness::{Node, concurrency, ratequeue_command, run};

/// The deadline for reporting a dead node, which normally takes about a second. It is well
/// below the retry timeout of 10 s.
const REPORT_DEADLINE: Duration = Duration::from_secs(5);

#[tokio::test]
async fn an_unreachable_server_is_reported_promptly() {
    simulate!();
    let mut node = node_with_one_slot().await;
    let url = node.url();
    node.kill().await;
    let file = node.test_dir().file("limits.toml", FILE);

    // Each command with its exit code. `acquire` has its own codes, where 69 means unavailable.
    let commands = [
        (&["resource", "list"][..], 1),
        (&["resource", "apply", "-f", file.to_str().unwrap()], 1),
        (&["stats"], 1),
        (&["acquire", "r", "--", "true"], 69),
        (&["acquire", "r", "--wait", "1s", "--", "true"], 69),
    ];

    let start = Instant::now();
    let mut running = tokio::task::JoinSet::new();
    for (args, code) in commands {
        let (url, args) =
            (url.clone(), args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>());
        running.spawn(async move {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            (run(&args, &[("RATEQUEUE_URL", &url)]).await, code)
        });
    }

    for (output, code) in running.join_all().await {
        assert_stderr(&output, code, &[&format!("cannot connect to {url}"), "Connection refused"]);
    }

    assert!(
        start.elapsed() < bound(REPORT_DEADLINE),
        "reporting the dead node took {:?}",
        start.elapsed()
    );
}

/// The URL points to some other HTTP server.
#[tokio::test]
async fn reports_a_server_that_is_not_ratequeue() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let response =
                b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello";
            let _ = stream.write_all(response).await;
        }
    });

    let output = run(&["resource", "list"], &[("RATEQUEUE_URL", &url)]).await;
    server.abort();
    assert_exit(&output, 1);
    let stderr = text(&output.stderr);

    assert!(
        stderr.contains(&url) && stderr.contains("does not respond like a RateQueue node"),
        "{stderr}"
    );
}

#[tokio::test]
async fn slow_a_failed_connection_reports_its_cause() {
    simulate!();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let not_http = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 1_024]).await;
            let _ = stream.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").await;
        }
    });

    for (url, expected) in [
        ("http://no-such-host.invalid:7600", &["lookup", "no-such-host.invalid"][..]),
        ("http://127.0.0.1:1", &["Connection refused"]),
        (&not_http, &["HTTP"]),
        (&not_http.replace("http", "https"), &["does not speak TLS", "http://"]),
        ("http://127.0.0.1:1/v1/keys", &["includes the API path", "use http://127.0.0.1:1"]),
    ] {
        let output = run(&["resource", "list"], &[("RATEQUEUE_URL", url)]).await;
        let stderr = text(&output.stderr);
        assert!(expected.iter().all(|part| stderr.contains(part)), "{url}: {stderr}");
    }

    server.abort();
}

/// The first URL is a dead node, or one that accepts connections but never responds. The second URL
/// is a healthy node.
#[tokio::test]
async fn failover_from_a_dead_node_takes_about_a_second() {
    simulate!();
    let node = node_with_one_slot().await;
    let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hung = format!("http://{}", hung.local_addr().unwrap());

    for first in ["http://127.0.0.1:1", &hung] {
        let urls = format!("{first},{}", node.url());
        for args in [&["resource", "list"][..], &["acquire", "r", "--", "true"]] {
            let start = Instant::now();
            assert_exit(&run(args, &[("RATEQUEUE_URL", &urls)]).await, 0);
            assert!(
                start.elapsed() < bound(Duration::from_millis(3_500)),
                "{first}, {args:?}: {:?}",
                start.elapsed()
            );
        }
    }
}

#[tokio::test]
async fn error_messages_contain_no_http_details() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    client.granted("r", json!({"ttl_ms": 600_000})).await;

    for args in [
        &["acquire", "none", "--", "true"][..],
        &["acquire", "r", "--", "true"],
        &["acquire", "r", "--wait", "200ms", "--", "true"],
        &["resource", "get", "none"],
        &["resource", "delete", "none"],
        &["stats", "none"],
        &["lease", "get", "local.1"],
        &["lease", "release", "local.1"],
        &["cluster", "transfer-leader", "--to", "7"],
    ] {
        let output = run_cli(client, args).await;
        let stderr = text(&output.stderr);
        assert!(
            !output.status.success() && stderr.starts_with("ratequeue: "),
            "{args:?}: {stderr}"
        );
        for http_detail in ["PUT", "POST", "/v1/", "wait_ms", "request is malformed", "HTTP"] {
            assert!(
                !stderr.contains(http_detail),
                "the error of {args:?} contains {http_detail}: {stderr}"
            );
        }
    }
}

#[tokio::test]
async fn a_failed_write_to_stdout_is_an_error_unless_the_pipe_was_closed() {
    let node = node_with_one_slot().await;
    let run_to = async |args: &[&str], stdout: Stdio| {
        let mut command = ratequeue_command();
        command.args(args).env("RATEQUEUE_URL", node.url());
        let child = command.stdout(stdout).stderr(Stdio::piped()).spawn().unwrap();
        child.wait_with_output().await.unwrap()
    };
    let create_key = ["key", "create", "w", "--scope", "acquire"];
    for args in [&create_key[..], &["resource", "list"], &["openapi"], &["--help"]] {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        assert_stderr(&run_to(args, full.into()).await, 1, &["cannot write to standard output"]);
    }
    // The reader of the pipe has gone, as after `| head`.
    let (_, closed) = std::io::pipe().unwrap();
    assert_eq!(assert_stderr(&run_to(&["openapi"], closed.into()).await, 0, &[]), "");
}

/// `serve` is not a command, but a likely guess.
#[tokio::test]
async fn serve_suggests_the_commands_that_start_a_server() {
    let stderr = assert_stderr(&run(&["serve"], &[]).await, 2, &["'dev'", "'node'"]);
    // The argument parser would suggest `restore`, which is spelled similarly.
    assert!(!stderr.contains("restore"), "{stderr}");
}

#[tokio::test]
async fn a_ca_with_a_plain_url_causes_one_warning() {
    let node = node_with_one_slot().await;
    let directory = node.test_dir().path().join("certs").display().to_string();
    assert_exit(&run(&["cert", "ca", "--name", "dev", "--dir", &directory], &[]).await, 0);
    let ca = format!("{directory}/ca.crt");
    for command in [&["resource", "list"], &["cluster", "status"]] {
        let output = run_cli(&node.client, &[command, &["--ca", &ca][..]].concat()).await;
        assert_eq!(assert_stderr(&output, 0, &[&node.url()]).matches("plain text").count(), 1);
    }
}

#[tokio::test]
async fn a_missing_key_is_reported_once() {
    let node = Node::with_keys().await;
    let output = run_cli(&node.client, &["resource", "list"]).await;
    let message = assert_stderr(&output, 1, &["(unauthenticated)", "--api-key", "key create"]);
    assert_eq!(message.matches("Missing or invalid API key").count(), 1, "{message}");
}
