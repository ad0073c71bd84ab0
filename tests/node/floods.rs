//! Clients that flood an HTTP/2 connection use little of the node's memory, and other clients are
//! still served.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::timeout;

use crate::harness::{Client, Start};

/// The duration of a flood, unless the node closes the connection first.
const FLOOD_DURATION: Duration = Duration::from_secs(3);
/// The time that another client may wait during a flood.
const DEADLINE: Duration = Duration::from_secs(5);
/// The additional memory that the node may use during a flood, in MiB.
const GROWTH_MAX_MIB: u64 = 64;

// HTTP/2 frame types.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
/// The flags END_STREAM and END_HEADERS, for a HEADERS frame that is a complete request.
const COMPLETE_REQUEST: u8 = 0x5;
/// `GET http://x/healthz`, in HPACK (RFC 7541).
const HEALTHZ_HEADERS: &[u8] = b"\x82\x86\x41\x01x\x04\x08/healthz";

/// Encodes an HTTP/2 frame (RFC 9113, section 4.1).
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Reads frames until a response's HEADERS frame arrives.
async fn wait_for_response(reader: &mut OwnedReadHalf) {
    // A frame header has 9 bytes: a length of 3 bytes, then the type, the flags and the stream.
    let mut head = [0; 9];
    while head[3] != HEADERS {
        reader.read_exact(&mut head).await.unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; usize::try_from(length).unwrap()];
        reader.read_exact(&mut payload).await.unwrap();
    }
}

/// Sends a valid request, then `first`, then the output of `next` in a loop, while checking that
/// other clients are served. Returns true if the node closed the connection.
async fn flood(first: Vec<u8>, mut next: impl FnMut() -> Vec<u8> + Send + 'static) -> bool {
    let node = Start::dev().run().await;
    node.client.get("/healthz").await.is(200);
    let before = node.memory_mib();

    let stream = TcpStream::connect(node.client.address()).await.unwrap();
    let (mut reader, mut writer) = stream.into_split();
    let request = frame(HEADERS, COMPLETE_REQUEST, 1, HEALTHZ_HEADERS);
    let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, b"")[..], &request];
    writer.write_all(&preface.concat()).await.unwrap();
    timeout(DEADLINE, wait_for_response(&mut reader))
        .await
        .expect("the first request must get a response");

    let reading = tokio::spawn(async move {
        let mut responses = vec![0; 64 * 1024];
        while reader.read(&mut responses).await.is_ok_and(|count| count > 0) {}
    });
    let flooding = tokio::spawn(async move {
        writer.write_all(&first).await.unwrap();
        let sending = async { while writer.write_all(&next()).await.is_ok() {} };
        timeout(FLOOD_DURATION, sending).await.is_ok()
    });

    while !flooding.is_finished() {
        let client = Client::new(node.url());
        timeout(DEADLINE, client.get("/healthz"))
            .await
            .expect("other clients must be served")
            .is(200);
        let growth = node.memory_mib().saturating_sub(before);
        assert!(growth < GROWTH_MAX_MIB, "the flood increased memory use by {growth} MiB");
    }
    reading.abort();
    flooding.await.unwrap()
}

#[tokio::test]
async fn rapidly_reset_http_2_streams_use_bounded_resources() {
    // A client's stream ids are odd, and `flood` uses stream 1 for its first request.
    let mut stream = 3;
    let next_frames = move || {
        let mut frames = Vec::new();
        for _ in 0..100 {
            frames.extend(frame(HEADERS, COMPLETE_REQUEST, stream, HEALTHZ_HEADERS));
            // 8 is the error code CANCEL.
            frames.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
            stream += 2;
        }
        frames
    };
    flood(Vec::new(), next_frames).await;
}

#[tokio::test]
async fn endless_continuation_frames_close_the_connection() {
    // No frame has the flag END_HEADERS, so the headers of stream 3 never end. 0x82 is `:method:
    // GET` in HPACK.
    let continuation = frame(CONTINUATION, 0, 3, &[0x82; 16 * 1024]);
    let is_closed =
        flood(frame(HEADERS, 0, 3, HEALTHZ_HEADERS), move || continuation.clone()).await;
    assert!(is_closed, "the node kept reading headers instead of closing the connection");
}
