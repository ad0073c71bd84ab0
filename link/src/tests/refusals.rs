//! Handshakes that are rejected because of the cluster, node, incarnation or wire version.

use super::super::hello::{Message, Refusal, RefusalCode, encode};
use super::raw::{Raw, greeting, listener};
use super::*;

/// Sends a hello that `change` has modified, and returns the rejection.
async fn refusal(link: &Link, change: impl FnOnce(&mut super::super::hello::Hello)) -> Refusal {
    let mut hello = greeting(1, 2, Channel::Control);
    change(&mut hello);
    let mut raw = Raw::open(link).await;
    let Message::Refusal(refusal) = raw.exchange(hello).await else {
        panic!("expected a rejection")
    };
    raw.closed().await;
    refusal
}

#[tokio::test]
async fn another_cluster_is_rejected_on_both_sides() {
    let one = start(1, echo()).await;
    let two = Link::start(LinkOptions { cluster_id: "c-2".to_owned(), ..options(2) }, echo())
        .await
        .unwrap();
    one.set_peer(2, two.address().to_string());
    let reason = down_reason(&one, Channel::Control).await;
    assert_eq!(reason, "refused by the peer: node 1 belongs to another cluster: 'c-1', not 'c-2'");

    // The client also rejects a server that welcomes it on behalf of another cluster.
    let (liar, listener) = (start(1, echo()).await, listener().await);
    liar.set_peer(2, listener.local_addr().unwrap().to_string());
    let waiting = tokio::spawn(async move { down_reason(&liar, Channel::Log).await });
    let (stream, _) = listener.accept().await.unwrap();
    let mut raw = Raw { stream, session: 0 };
    let Message::Hello(hello) = raw.message().await else { panic!("expected a hello") };
    let mut welcome = greeting(2, 1, Channel::Log);
    (welcome.cluster, welcome.echo) = ("c-3".to_owned(), hello.session);
    raw.send(&encode(&Message::Welcome(welcome))).await;
    let Message::Refusal(refusal) = raw.message().await else { panic!("expected a rejection") };
    assert_eq!(refusal.code, RefusalCode::Cluster);
    assert_eq!(within(waiting).await.unwrap(), format!("refused the peer: {}", refusal.reason));
}

#[tokio::test]
async fn a_wrong_node_at_the_address_is_rejected() {
    let (one, three) = (start(1, echo()).await, start(3, echo()).await);
    one.set_peer(2, three.address().to_string());
    let reason = down_reason(&one, Channel::Control).await;
    assert_eq!(reason, "refused by the peer: wrong node at this address: this is node 3, not 2");
    let status = &one.peers()[0].channels[0];
    assert_eq!((status.state, status.error.as_ref()), (ChannelState::Down, Some(&reason)));
}

#[tokio::test]
async fn a_node_that_connects_to_itself_is_rejected() {
    let one = start(1, echo()).await;
    let Message::Refusal(refusal) =
        Raw::open(&one).await.exchange(greeting(1, 1, Channel::Log)).await
    else {
        panic!("expected a rejection")
    };
    assert_eq!(refusal.code, RefusalCode::Node);
}

#[tokio::test]
async fn lower_incarnations_are_rejected_and_disconnected() {
    let two = start(2, echo()).await;
    let mut control = Raw::established(&two, 1, Channel::Control).await;
    let mut log = Raw::established(&two, 1, Channel::Log).await;
    until("both connections are admitted", || two.connections() == 2).await;
    let one = Link::start(LinkOptions { incarnation: 2, ..options(1) }, echo()).await.unwrap();
    one.set_peer(2, two.address().to_string());
    assert!(call(&one, Channel::Control, "x").await.is_ok());
    control.closed().await;
    log.closed().await;
    let refusal = refusal(&two, |hello| hello.incarnation = 1).await;
    assert_eq!(refusal.code, RefusalCode::Incarnation);
    assert_eq!(refusal.reason, "incarnation 1 of node 1 was superseded by 2");
    assert!(
        call(&one, Channel::Control, "x").await.is_ok(),
        "the newer incarnation must still work"
    );
}

#[tokio::test]
async fn an_unconfirmed_hello_does_not_record_its_incarnation() {
    let two = start(2, echo()).await;
    let mut hello = greeting(1, 2, Channel::Log);
    hello.incarnation = u64::MAX;
    let mut replayed = Raw::open(&two).await;
    assert!(matches!(replayed.exchange(hello).await, Message::Welcome(_)));
    replayed.send(&encode(&Message::Confirm { echo: 4_711 })).await;
    let Message::Refusal(refusal) = replayed.message().await else {
        panic!("expected a rejection")
    };
    assert_eq!(refusal.code, RefusalCode::Malformed);
    Raw::established(&two, 1, Channel::Log).await;
}

#[tokio::test]
async fn the_client_rejects_a_lower_incarnation_too() {
    let one = start(1, echo()).await;
    let new = Link::start(LinkOptions { incarnation: 9, ..options(2) }, echo()).await.unwrap();
    let old = Link::start(LinkOptions { incarnation: 8, ..options(2) }, echo()).await.unwrap();
    one.set_peer(2, new.address().to_string());
    assert!(call(&one, Channel::Control, "x").await.is_ok());
    one.set_peer(2, old.address().to_string());
    let reason = down_reason(&one, Channel::Control).await;
    assert_eq!(reason, "refused the peer: incarnation 8 of node 2 was superseded by 9");
}

#[tokio::test]
async fn unknown_versions_channels_and_magic_are_rejected() {
    let two = start(2, echo()).await;
    let newer = refusal(&two, |hello| (hello.wire_min, hello.wire_max) = (2, 3)).await;
    assert_eq!(
        (newer.code, newer.reason.as_str()),
        (RefusalCode::Version, "wire versions 2 to 3 are incompatible with 1 to 1")
    );
    assert_eq!(refusal(&two, |hello| hello.channel = 9).await.code, RefusalCode::Malformed);

    let hello = encode(&Message::Hello(greeting(1, 2, Channel::Log)));
    for (at, code) in
        [(4, RefusalCode::Magic), (8, RefusalCode::Malformed), (20, RefusalCode::Malformed)]
    {
        let mut damaged = hello.to_vec();
        damaged[at] ^= 0x10;
        let mut raw = Raw::open(&two).await;
        raw.send(&damaged).await;
        let Message::Refusal(refusal) = raw.message().await else { panic!("expected a rejection") };
        assert_eq!(refusal.code, code, "byte {at}");
        raw.closed().await;
    }
    // A version range that includes the current version is accepted.
    let mut raw = Raw::open(&two).await;
    let mut hello = greeting(1, 2, Channel::Log);
    (hello.wire_min, hello.wire_max) = (0, 7);
    let Message::Welcome(welcome) = raw.exchange(hello).await else { panic!("expected a welcome") };
    assert_eq!((welcome.wire_min, welcome.wire_max), (1, 1));
}

#[tokio::test]
async fn cluster_ids_are_bounded() {
    for cluster_id in [String::new(), "x".repeat(65)] {
        assert!(Link::start(LinkOptions { cluster_id, ..options(1) }, echo()).await.is_err());
    }
}

#[tokio::test]
async fn a_probe_identifies_a_node_without_side_effects() {
    let (one, two) = pair(echo()).await;
    call_until_answered(&one, Channel::Control).await;
    let connections = two.connections();
    for _ in 0..3 {
        within(one.probe(2, &two.address().to_string())).await.unwrap();
    }
    let reason = within(one.probe(3, &two.address().to_string())).await.unwrap_err().to_string();
    assert_eq!(reason, "refused by the peer: wrong node at this address: this is node 2, not 3");
    let nobody = listener().await.local_addr().unwrap();
    let reason = within(one.probe(2, &nobody.to_string())).await.unwrap_err().to_string();
    assert!(reason.contains("refused"), "{reason}");

    // The probes have not disturbed the existing connection.
    assert_eq!(
        (two.connections(), channel_state(&one, Channel::Control)),
        (connections, ChannelState::Connected)
    );
    call(&one, Channel::Control, "on the same connection").await.unwrap();
}
