//! Limits on connections and file descriptors. A client that opens many connections, or never reads
//! its responses, does not affect other clients.

use std::fs;
use std::time::Duration;

use crate::harness::{Client, Node, Start, concurrency, eventually};
use futures::future::join_all;
use ratequeue_test_clock::simulate;
use reqwest::Method;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The deadline for an operation that other clients must not delay.
const DEADLINE: Duration = Duration::from_secs(5);
/// The node's file descriptor limit.
const FILE_LIMIT: usize = 256;
/// The number of connections that send no request.
const IDLE_CONNECTIONS: usize = 2_000;
/// The number of connections whose responses are never read.
const UNREAD_CONNECTIONS: usize = 50;
/// The number of requests per unread connection. Their responses far exceed the socket buffers.
const REQUESTS_PER_CONNECTION: usize = 400;

/// Starts a node with a resource `r`, in a shell that first runs `shell_command`.
async fn start_node_after(shell_command: &str) -> Node {
    let node = Start::dev().after(shell_command).run().await;
    node.client.create("r", concurrency(10_000)).await;
    node
}

/// Opens a connection that sends requests and never reads the responses.
async fn open_unread_connection(node: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(node.client.address()).await.unwrap();
    stream
        .write_all(
            "GET /openapi.json HTTP/1.1\r\nhost: x\r\n\r\n"
                .repeat(REQUESTS_PER_CONNECTION)
                .as_bytes(),
        )
        .await
        .unwrap();
    stream
}

/// Returns a client that must open a new connection.
fn new_client(node: &Node) -> Client {
    Client::new(node.url())
}

#[tokio::test]
async fn idle_and_unread_connections_do_not_lock_out_new_clients() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let node = start_node_after(&format!("ulimit -n {FILE_LIMIT}")).await;

    let unread = join_all((0..UNREAD_CONNECTIONS).map(|_| open_unread_connection(&node))).await;
    let mut idle = Vec::new();
    for _ in 0..IDLE_CONNECTIONS {
        idle.push(
            timeout(DEADLINE, TcpStream::connect(node.client.address()))
                .await
                .expect("the connection must be accepted")
                .unwrap(),
        );
    }
    for _ in 0..20 {
        let client = new_client(&node);
        let requests = async {
            client.get("/healthz").await.is(200);
            client.granted("r", json!({})).await;
        };
        timeout(DEADLINE, requests).await.expect("a new client must get a response");
    }

    assert!(node.open_files() < FILE_LIMIT, "the node must keep descriptors free for its log");
    assert!(!node.stderr().contains("cannot accept connections"), "{}", node.stderr());
    drop((unread, idle));
}

#[tokio::test]
async fn slow_a_connection_with_an_unread_response_is_closed() {
    simulate!();
    let node = start_node_after("true").await;
    let before = node.open_files();
    let connections =
        join_all((0..UNREAD_CONNECTIONS).map(|_| open_unread_connection(&node))).await;
    eventually("the node has accepted the connections", || async {
        (node.open_files() >= before + UNREAD_CONNECTIONS).then_some(())
    })
    .await;
    eventually("the node closes the unread connections", || async {
        (node.open_files() < before + UNREAD_CONNECTIONS / 2).then_some(())
    })
    .await;
    drop(connections);
    node.client.get("/healthz").await.is(200);
}

/// Long-polls in the queue, and retries while the node is at its connection limit.
async fn wait_in_queue(client: Client) {
    let body = json!({"wait_ms": 60_000, "hold_ms": 30_000});
    loop {
        let request =
            client.try_request(Method::POST, "/v1/resources/r/acquire", &[], Some(body.clone()));
        if request.await.is_ok_and(|response| response.status != 429) {
            return;
        }
    }
}

#[tokio::test]
async fn health_checks_succeed_while_all_connections_are_busy() {
    // The node reserves 97 descriptors for other uses, so this limit allows 31 connections.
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
        waiting.spawn(wait_in_queue(new_client(&node)));
    }
    // Until that waiter is connected, it may also evict this probe's connection.
    let rejected = eventually("the node is at its connection limit", || async {
        let client = new_client(&node);
        let response = client.try_request(Method::GET, "/v1/resources/r", &[], None).await;
        response.ok().filter(|response| response.status != 200)
    })
    .await;
    let client = new_client(&node);
    for path in ["/healthz", "/readyz"] {
        timeout(DEADLINE, client.get(path))
            .await
            .expect("health checks must get a response")
            .is(200);
    }
    // The node is still at its limit.
    client.get("/v1/resources/r").await.is(429);
    rejected.problem(429, "too-many-requests").assert_detail(&["connection limit"]);
    assert_eq!(rejected.header("retry-after"), Some("1"));
    assert_eq!(rejected.header("ratequeue-served-by"), Some("1"));

    waiting.abort_all();
    while waiting.join_next().await.is_some() {}
    let client = new_client(&node);
    eventually("the node accepts requests again", || async {
        let response = client.try_request(Method::GET, "/v1/resources/r", &[], None).await;
        response.is_ok_and(|response| response.status == 200).then_some(())
    })
    .await;
    client.release(&held.id()).await.is(200);
}

#[tokio::test]
async fn the_soft_limit_is_raised() {
    let node = start_node_after("ulimit -S -n 64 && ulimit -H -n 512").await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid())).unwrap();
    let files: Vec<&str> = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .unwrap()
        .split(' ')
        .collect();
    // The line shows the soft limit and the hard limit, which must both be 512.
    assert_eq!(files.iter().filter(|word| **word == "512").count(), 2, "{limits}");
    // The node reserves 97 of the 512 descriptors, which leaves 415 for client connections.
    assert!(
        node.stderr().contains("open_files=512") && node.stderr().contains("connections=415"),
        "{}",
        node.stderr()
    );
}

#[tokio::test]
async fn too_low_a_descriptor_limit_is_rejected_with_advice() {
    let start = Start::dev().after("ulimit -n 100");
    let status =
        timeout(DEADLINE, start.process().wait()).await.expect("the node must exit").unwrap();
    assert_eq!(status.code(), Some(2));
    let stderr = start.stderr();
    assert!(stderr.contains("may open 100 files") && stderr.contains("ulimit -n"), "{stderr}");
    assert!(!start.data.exists(), "the data directory must not be created");
}

#[tokio::test]
async fn a_node_survives_running_out_of_descriptors() {
    let node = start_node_after("true").await;
    let pid = Pid::from_raw(i32::try_from(node.pid()).unwrap());
    let limit = getrlimit(Resource::Nofile);

    // Lower the limit below the number already open, so that the node can open nothing more.
    let before = prlimit(pid, Resource::Nofile, Rlimit { current: Some(10), ..limit }).unwrap();
    let blocked_client = new_client(&node);
    let waiting = tokio::spawn(async move { blocked_client.get("/healthz").await.status });
    eventually("the node runs out of descriptors", || async {
        node.stderr().contains("cannot accept connections").then_some(())
    })
    .await;
    // A connection that is already open still works.
    for _ in 0..20 {
        let lease = node.client.granted("r", json!({})).await;
        node.client.release(&lease.id()).await.is(200);
    }

    // With the limit restored, the blocked client is served.
    prlimit(pid, Resource::Nofile, before).unwrap();
    assert_eq!(
        timeout(DEADLINE, waiting).await.expect("the connection must be accepted").unwrap(),
        200
    );
    assert_eq!(
        node.stderr().matches("cannot accept connections").count(),
        1,
        "the error must be logged only once"
    );
}
