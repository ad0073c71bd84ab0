//! Malformed, oversized and incomplete HTTP requests, sent as raw bytes.

use std::time::Duration;

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::{Client, Node, concurrency};

/// The longest time to wait for a response, or for the server to close a connection.
const DEADLINE: Duration = Duration::from_secs(30);
/// The time within which an oversized body must be rejected.
const REJECTION_DEADLINE: Duration = Duration::from_secs(1);

async fn connect(client: &Client) -> TcpStream {
    TcpStream::connect(client.address()).await.unwrap()
}

/// Sends bytes, and reads until the server closes the connection. I/O errors are ignored, because
/// the server may close it early.
async fn send(client: &Client, bytes: &[u8]) -> String {
    let mut stream = connect(client).await;
    let _ = stream.write_all(bytes).await;
    let mut received = Vec::new();
    let read = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut received)).await;
    assert!(read.is_ok(), "the server must close the connection");
    String::from_utf8_lossy(&received).into_owned()
}

#[tokio::test]
async fn malformed_http_is_rejected_and_the_connection_closed() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let before = client.group().await;

    for bytes in [
        &b"garbage\r\n\r\n"[..],
        // The start of a TLS handshake.
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"GET /healthz HTTP/9.9\r\n\r\n",
        b"GET /\x00 HTTP/1.1\r\nhost: x\r\n\r\n",
        b"GET /healthz HTTP/1.1\r\nhost: x\r\nbad header\r\n\r\n",
        b"GET /healthz HTTP/1.1\r\nhost: x\r\nnul: \x00\r\n\r\n",
        b"POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: x\r\n\r\n",
        b"POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: -1\r\n\r\n",
        b"POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\ncontent-length: 3\r\n\r\n{}",
    ] {
        let response = send(client, bytes).await;
        let request = String::from_utf8_lossy(bytes);
        // The server may also close the connection without a response, for example if the bytes
        // belong to another protocol.
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{request:?} got {response:?}");
    }

    // A corrupt HTTP/2 preface gets no HTTP/1.1 response, but its connection is closed too.
    send(client, b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n").await;

    let after = client.group().await;
    assert_eq!(after["digest"], before["digest"]);
    assert_eq!(after["applied_index"], before["applied_index"]);
}

#[tokio::test]
async fn rejects_oversized_or_too_many_headers() {
    let node = Node::start().await;
    let client = &node.client;
    let large =
        format!("GET /healthz HTTP/1.1\r\nhost: x\r\nbig: {}\r\n\r\n", "x".repeat(1024 * 1024));
    let many: String = (0..500).map(|n| format!("h{n}: x\r\n")).collect();
    let many = format!("GET /healthz HTTP/1.1\r\nhost: x\r\n{many}\r\n");
    let long = format!("GET /{} HTTP/1.1\r\nhost: x\r\n\r\n", "x".repeat(1024 * 1024));
    for (request, statuses) in [(large, [431, 400]), (many, [431, 400]), (long, [414, 431])] {
        let response = send(client, request.as_bytes()).await;
        // A client that is disconnected while it is still sending may not receive the response.
        let has_status =
            statuses.iter().any(|status| response.starts_with(&format!("HTTP/1.1 {status}")));
        assert!(has_status || response.is_empty(), "{response}");
    }
    client.get("/healthz").await.is(200);
}

/// hyper rejects these request heads (the request line and the headers) before any handler runs.
/// The response must still have the usual headers and problem body.
#[tokio::test]
async fn a_rejected_request_head_gets_a_problem_response() {
    let node = Node::start().await;
    // A request may have at most 64 headers.
    let many: String = (0..65).map(|n| format!("h{n}: x\r\n")).collect();
    let many = format!("GET /healthz HTTP/1.1\r\n{many}\r\n");
    let bad = "GET /healthz HTTP/1.1\r\nhost: x\r\nbad header\r\n\r\n".to_owned();

    for (request, status, code) in [(many, 431, "head-too-large"), (bad, 400, "bad-request")] {
        let response = send(&node.client, request.as_bytes()).await;
        let (head, body) =
            response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{response:?}"));
        let head = head.to_ascii_lowercase();
        assert!(head.starts_with(&format!("http/1.1 {status} ")), "{response}");
        for header in [
            "connection: close",
            "content-type: application/problem+json",
            "ratequeue-served-by: 1",
        ] {
            assert!(head.contains(header), "{header}: {response}");
        }
        assert!(head.contains(&format!("content-length: {}", body.len())), "{response}");
        let problem: Value = serde_json::from_str(body).unwrap();
        assert_eq!(
            (&problem["status"], &problem["code"]),
            (&json!(status), &json!(code)),
            "{response}"
        );
        assert!(problem["request_id"].is_string() && problem["detail"].is_string(), "{response}");
    }
}

#[tokio::test]
async fn garbage_after_a_request_does_not_affect_its_response() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(2)).await;
    let post = "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n\r\n{}";
    let response = send(client, format!("{post}{post}\x01garbage\r\n\r\n").as_bytes()).await;
    assert_eq!(response.matches("HTTP/1.1 200 OK").count(), 2, "{response}");
    assert_eq!(response.matches("\"state\":\"held\"").count(), 2, "{response}");
    assert!(!response.contains("garbage"));
    assert_eq!(client.stats("r").await["held"], 2);
}

#[tokio::test]
async fn a_truncated_request_has_no_effect() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let before = client.group().await;

    // Some requests are truncated in the head, and others in the body.
    for partial in [
        "POST /v1/resources/r/acqui",
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\n",
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: 20\r\n\r\n{\"load\":",
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n",
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n{}\r\n",
    ] {
        let mut stream = connect(client).await;
        stream.write_all(partial.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut received = Vec::new();
        let read = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut received)).await;
        assert!(read.is_ok(), "the server must close the connection after {partial:?}");
        let received = String::from_utf8_lossy(&received);
        assert!(
            received.is_empty() || received.starts_with("HTTP/1.1 400"),
            "{partial:?} got {received:?}"
        );
    }

    let after = client.group().await;
    assert_eq!(
        (&after["digest"], &after["applied_index"]),
        (&before["digest"], &before["applied_index"])
    );
}

#[tokio::test]
async fn stalled_senders_do_not_block_other_clients() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let mut slow = Vec::new();

    for partial in [
        "GET /hea",
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: 11\r\n\r\n{\"lo",
    ] {
        for _ in 0..100 {
            let mut stream = connect(client).await;
            stream.write_all(partial.as_bytes()).await.unwrap();
            slow.push(stream);
        }
    }

    client.granted("r", json!({})).await;
    // A request that is completed late is handled like any other: the slot is held, so it gets 429.
    let mut last = slow.pop().unwrap();
    last.write_all(b"ad\": 1}").await.unwrap();
    let mut received = [0; 1024];
    let read = tokio::time::timeout(DEADLINE, last.read(&mut received)).await.unwrap().unwrap();

    let received = String::from_utf8_lossy(&received[..read]);
    assert!(received.starts_with("HTTP/1.1 429"), "{received}");
}

#[tokio::test]
async fn slow_an_incomplete_request_body_times_out() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let head = "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: 20\r\nconnection: close\r\n\r\n{\"lo";
    let response = send(client, head.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 4"), "{response}");
    assert!(response.contains("bad-request"), "{response}");
}

/// Reads one response: its head, and a body of the announced length.
async fn read_response(stream: &mut TcpStream) -> String {
    let mut received = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&received).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            if body.len() >= length.expect("the response has no content-length").parse().unwrap() {
                return text;
            }
        }
        let read = stream.read_buf(&mut received).await.unwrap();
        assert!(read > 0, "the response is truncated: {text:?}");
    }
}

#[tokio::test]
async fn an_oversized_content_length_is_rejected_at_once() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    for (target, length) in [
        ("POST /v1/resources/r/acquire", 64 * 1024 + 1),
        ("POST /v1/resources/r/acquire", 1 << 60),
        ("PUT /v1/resources/r", 1 << 60),
        ("POST /v1/leases/local.00000000000000000000/release", 1 << 60),
        ("POST /v1/cluster/changes", 1_u64 << 60),
    ] {
        let mut stream = connect(client).await;
        let head = format!("{target} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let response = tokio::time::timeout(REJECTION_DEADLINE, read_response(&mut stream)).await;
        let response = response
            .unwrap_or_else(|_| panic!("{target} of {length} bytes was not rejected at once"));
        assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
        assert!(
            response.contains("body-too-large") && response.contains("connection: close"),
            "{response}"
        );

        // The server also closes its side of the connection at once.
        let end = tokio::time::timeout(REJECTION_DEADLINE, stream.read(&mut [0])).await;
        assert_eq!(end.expect("the server must close the connection").unwrap(), 0);
    }
}

#[tokio::test]
async fn an_oversized_chunked_body_is_rejected_before_its_end() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let mut stream = connect(client).await;
    let head =
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n";
    let chunk = format!("{:x}\r\n{}\r\n", 65 * 1024, "x".repeat(65 * 1024));
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(chunk.as_bytes()).await.unwrap();
    let response = tokio::time::timeout(REJECTION_DEADLINE, read_response(&mut stream))
        .await
        .expect("the request must be rejected at once");
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
}

/// A client may send its whole body before it reads the response. The server must not close the
/// connection before then.
#[tokio::test]
async fn a_client_that_keeps_sending_still_receives_the_413() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let mut stream = connect(client).await;
    let body = vec![b'x'; 8 * 1024 * 1024];
    let length = body.len();

    let head = format!(
        "POST /v1/resources/r/acquire HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();

    for part in body.chunks(512 * 1024) {
        tokio::time::sleep(Duration::from_millis(20)).await;
        stream.write_all(part).await.expect("the server must keep reading the body");
    }

    let response = tokio::time::timeout(DEADLINE, read_response(&mut stream)).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
}
