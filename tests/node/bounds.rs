//! Limits on connections and file descriptors. A client that opens many connections, or never reads
//! its responses, does not affect other clients.

use std::fs;
use std::time::Duration;

use crate::harness::{Client, Node, Start, concurrency, eventually};
use futures::future::join_all;
use reqwest::Method;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The deadline for an operation that other clients must not delay.
const PROMPT: Duration = Duration::from_secs(5);
/// The node's file descriptor limit.
const FILES: usize = 256;
/// The number of connections that send no request.
const IDLE: usize = 2_000;
/// The number of connections whose responses are never read.
const UNREAD: usize = 50;
/// The number of requests per unread connection. Their responses far exceed the socket buffers.
const REQUESTS: usize = 400;

async fn node(shell: &str) -> Node {
    let node = Start::dev().after(shell).run().await;
    node.client.create("r", concurrency(10_000)).await;
    node
}

/// Opens a connection that sends requests and never reads the responses.
async fn unread(node: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(node.client.address()).await.unwrap();
    stream
        .write_all("GET /openapi.json HTTP/1.1\r\nhost: x\r\n\r\n".repeat(REQUESTS).as_bytes())
        .await
        .unwrap();
    stream
}

/// Returns a client that must open a new connection.
fn newcomer(node: &Node) -> Client {
    Client::new(node.url())
}

#[tokio::test]
async fn idle_and_unread_connections_do_not_lock_out_new_clients() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let node = node(&format!("ulimit -n {FILES}")).await;

    let unread = join_all((0..UNREAD).map(|_| unread(&node))).await;
    let mut idle = Vec::new();
    for _ in 0..IDLE {
        idle.push(
            timeout(PROMPT, TcpStream::connect(node.client.address()))
                .await
                .expect("the connection must be accepted")
                .unwrap(),
        );
    }
    for _ in 0..20 {
        let client = newcomer(&node);
        let calls = async {
            client.get("/healthz").await.is(200);
            client.granted("r", json!({})).await;
        };
        timeout(PROMPT, calls).await.expect("a new client must get a response");
    }

    assert!(node.open_files() < FILES, "the node must keep descriptors free for its log");
    assert!(!node.stderr().contains("cannot accept connections"), "{}", node.stderr());
    drop((unread, idle));
}

#[tokio::test]
async fn slow_a_connection_with_an_unread_response_is_closed() {
    let node = node("true").await;
    let before = node.open_files();
    let connections = join_all((0..UNREAD).map(|_| unread(&node))).await;
    eventually("the node has accepted the connections", || async {
        (node.open_files() >= before + UNREAD).then_some(())
    })
    .await;
    eventually("the node closes the unread connections", || async {
        (node.open_files() < before + UNREAD / 2).then_some(())
    })
    .await;
    drop(connections);
    node.client.get("/healthz").await.is(200);
}

/// Long-polls in the queue, and retries while the node is at its connection limit.
async fn wait(client: Client) {
    let body = json!({"wait_ms": 60_000, "hold_ms": 30_000});
    loop {
        let call =
            client.try_call(Method::POST, "/v1/resources/r/acquire", &[], Some(body.clone()));
        if call.await.is_ok_and(|answer| answer.status != 429) {
            return;
        }
    }
}

#[tokio::test]
async fn health_checks_succeed_while_all_connections_are_busy() {
    // This descriptor limit allows 31 connections.
    let node = Start::dev().after("ulimit -n 128").run().await;
    node.client.create("r", concurrency(1)).await;
    let held = node.client.granted("r", json!({})).await;

    // The last waiter evicts the harness's own idle connection.
    let mut waiting = JoinSet::new();
    for number in 0..31 {
        if number == 30 {
            let depth =
                || async { (node.client.stats("r").await["queue_depth"] == 30).then_some(()) };
            eventually("30 requests are queued", depth).await;
        }
        waiting.spawn(wait(newcomer(&node)));
    }
    let refused = eventually("the node is at its connection limit", || async {
        let client = newcomer(&node);
        timeout(PROMPT, client.get("/healthz"))
            .await
            .expect("health checks must get a response")
            .is(200);
        timeout(PROMPT, client.get("/readyz"))
            .await
            .expect("health checks must get a response")
            .is(200);
        let answer = client.get("/v1/resources/r").await;
        (answer.status != 200).then_some(answer)
    })
    .await;
    refused.problem(429, "too-many-requests").assert_detail(&["connection limit"]);
    assert_eq!(refused.header("retry-after"), Some("1"));
    assert_eq!(refused.header("ratequeue-served-by"), Some("1"));

    waiting.abort_all();
    while waiting.join_next().await.is_some() {}
    let client = newcomer(&node);
    eventually("the node accepts requests again", || async {
        let answer = client.try_call(Method::GET, "/v1/resources/r", &[], None).await;
        answer.is_ok_and(|answer| answer.status == 200).then_some(())
    })
    .await;
    client.release(&held.id()).await.is(200);
}

#[tokio::test]
async fn the_soft_limit_is_raised() {
    let node = node("ulimit -S -n 64 && ulimit -H -n 512").await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid())).unwrap();
    let files: Vec<&str> = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .unwrap()
        .split(' ')
        .collect();
    assert_eq!(files.iter().filter(|word| **word == "512").count(), 2, "{limits}");
    assert!(
        node.stderr().contains("open_files=512") && node.stderr().contains("connections=415"),
        "{}",
        node.stderr()
    );
}

#[tokio::test]
async fn too_low_a_descriptor_limit_is_rejected_with_advice() {
    let start = Start::dev().after("ulimit -n 100");
    let ended = timeout(PROMPT, start.process().wait()).await.expect("the node must exit").unwrap();
    assert_eq!(ended.code(), Some(2));
    let stderr = start.stderr();
    assert!(stderr.contains("may open 100 files") && stderr.contains("ulimit -n"), "{stderr}");
    assert!(!start.data.exists(), "the data directory must not be created");
}

#[tokio::test]
async fn a_node_survives_running_out_of_descriptors() {
    let node = node("true").await;
    let pid = Pid::from_raw(i32::try_from(node.pid()).unwrap());
    let limit = getrlimit(Resource::Nofile);

    // Lower the limit below the number already open, so that the node can open nothing more.
    let before = prlimit(pid, Resource::Nofile, Rlimit { current: Some(10), ..limit }).unwrap();
    let refused = newcomer(&node);
    let waiting = tokio::spawn(async move { refused.get("/healthz").await.status });
    eventually("the node runs out of descriptors", || async {
        node.stderr().contains("cannot accept connections").then_some(())
    })
    .await;
    for _ in 0..20 {
        let lease = node.client.granted("r", json!({})).await;
        node.client.release(&lease.id()).await.is(200);
    }

    prlimit(pid, Resource::Nofile, before).unwrap();
    assert_eq!(
        timeout(PROMPT, waiting).await.expect("the connection must be accepted").unwrap(),
        200
    );
    assert_eq!(
        node.stderr().matches("cannot accept connections").count(),
        1,
        "the error must be logged only once"
    );
}
