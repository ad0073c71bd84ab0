//! The requests to which the fallback applies.

use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use ratequeue_test_clock::{bound, simulate};
use serde_json::json;

use super::setup::{ProxyProcess, Setup, USAGE, Upstream, assert_rejected, send};
use crate::harness::{InProcessNode, concurrency};

/// The response of a scripted node that has no free capacity.
const NO_CAPACITY: &str =
    r#"{"type": "t", "title": "t", "status": 429, "code": "queue-full", "detail": "d"}"#;

/// A request whose load needs no read of the resource.
const SHORT: &str = r#"{"model": "m", "max_tokens": 1}"#;

/// Responds to every request with 200.
fn accept_all(upstream: Upstream) {
    tokio::spawn(async move {
        loop {
            upstream.next().await.1.respond(200, "", USAGE).await;
        }
    });
}

#[tokio::test]
async fn slow_the_request_limit_of_the_key_is_no_outage() {
    simulate!();
    let (node, upstream) = (InProcessNode::with_keys().await, Upstream::start().await);
    node.client.create("r", concurrency(100)).await;
    let body = json!({"name": "proxy", "scopes": [{"action": "acquire"}], "requests_per_s": 1});
    let key = node.client.post("/v1/keys", body).await;
    let flags = ["--on-unavailable", "allow", "--wait", "4s", "--api-key", key.is(201).str("key")];
    let proxy = ProxyProcess::start(&node.url(), &upstream.url, "r", &flags).await;
    accept_all(upstream);

    let responses = try_join_all((0..40).map(|_| send(proxy.chat().body(SHORT)))).await.unwrap();
    let (sent, rejected): (Vec<_>, Vec<_>) = responses.iter().partition(|it| it.status() == 200);
    assert!((1..20).contains(&sent.len()), "{} were sent", sent.len());
    for response in rejected {
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()["ratequeue-error"], "too-many-requests");
    }
    proxy.wait_for_metric(&format!("forwarded_total{{lease=\"held\"}} {}", sent.len())).await;
}

#[tokio::test]
async fn slow_an_outage_reaches_all_waiters_promptly() {
    simulate!();
    let setup = Setup::start(&["--on-unavailable", "allow"]).await;
    let _holder = setup.stream("").await;
    let waiters: Vec<_> = (0..100).map(|_| send(setup.proxy.chat())).collect();
    setup.wait_for_stat("/queue_depth", 100).await;
    accept_all(setup.upstream);

    setup.node.suspend();
    let began = Instant::now();
    assert!(join_all(waiters).await.into_iter().all(|it| it.unwrap().status() == 200));
    // Most waiters would need 7 or 8 s to notice the outage themselves.
    assert!(began.elapsed() < bound(Duration::from_secs(6)), "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_request_with_unknown_limits_tries_the_nodes_in_an_outage_of_all() {
    simulate!();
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
