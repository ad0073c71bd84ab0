//! Peers that are addressed by host name, by several addresses, or over IPv6.

use super::*;

/// Returns options for node 2 with the given listen address.
fn at(text: &str) -> LinkOptions {
    LinkOptions { listen: text.parse().unwrap(), ..options(2) }
}

/// The name may also resolve to other addresses, such as the IPv6 loopback. All of them are tried.
#[tokio::test]
async fn a_peer_is_found_by_its_name() {
    let (one, two) = (start(1, echo()).await, start(2, echo()).await);
    one.set_peer(2, format!("localhost:{}", two.address().port()));
    assert_eq!(call(&one, Channel::Log, "x").await, Ok("x".into()));
    assert!(one.probe(2, &format!("localhost:{}", two.address().port())).await.is_ok());
}

#[tokio::test]
async fn a_peer_is_found_over_ipv6() {
    let (one, two) = (start(1, echo()).await, Link::start(at("[::1]:0"), echo()).await.unwrap());
    one.set_peer(2, two.address().to_string());
    assert_eq!(call(&one, Channel::Log, "x").await, Ok("x".into()));
}

/// One of the peer's two addresses is unreachable or now belongs to another node, which the
/// handshake reveals. No request may fail because of that address.
#[tokio::test]
async fn a_peer_is_found_even_if_one_of_its_addresses_is_wrong() {
    let (one, two, three) =
        (start(1, echo()).await, start(2, echo()).await, start(3, echo()).await);
    for wrong in
        [three.address().to_string(), "node-2.invalid:7700".to_owned(), "127.0.0.1:1".to_owned()]
    {
        for places in [format!("{wrong},{}", two.address()), format!("{},{wrong}", two.address())] {
            one.set_peer(2, places.clone());
            assert_eq!(call(&one, Channel::Log, "x").await, Ok("x".into()), "{places}");
            assert!(one.probe(2, &places).await.is_ok(), "{places}");
        }
    }
    assert!(
        one.probe(2, &three.address().to_string()).await.is_err(),
        "the address belongs to node 3"
    );
}

#[tokio::test]
async fn a_name_that_does_not_resolve_is_a_peer_that_is_down() {
    let one = start(1, echo()).await;
    one.set_peer(2, "node-2.invalid:7700");
    let reason = down_reason(&one, Channel::Control).await;
    assert!(reason.contains("the name node-2.invalid does not resolve"), "{reason}");
    one.set_peer(2, "no place");
    let reason = down_reason(&one, Channel::Control).await;
    assert!(reason.contains("host:port"), "{reason}");
}
