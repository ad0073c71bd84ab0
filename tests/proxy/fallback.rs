//! The requests to which the fallback applies.

use std::time::Duration;

use super::setup::{ProxyProcess, Upstream, assert_rejected, send};

/// The response of a scripted node that has no free capacity.
const NO_CAPACITY: &str =
    r#"{"type": "t", "title": "t", "status": 429, "code": "queue-full", "detail": "d"}"#;

#[tokio::test]
async fn an_acquire_that_starves_beside_decided_ones_falls_back() {
    let (node, upstream) = (Upstream::start().await, Upstream::start().await);
    let flags = ["--on-unavailable", "allow", "--wait", "0"];
    let proxy = ProxyProcess::start(&node.url, &upstream.url, "r", &flags).await;
    tokio::spawn(async move {
        loop {
            let (request, peer) = node.next().await;
            if request.contains("starved") {
                tokio::spawn(peer.assert_closed());
            } else {
                peer.respond(429, "", NO_CAPACITY).await;
            }
        }
    });
    let _starved = send(proxy.chat().header("ratequeue-lane", "starved"));
    let others = async {
        loop {
            send(proxy.chat());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        _ = upstream.next() => {}
        () = others => {}
    }
}

#[tokio::test]
async fn a_request_with_unknown_limits_tries_the_nodes_in_an_outage_of_all() {
    let (node, upstream) = (Upstream::start().await, Upstream::start().await);
    let flags = ["--on-unavailable", "local=0.5"];
    let proxy = ProxyProcess::start(&node.url, &upstream.url, "{model}", &flags).await;
    tokio::spawn(async move {
        loop {
            let (request, peer) = node.next().await;
            if request.contains("/second/acquire") {
                peer.respond(429, "", NO_CAPACITY).await;
            } else {
                tokio::spawn(peer.assert_closed());
            }
        }
    });
    let chat = |model| proxy.chat().body(format!(r#"{{"model": "{model}"}}"#));
    assert_rejected(chat("first"), 503, "unavailable", false).await;
    assert_rejected(chat("second"), 429, "queue-full", false).await;
}
