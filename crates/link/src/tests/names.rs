//! Peers that are addressed by host name, by several addresses, or over IPv6.

use super::*;

/// Returns options for node 2 with the given listen address.
fn options_listening_on(text: &str) -> LinkOptions {
    LinkOptions { listen: text.parse().unwrap(), ..options(2) }
}

/// The name may also resolve to other addresses, such as the IPv6 loopback. All of them are tried.
#[tokio::test]
async fn a_peer_is_found_by_its_name() {
    let (node1, node2) = (start(1, echo()).await, start(2, echo()).await);
    node1.set_peer(2, format!("localhost:{}", node2.address().port()));
    assert_eq!(call(&node1, Channel::Log, "x").await, Ok("x".into()));
    assert!(node1.probe(2, &format!("localhost:{}", node2.address().port())).await.is_ok());
}

#[tokio::test]
async fn a_peer_is_found_over_ipv6() {
    let (node1, node2) = (
        start(1, echo()).await,
        Link::start(options_listening_on("[::1]:0"), echo()).await.unwrap(),
    );
    node1.set_peer(2, node2.address().to_string());
    assert_eq!(call(&node1, Channel::Log, "x").await, Ok("x".into()));
}

/// One of the peer's two addresses is unreachable or now belongs to another node, which the
/// handshake reveals. No request may fail because of that address.
#[tokio::test]
async fn a_peer_is_found_even_if_one_of_its_addresses_is_wrong() {
    let (node1, node2, node3) =
        (start(1, echo()).await, start(2, echo()).await, start(3, echo()).await);
    for wrong in
        [node3.address().to_string(), "node-2.invalid:7700".to_owned(), "127.0.0.1:1".to_owned()]
    {
        for addresses in
            [format!("{wrong},{}", node2.address()), format!("{},{wrong}", node2.address())]
        {
            node1.set_peer(2, addresses.clone());
            assert_eq!(call(&node1, Channel::Log, "x").await, Ok("x".into()), "{addresses}");
            assert!(node1.probe(2, &addresses).await.is_ok(), "{addresses}");
        }
    }
    assert!(
        node1.probe(2, &node3.address().to_string()).await.is_err(),
        "a probe for node 2 must fail at the address of node 3"
    );
}

#[tokio::test]
async fn a_peer_whose_name_does_not_resolve_is_reported_as_down() {
    let node1 = start(1, echo()).await;
    node1.set_peer(2, "node-2.invalid:7700");
    let reason = down_reason(&node1, Channel::Control).await;
    assert!(reason.contains("the name node-2.invalid does not resolve"), "{reason}");
    // An address without a port is reported in the same way.
    node1.set_peer(2, "no place");
    let reason = down_reason(&node1, Channel::Control).await;
    assert!(reason.contains("host:port"), "{reason}");
}
