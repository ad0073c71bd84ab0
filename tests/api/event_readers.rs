//! Many event streams, half of which are never read. The node keeps serving acquires, buffers no
//! backlog for the stalled streams, and disconnects them.

use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use ratequeue_test_clock::simulate;
use reqwest::Response;
use serde_json::json;
use socket2::{Domain, Socket, Type};
use tokio::task::JoinSet;

use crate::harness::{Client, Node, concurrency, eventually};

/// The number of streams that are read continuously.
const READERS: usize = 100;
/// The number of streams that are never read.
const STALLED_READERS: usize = 100;
const CLIENTS: usize = 16;
const ACQUIRES_PER_CLIENT: usize = 100;
/// The most that the node's memory may grow during the test.
const MEMORY_MIB_MAX: u64 = 200;

/// Opens an event stream that is never read.
fn open_stalled_stream(address: SocketAddr) -> Socket {
    let stream = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    // Imitate a real network. On loopback the kernel would buffer megabytes for this socket.
    stream.set_recv_buffer_size(4_096).unwrap();
    stream.set_tcp_mss(1_400).unwrap();
    stream.connect(&address.into()).unwrap();
    (&stream).write_all(b"GET /v1/events HTTP/1.1\r\nHost: node\r\n\r\n").unwrap();
    stream
}

/// Counts the node's sockets, both connections and listeners.
fn socket_count(node: &Node) -> usize {
    let files = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
    let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}

/// Opens a stream of `granted` events, and waits for its `ready` message.
async fn open_stream(url: &str) -> Response {
    let mut stream = reqwest::get(format!("{url}/v1/events?kinds=granted")).await.unwrap();
    let first = stream.chunk().await.unwrap().expect("the stream starts");
    assert!(first.starts_with(b"event: ready"), "{first:?}");
    stream
}

/// Reads a stream until it has delivered `grants` grants.
async fn read_grants(mut stream: Response, grants: usize) {
    let (mut seen, mut buffer) = (0, Vec::new());
    while seen < grants {
        buffer.extend_from_slice(&stream.chunk().await.unwrap().expect("the stream stays open"));
        // Keep an incomplete last line for the next iteration.
        let end = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines = buffer[..end].split(|byte| *byte == b'\n');
        seen += lines.filter(|line| *line == b"event: granted").count();
        buffer.drain(..end);
    }
}

#[tokio::test]
async fn slow_a_stalled_event_reader_is_disconnected_and_blocks_no_client() {
    let node = Node::start().await;
    node.client.create("r", concurrency(1_000)).await;
    let address: SocketAddr = node.client.address().parse().unwrap();
    let (memory_before, files_before, sockets_before) =
        (node.memory_mib(), node.open_files(), socket_count(&node));
    let mut readers = JoinSet::new();
    for _ in 0..READERS {
        readers.spawn(read_grants(open_stream(&node.url()).await, CLIENTS * ACQUIRES_PER_CLIENT));
    }
    let stalled: Vec<Socket> = (0..STALLED_READERS).map(|_| open_stalled_stream(address)).collect();
    eventually("all streams are open", || async {
        (node.open_files() >= files_before + READERS + STALLED_READERS).then_some(())
    })
    .await;

    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        // A separate client closes its connection when its task ends, so the socket count below
        // cannot mistake that connection for a stream.
        let client = Client::new(node.url());
        clients.spawn(async move {
            for _ in 0..ACQUIRES_PER_CLIENT {
                let lease = client.granted("r", json!({})).await;
                client.release(&lease.id()).await.is(200);
            }
        });
    }
    clients.join_all().await;
    tokio::time::timeout(Duration::from_secs(60), readers.join_all())
        .await
        .expect("all readers finish");
    let growth_mib = node.memory_mib().saturating_sub(memory_before);
    println!("{growth_mib} MiB for {READERS} readers and {STALLED_READERS} that never read");
    assert!(growth_mib <= MEMORY_MIB_MAX, "{growth_mib} MiB");

    eventually("the stalled streams are disconnected", || async {
        (socket_count(&node) <= sockets_before).then_some(())
    })
    .await;
    for stream in stalled {
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let mut received = Vec::new();
        // Expect the buffered data, and then a clean close or a reset.
        let ended = (&stream).read_to_end(&mut received);
        assert!(!ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock));
        assert!(received.starts_with(b"HTTP/1.1 200"));
    }
}

/// The filter skips a backlog of about 41,000 events of another resource. If the stream paused
/// after every 512 events that it skipped, it would need 16 s to catch up.
#[tokio::test]
async fn slow_a_filtered_stream_does_not_pause_behind_other_events() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create("quiet", concurrency(1)).await;
    client.create("busy", concurrency(1)).await;
    let start = client.applied_index().await + 1;
    // 160 batches of 256 items produce 40,960 events. All items but the first are rejected.
    let rejected = json!({"items": vec![json!({"resource": "busy"}); 256]});
    for _ in 0..160 {
        client.post("/v1/acquire:batch", rejected.clone()).await.is(200);
    }
    client.granted("quiet", json!({})).await;

    let stream = reqwest::Client::new()
        .get(format!("{}/v1/events?resource=quiet", node.url()))
        .header("last-event-id", format!("local:{start}:0"));
    let caught_up = read_grants(stream.send().await.unwrap(), 1);
    tokio::time::timeout(Duration::from_secs(10), caught_up).await.expect("the grant arrives");
}
