//! Handshakes that are rejected because of the cluster, node, incarnation or wire version.
//!
//! An *incarnation* numbers the data directories that one node id has had. A node that replaces
//! another has a higher incarnation.

use super::super::hello::{Message, Refusal, RefusalCode, encode};
use super::raw::{Raw, hello_from, listener};
use super::*;

/// Sends a hello that `change` has modified, and returns the rejection.
async fn rejection_of(
    link: &Link,
    change: impl FnOnce(&mut super::super::hello::Hello),
) -> Refusal {
    let mut hello = hello_from(1, 2, Channel::Control);
    change(&mut hello);
    let mut raw = Raw::open(link).await;
    let Message::Refusal(refusal) = raw.exchange(hello).await else {
        panic!("expected a rejection")
    };
    raw.closed().await;
    refusal
}

#[tokio::test]
async fn a_peer_below_the_lowest_level_is_rejected_whichever_side_dials() {
    let why =
        "supports only feature level 8, which is too old for a rolling upgrade: stop all nodes";
    let start = async |node, (feature_level, peer_level_min)| {
        Link::start(LinkOptions { feature_level, peer_level_min, ..options(node) }, echo()).await
    };
    let (old, new) = ((8, 0), (10, 9));
    for (one, two) in [(old, new), (new, old)] {
        let (node1, node2) = (start(1, one).await.unwrap(), start(2, two).await.unwrap());
        node1.set_peer(2, node2.address().to_string());
        let reason = down_reason(&node1, Channel::Control).await;
        assert!(reason.contains(why), "{reason}");
    }
}

#[tokio::test]
async fn another_cluster_is_rejected_on_both_sides() {
    let node1 = start(1, echo()).await;
    let node2 = Link::start(LinkOptions { cluster_id: "c-2".to_owned(), ..options(2) }, echo())
        .await
        .unwrap();
    node1.set_peer(2, node2.address().to_string());
    let reason = down_reason(&node1, Channel::Control).await;
    assert_eq!(reason, "refused by the peer: node 1 belongs to another cluster: 'c-1', not 'c-2'");

    // The client also rejects a server that welcomes it on behalf of another cluster.
    let (client, listener) = (start(1, echo()).await, listener().await);
    client.set_peer(2, listener.local_addr().unwrap().to_string());
    let waiting = tokio::spawn(async move { down_reason(&client, Channel::Log).await });
    let (stream, _) = listener.accept().await.unwrap();
    let mut raw = Raw { stream, session: 0 };
    let Message::Hello(hello) = raw.message().await else { panic!("expected a hello") };
    let mut welcome = hello_from(2, 1, Channel::Log);
    (welcome.cluster, welcome.echo) = ("c-3".to_owned(), hello.session);
    raw.send(&encode(&Message::Welcome(welcome))).await;
    let Message::Refusal(refusal) = raw.message().await else { panic!("expected a rejection") };
    assert_eq!(refusal.code, RefusalCode::Cluster);
    assert_eq!(
        within_deadline(waiting).await.unwrap(),
        format!("refused the peer: {}", refusal.reason)
    );
}

#[tokio::test]
async fn a_wrong_node_at_the_address_is_rejected() {
    let (node1, node3) = (start(1, echo()).await, start(3, echo()).await);
    node1.set_peer(2, node3.address().to_string());
    let reason = down_reason(&node1, Channel::Control).await;
    assert_eq!(reason, "refused by the peer: wrong node at this address: this is node 3, not 2");
    let status = &node1.peers()[0].channels[0];
    assert_eq!((status.state, status.error.as_ref()), (ChannelState::Down, Some(&reason)));
}

#[tokio::test]
async fn a_node_that_connects_to_itself_is_rejected() {
    let node1 = start(1, echo()).await;
    let Message::Refusal(refusal) =
        Raw::open(&node1).await.exchange(hello_from(1, 1, Channel::Log)).await
    else {
        panic!("expected a rejection")
    };
    assert_eq!(refusal.code, RefusalCode::Node);
}

#[tokio::test]
async fn lower_incarnations_are_rejected_and_disconnected() {
    let node2 = start(2, echo()).await;
    // Raw peers have incarnation 1.
    let mut control = Raw::established(&node2, 1, Channel::Control).await;
    let mut log = Raw::established(&node2, 1, Channel::Log).await;
    wait_until("both connections are admitted", || node2.connections() == 2).await;
    let node1 = Link::start(LinkOptions { incarnation: 2, ..options(1) }, echo()).await.unwrap();
    node1.set_peer(2, node2.address().to_string());
    assert!(call(&node1, Channel::Control, "x").await.is_ok());
    control.closed().await;
    log.closed().await;
    let refusal = rejection_of(&node2, |hello| hello.incarnation = 1).await;
    assert_eq!(refusal.code, RefusalCode::Incarnation);
    assert_eq!(refusal.reason, "incarnation 1 of node 1 was superseded by 2");
    assert!(
        call(&node1, Channel::Control, "x").await.is_ok(),
        "the newer incarnation must still work"
    );
}

#[tokio::test]
async fn an_unconfirmed_hello_does_not_record_its_incarnation() {
    let node2 = start(2, echo()).await;
    let mut hello = hello_from(1, 2, Channel::Log);
    hello.incarnation = u64::MAX;
    let mut replayed = Raw::open(&node2).await;
    assert!(matches!(replayed.exchange(hello).await, Message::Welcome(_)));
    // A replayed handshake cannot echo the new session id in the welcome.
    replayed.send(&encode(&Message::Confirm { echo: 4_711 })).await;
    let Message::Refusal(refusal) = replayed.message().await else {
        panic!("expected a rejection")
    };
    assert_eq!(refusal.code, RefusalCode::Malformed);
    // Incarnation 1 would be rejected if `u64::MAX` had been recorded.
    Raw::established(&node2, 1, Channel::Log).await;
}

#[tokio::test]
async fn the_client_rejects_a_lower_incarnation_too() {
    let node1 = start(1, echo()).await;
    let new = Link::start(LinkOptions { incarnation: 9, ..options(2) }, echo()).await.unwrap();
    let old = Link::start(LinkOptions { incarnation: 8, ..options(2) }, echo()).await.unwrap();
    node1.set_peer(2, new.address().to_string());
    assert!(call(&node1, Channel::Control, "x").await.is_ok());
    node1.set_peer(2, old.address().to_string());
    let reason = down_reason(&node1, Channel::Control).await;
    assert_eq!(reason, "refused the peer: incarnation 8 of node 2 was superseded by 9");
}

#[tokio::test]
async fn unknown_versions_channels_and_magic_are_rejected() {
    let node2 = start(2, echo()).await;
    let newer = rejection_of(&node2, |hello| (hello.wire_min, hello.wire_max) = (2, 3)).await;
    assert_eq!(
        (newer.code, newer.reason.as_str()),
        (RefusalCode::Version, "wire versions 2 to 3 are incompatible with 1 to 1")
    );
    assert_eq!(rejection_of(&node2, |hello| hello.channel = 9).await.code, RefusalCode::Malformed);

    let hello = encode(&Message::Hello(hello_from(1, 2, Channel::Log)));
    // Flip a bit in the magic bytes (offset 4), the checksum (8), and the sender's id (20).
    for (offset, code) in
        [(4, RefusalCode::Magic), (8, RefusalCode::Malformed), (20, RefusalCode::Malformed)]
    {
        let mut corrupted = hello.to_vec();
        corrupted[offset] ^= 0x10;
        let mut raw = Raw::open(&node2).await;
        raw.send(&corrupted).await;
        let Message::Refusal(refusal) = raw.message().await else { panic!("expected a rejection") };
        assert_eq!(refusal.code, code, "byte {offset}");
        raw.closed().await;
    }
    // A version range that includes the current version is accepted.
    let mut raw = Raw::open(&node2).await;
    let mut hello = hello_from(1, 2, Channel::Log);
    (hello.wire_min, hello.wire_max) = (0, 7);
    let Message::Welcome(welcome) = raw.exchange(hello).await else { panic!("expected a welcome") };
    assert_eq!((welcome.wire_min, welcome.wire_max), (1, 1));
}

#[tokio::test]
async fn cluster_ids_are_bounded() {
    // An id has 1 to 64 bytes.
    for cluster_id in [String::new(), "x".repeat(65)] {
        assert!(Link::start(LinkOptions { cluster_id, ..options(1) }, echo()).await.is_err());
    }
}

#[tokio::test]
async fn a_probe_identifies_a_node_without_side_effects() {
    let (node1, node2) = start_pair(echo()).await;
    call_until_ok(&node1, Channel::Control).await;
    let connections = node2.connections();
    for _ in 0..3 {
        within_deadline(node1.probe(2, &node2.address().to_string())).await.unwrap();
    }
    let reason = within_deadline(node1.probe(3, &node2.address().to_string()))
        .await
        .unwrap_err()
        .to_string();
    assert_eq!(reason, "refused by the peer: wrong node at this address: this is node 2, not 3");
    let closed_port = listener().await.local_addr().unwrap();
    let reason =
        within_deadline(node1.probe(2, &closed_port.to_string())).await.unwrap_err().to_string();
    assert!(reason.contains("refused"), "{reason}");

    // The probes have not disturbed the existing connection.
    assert_eq!(
        (node2.connections(), channel_state(&node1, Channel::Control)),
        (connections, ChannelState::Connected)
    );
    call(&node1, Channel::Control, "on the same connection").await.unwrap();
}
