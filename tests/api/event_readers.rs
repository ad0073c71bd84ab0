//! Many event streams, half of which are never read. The node keeps serving acquires, buffers no
//! backlog for the stalled streams, and disconnects them.

use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use reqwest::Response;
use serde_json::json;
use socket2::{Domain, Socket, Type};
use tokio::task::JoinSet;

use crate::harness::{Client, Node, concurrency, eventually};

const READERS: usize = 100;
/// The number of streams that are never read.
const DEAF: usize = 100;
const CALLERS: usize = 16;
const CALLS: usize = 100;
/// The most that the node's memory may grow during the test.
const MEMORY_MIB_MAX: u64 = 200;

/// Opens an event stream that is never read.
fn deaf(address: SocketAddr) -> Socket {
    let stream = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    // Imitate a real network. On loopback the kernel would buffer megabytes for this socket.
    stream.set_recv_buffer_size(4_096).unwrap();
    stream.set_tcp_mss(1_400).unwrap();
    stream.connect(&address.into()).unwrap();
    (&stream).write_all(b"GET /v1/events HTTP/1.1\r\nHost: node\r\n\r\n").unwrap();
    stream
}

/// Counts the node's sockets, both connections and listeners.
fn sockets(node: &Node) -> usize {
    let files = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
    let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}

/// Opens a stream of `granted` events, and waits for its `ready` message.
async fn open(url: &str) -> Response {
    let mut stream = reqwest::get(format!("{url}/v1/events?kinds=granted")).await.unwrap();
    let first = stream.chunk().await.unwrap().expect("the stream starts");
    assert!(first.starts_with(b"event: ready"), "{first:?}");
    stream
}

/// Reads a stream until it has delivered `grants` grants.
async fn read(mut stream: Response, grants: usize) {
    let (mut seen, mut rest) = (0, Vec::new());
    while seen < grants {
        rest.extend_from_slice(&stream.chunk().await.unwrap().expect("the stream stays open"));
        // Keep an incomplete last line for the next iteration.
        let end = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines = rest[..end].split(|byte| *byte == b'\n');
        seen += lines.filter(|line| *line == b"event: granted").count();
        rest.drain(..end);
    }
}

#[tokio::test]
async fn a_stalled_event_reader_is_disconnected_and_blocks_no_client() {
    let node = Node::start().await;
    node.client.create("r", concurrency(1_000)).await;
    let address: SocketAddr = node.client.address().parse().unwrap();
    let (before, others, kept) = (node.memory_mib(), node.open_files(), sockets(&node));
    let mut readers = JoinSet::new();
    for _ in 0..READERS {
        readers.spawn(read(open(&node.url()).await, CALLERS * CALLS));
    }
    let deaf: Vec<Socket> = (0..DEAF).map(|_| deaf(address)).collect();
    eventually("all streams are open", || async {
        (node.open_files() >= others + READERS + DEAF).then_some(())
    })
    .await;

    let mut callers = JoinSet::new();
    for _ in 0..CALLERS {
        // A separate client closes its connection when its task ends, so the socket count below
        // cannot mistake that connection for a stream.
        let client = Client::new(node.url());
        callers.spawn(async move {
            for _ in 0..CALLS {
                let lease = client.granted("r", json!({})).await;
                client.release(&lease.id()).await.is(200);
            }
        });
    }
    callers.join_all().await;
    tokio::time::timeout(Duration::from_secs(60), readers.join_all())
        .await
        .expect("all readers finish");
    let taken = node.memory_mib().saturating_sub(before);
    println!("{taken} MiB for {READERS} readers and {DEAF} that never read");
    assert!(taken <= MEMORY_MIB_MAX, "{taken} MiB");

    eventually("the stalled streams are disconnected", || async {
        (sockets(&node) <= kept).then_some(())
    })
    .await;
    for stream in deaf {
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let mut told = Vec::new();
        // Expect the buffered data, and then a clean close or a reset.
        let ended = (&stream).read_to_end(&mut told);
        assert!(!ended.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock));
        assert!(told.starts_with(b"HTTP/1.1 200"));
    }
}

/// The filter skips a backlog of about 41,000 events of another resource. If the stream paused
/// after every 512 events that it skipped, it would need 16 s to catch up.
#[tokio::test]
async fn slow_a_filtered_stream_does_not_pause_behind_other_events() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("quiet", concurrency(1)).await;
    client.create("busy", concurrency(1)).await;
    let start = client.applied_index().await + 1;
    let rejected = json!({"items": vec![json!({"resource": "busy"}); 256]});
    for _ in 0..160 {
        client.post("/v1/acquire:batch", rejected.clone()).await.is(200);
    }
    client.granted("quiet", json!({})).await;

    let stream = reqwest::Client::new()
        .get(format!("{}/v1/events?resource=quiet", node.url()))
        .header("last-event-id", format!("local:{start}:0"));
    let caught_up = read(stream.send().await.unwrap(), 1);
    tokio::time::timeout(Duration::from_secs(10), caught_up).await.expect("the grant arrives");
}
