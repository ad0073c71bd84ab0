//! Corrupt, replayed and invalid frames. Each closes only the connection that carried it.
//!
//! Node 2 is the server, node 1 is a well-behaved client, and the misbehaving raw peer is node 7.

use ratequeue_test_clock::simulate;
use tokio::io::AsyncWriteExt;

use super::super::frame::{Batch, Kind};
use super::super::hello::{Message, encode};
use super::raw::{Raw, encode_batch, hello_from, listener, requests};
use super::*;

/// Starts a server and a well-behaved client, node 1. The receiver reports every request from other
/// nodes that reaches the service. Only intact requests, with the payload "whole", may appear
/// there.
async fn start_server_and_client() -> (Link, Link, mpsc::UnboundedReceiver<Bytes>) {
    let (arrived_sender, arrivals) = mpsc::unbounded_channel();
    let (node1, node2) = start_pair(service(move |received| {
        if received.from != 1 {
            arrived_sender.send(received.request.clone()).unwrap();
        }
        async move { Ok(received.request) }.boxed()
    }))
    .await;
    assert!(call(&node1, Channel::Log, "before").await.is_ok());
    (node1, node2, arrivals)
}

/// Asserts that the well-behaved client still works, and that only its connection remains.
async fn assert_client_unaffected(node1: &Link, node2: &Link) {
    assert_eq!(call(node1, Channel::Log, "after").await.unwrap(), "after");
    wait_until("only the well-behaved client is connected", || node2.connections() == 1).await;
    assert!(node1.peers()[0].channels.iter().all(|channel| channel.error.is_none()));
}

#[tokio::test]
async fn garbage_closes_the_connection_and_nothing_else() {
    let (node1, node2, mut arrivals) = start_server_and_client().await;
    // In order: an HTTP request, zeros, ones, a frame of one byte, and a frame that contains only
    // the magic bytes of the handshake.
    let pieces: [&[u8]; 5] = [
        b"GET / HTTP/1.1\r\nhost: x\r\n\r\n",
        &[0; 64],
        &[0xff; 64],
        &[1, 0, 0, 0, 9],
        b"\x04\0\0\0RQPL",
    ];

    // Send each piece both before and after the handshake.
    for garbage in pieces {
        let mut raw = Raw::open(&node2).await;
        raw.send(garbage).await;
        raw.closed().await;
        let mut raw = Raw::established(&node2, 7, Channel::Log).await;
        raw.send(garbage).await;
        raw.closed().await;
    }

    assert!(arrivals.try_recv().is_err());
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn an_oversized_length_prefix_closes_the_connection_at_once() {
    let (node1, node2, _arrivals) = start_server_and_client().await;
    for length in [u32::MAX, u32::try_from(Channel::Forward.caps().frame_bytes_max).unwrap() + 1] {
        let mut raw = Raw::established(&node2, 7, Channel::Forward).await;
        raw.send(&length.to_le_bytes()).await;
        raw.closed().await;
    }
    // The same applies before the handshake.
    let mut raw = Raw::open(&node2).await;
    raw.send(&u32::MAX.to_le_bytes()).await;
    raw.closed().await;
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn a_partial_frame_is_not_delivered() {
    let (node1, node2, mut arrivals) = start_server_and_client().await;
    let mut raw = Raw::established(&node2, 7, Channel::Log).await;
    let frames = requests(raw.session, &["whole", "half"]);
    raw.send(&frames[..frames.len() - 1]).await;
    assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), "whole");
    raw.stream.shutdown().await.unwrap();
    raw.closed().await;
    assert!(arrivals.try_recv().is_err());
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn replayed_frames_are_rejected() {
    let (node1, node2, mut arrivals) = start_server_and_client().await;
    let mut raw = Raw::established(&node2, 7, Channel::Log).await;
    let recorded = requests(raw.session, &["whole"]);
    raw.send(&recorded).await;
    assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), "whole");
    // Replay the frame on the same connection: its sequence number does not increase.
    raw.send(&recorded).await;
    raw.closed().await;
    // Replay it on a new connection: it carries the wrong session.
    let mut raw = Raw::established(&node2, 7, Channel::Log).await;
    raw.send(&recorded).await;
    raw.closed().await;
    assert!(arrivals.try_recv().is_err());
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn missing_or_swapped_frames_are_detected() {
    let (node1, node2, mut arrivals) = start_server_and_client().await;
    let len = requests(0, &["whole"]).len();
    // Send only the second frame, or the second frame before the first.
    for swapped in [false, true] {
        let mut raw = Raw::established(&node2, 7, Channel::Log).await;
        let frames = requests(raw.session, &["whole", "later"]);
        if swapped {
            raw.send(&[&frames[len..], &frames[..len]].concat()).await;
        } else {
            raw.send(&frames[len..]).await;
        }
        raw.closed().await;
    }
    assert!(arrivals.try_recv().is_err());
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn no_flipped_bit_reaches_the_service() {
    let (node1, node2, mut arrivals) = start_server_and_client().await;
    let len = requests(0, &["whole"]).len();
    for bit in 0..len * 8 {
        let mut raw = Raw::established(&node2, 7, Channel::Control).await;
        let mut frame = requests(raw.session, &["whole"]);
        frame[bit / 8] ^= 1 << (bit % 8);
        raw.send(&frame).await;
        raw.stream.shutdown().await.unwrap();
        raw.closed().await;
    }
    assert!(arrivals.try_recv().is_err());
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn an_invalid_frame_with_a_valid_checksum_closes_the_connection() {
    let (node1, node2, mut arrivals) = start_server_and_client().await;
    // In order: a request with call number 0, an empty body, an empty group name, a group name
    // longer than the body, a group name that is not UTF-8, and a response sent to the server.
    let frames: [(Kind, u64, &[u8]); 6] = [
        (Kind::Request, 0, b"\x01gx"),
        (Kind::Request, 1, b""),
        (Kind::Request, 1, b"\0x"),
        (Kind::Request, 1, b"\x09short"),
        (Kind::Request, 1, b"\x02\xff\xff"),
        (Kind::Answer, 1, b"x"),
    ];

    for (kind, call, body) in frames {
        let mut raw = Raw::established(&node2, 7, Channel::Control).await;
        let mut batch = Batch::new(raw.session);
        batch.push(kind, call, &[], Bytes::from_static(body));
        raw.send(&encode_batch(batch)).await;
        raw.closed().await;
    }

    assert!(arrivals.try_recv().is_err());
    // Cancelling an unknown request is not a protocol error: its response may just have been sent.
    let mut raw = Raw::established(&node2, 7, Channel::Control).await;
    let mut batch = Batch::new(raw.session);
    batch.push(Kind::Cancel, 5, &[], Bytes::new());
    batch.push(Kind::Request, 6, b"\x01g", Bytes::from_static(b"whole"));

    raw.send(&encode_batch(batch)).await;
    assert!(raw.read_frame().await.ends_with(b"whole"));
    drop(raw);
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn a_client_rejects_corrupt_responses() {
    simulate!();
    let (node1, listener) = (start(1, echo()).await, listener().await);
    node1.set_peer(2, listener.local_addr().unwrap().to_string());

    // The response has the wrong session (0), the wrong frame kind (1), the wrong call number (2),
    // or a flipped bit (3).
    for corruption in 0..4 {
        let client = node1.clone();
        let waiting = tokio::spawn(async move {
            loop {
                match call(&client, Channel::Log, "x").await {
                    Err(CallError::NotSent(_)) => {
                        tokio::time::sleep(Duration::from_millis(1)).await
                    }
                    other => return other,
                }
            }
        });
        let mut raw = Raw::accept(&listener).await;
        let request = raw.read_frame().await;
        // The call number follows the checksum (4 bytes), kind (1), session (8) and sequence (8).
        let number = u64::from_le_bytes(request[21..29].try_into().unwrap());
        let mut batch = Batch::new(if corruption == 0 { 1 } else { raw.session });
        let kind = if corruption == 1 { Kind::Request } else { Kind::Answer };
        batch.push(
            kind,
            if corruption == 2 { number + 1 } else { number },
            &[],
            Bytes::from_static(b"forged"),
        );
        let mut response = encode_batch(batch);
        if corruption == 3 {
            *response.last_mut().unwrap() ^= 1;
        }
        raw.send(&response).await;
        raw.closed().await;
        let result = within_deadline(waiting).await.unwrap();
        assert!(matches!(result, Err(CallError::Lost(_))), "corruption {corruption}: {result:?}");
    }
}

/// A connection completes its handshake only after a newer one from the same node has done so. It
/// must be closed, even if the newer connection is gone by then.
#[tokio::test]
async fn a_delayed_connection_never_replaces_a_newer_one() {
    let (node1, node2, mut arrivals) = start_server_and_client().await;
    for successor_gone in [false, true] {
        let mut delayed = Raw::open(&node2).await;
        let Message::Welcome(welcome) = delayed.exchange(hello_from(7, 2, Channel::Log)).await
        else {
            panic!("expected a welcome")
        };
        let mut successor = Raw::established(&node2, 7, Channel::Log).await;
        successor.send(&requests(successor.session, &["whole"])).await;
        assert_eq!(within_deadline(arrivals.recv()).await.unwrap(), "whole");
        if successor_gone {
            drop(successor);
            wait_until("the newer connection is closed", || node2.connections() == 1).await;
        }
        let late = [
            encode(&Message::Confirm { echo: welcome.session }).to_vec(),
            requests(welcome.session, &["late"]),
        ];
        delayed.send(&late.concat()).await;
        delayed.closed().await;
    }

    assert!(arrivals.try_recv().is_err());
    assert_client_unaffected(&node1, &node2).await;
}

#[tokio::test]
async fn a_panic_in_the_service_closes_only_one_connection() {
    let (node1, node2) = start_pair(service(|received| {
        async move {
            assert!(received.request != "boom", "the test requested this panic");
            Ok(received.request)
        }
        .boxed()
    }))
    .await;
    assert!(call(&node1, Channel::Log, "x").await.is_ok());
    assert!(matches!(call(&node1, Channel::Forward, "boom").await, Err(CallError::Lost(_))));
    assert_eq!(channel_state(&node1, Channel::Log), ChannelState::Connected);
    call_until_ok(&node1, Channel::Forward).await;
    // The original log connection, and a new forward connection.
    assert_eq!(node2.connections(), 2);
}
