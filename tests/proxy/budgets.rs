//! Metadata, budgets and billed usage.
//!
//! Spend is in millionths of the currency. A token costs 2.5 as input, 10 as output, and 1.25 if it
//! is read from the cache. So `USAGE`, with 12 tokens of input and 30 of output, costs 330.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::setup::{
    DEAD_URL, ProxyProcess, RESOURCE, Setup, USAGE, Upstream, assert_rejected, send,
};
use crate::harness::Node;

/// The price of the first estimate of a chat request: 10 tokens of input and 200 of output.
const ESTIMATE: u64 = 2_025;

/// Gives the user `default` a budget of `quota` millionths. No other user has a budget. A request
/// without `user` in its metadata belongs to `default`.
pub async fn start_with_budget(quota: u64, flags: &[&str]) -> Setup {
    let setup = Setup::start(flags).await;
    let cap = json!({"kind": "rate", "quota": quota, "window_ms": 3_600_000, "cost": "spend"});
    setup.node.client.create("user:default", json!({"cap": cap})).await;
    let patch = json!({
        "budgets": ["user:{metadata.user=default}"],
        "prices": {"input": 2_500_000, "output": 10_000_000, "cache_read": 1_250_000},
    });
    setup.patch(patch).await;
    setup
}

/// Waits until no lease is held, and returns the spend of the user `default`.
pub async fn spent(setup: &Setup) -> Value {
    setup.wait_for_stat("/held", 0).await;
    setup.node.client.stats("user:default").await["limits"]["cap"]["used"].take()
}

#[tokio::test]
async fn metadata_reaches_the_lease_and_not_the_upstream() {
    let setup = Setup::start(&[]).await;
    let with_metadata = |text: &str| setup.proxy.chat().header("RateQueue-Metadata", text);
    let response =
        send(with_metadata("user=ann, team = a=b").header("RateQueue-Metadata", "job=%C3%BC%2C"));
    let (forwarded, peer) = setup.upstream.next().await;
    assert!(!forwarded.contains("ratequeue"), "{forwarded}");
    let lease = &setup.node.client.leases(RESOURCE, "held").await[0];
    assert_eq!(lease["metadata"], json!({"user": "ann", "team": "a=b", "job": "ü,"}));
    peer.respond(200, "", USAGE).await;
    assert_eq!(response.await.unwrap().status(), 200);

    // Invalid metadata: no `=`, no key, a duplicate key, unencoded non-ASCII text, invalid UTF-8,
    // more than 16 keys, and more than 1,024 bytes.
    let too_many_keys: String = (0..17).map(|n| format!("k{n}=1,")).collect();
    for text in [
        "ann",
        "=ann",
        "a=1,a=2",
        "a=ü",
        "a=%FF",
        &too_many_keys,
        &format!("a={}", "x".repeat(1_024)),
    ] {
        let error = assert_rejected(with_metadata(text), 400, "bad-request", false).await;
        assert!(error.to_string().contains("RateQueue-Metadata"), "{error}");
    }
}

#[tokio::test]
async fn a_budget_pays_for_cached_tokens_at_their_price_and_not_for_errors() {
    let setup = start_with_budget(1_000_000, &[]).await;
    let usage = json!({"usage": {
        "prompt_tokens": 1_000,
        "completion_tokens": 100,
        "prompt_tokens_details": {"cached_tokens": 800},
    }});
    setup.exchange(200, "", usage.to_string()).await.text().await.unwrap();
    // The spend is 200 * 2.5 + 800 * 1.25 + 100 * 10. The token limit counts all 1,100 tokens.
    assert_eq!([spent(&setup).await, setup.tokens_used().await], [2_500, 1_100]);

    // Error responses and failed connections add no spend.
    for status in [400, 500] {
        assert_eq!(setup.exchange(status, "", "{}").await.status(), status);
        assert_eq!(spent(&setup).await, 2_500, "{status}");
    }
    let unconnected = ProxyProcess::start(&setup.node.url(), DEAD_URL, "llm/m", &[]).await;
    assert_rejected(unconnected.chat(), 502, "upstream-failed", true).await;
    assert_eq!(spent(&setup).await, 2_500);

    let (mut response, mut peer) = setup.stream("").await;
    peer.chunk(&format!("data: {usage}\n\n")).await;
    response.chunk().await.unwrap();
    drop(peer);
    assert_eq!(spent(&setup).await, 5_000, "an interrupted stream is billed its reported usage");
}

#[tokio::test]
async fn a_rejection_names_the_exhausted_budget_and_ignored_metadata_cannot_avoid_it() {
    let setup =
        start_with_budget(ESTIMATE, &["--on-unavailable", "allow", "--ignore-headers"]).await;
    setup.exchange(200, "", "{}").await.text().await.unwrap();
    assert_eq!(spent(&setup).await, ESTIMATE, "unknown usage keeps the estimate");

    // With `--ignore-headers`, this request still belongs to the user `default`.
    let request = setup.proxy.chat().header("RateQueue-Metadata", "user=other");
    let error = assert_rejected(request, 429, "limit-exceeded", false).await;
    assert!(error["error"]["message"].as_str().unwrap().contains("user:default"), "{error}");
    assert_eq!(error["budget"], "user:default");
    let response = send(setup.proxy.chat()).await.unwrap();
    assert_eq!(response.headers()["ratequeue-budget"], "user:default");
}

#[tokio::test]
async fn a_rejection_by_a_budget_is_not_attributed_to_the_resource() {
    let (node, upstream) = (Node::start().await, Upstream::start().await);
    let (client, flags) = (&node.client, ["--on-unavailable", "allow"]);
    let tokens = |quota| json!({"t": {"kind": "rate", "quota": quota, "window_ms": 3_600_000}});
    client.create("user:small", tokens(100)).await;
    client.create("user:default", tokens(1_000)).await;
    // The proxy must not mistake a budget's rejection for one by the resource.
    let budgets = ["user:{metadata.user=default}"];
    let template = json!({"match": "new/*", "limits": tokens(1_000), "budgets": budgets});
    client.put("/v1/templates/new", template).await.is(201);
    let proxy = ProxyProcess::start(&node.url(), &upstream.url, "new/{model}", &flags).await;

    // The estimate of 210 tokens can never fit this user's budget of 100.
    let small = proxy.chat().header("RateQueue-Metadata", "user=small");
    assert_rejected(small, 400, "load-exceeds-capacity", false).await;
    // Only the budget is missing here. A missing resource would have the status 500.
    let unknown = proxy.chat().header("RateQueue-Metadata", "user=unknown");
    assert_rejected(unknown, 400, "resource-not-found", false).await;

    // The next estimate is not capped at the small budget's 100 tokens.
    let response = send(proxy.chat());
    let (_, peer) = upstream.next().await;
    assert_eq!(
        client.leases("new%2Fm", "held").await[0]["load"],
        json!({"input": 10, "output": 200})
    );
    peer.respond(200, "", USAGE).await;
    assert_eq!(response.await.unwrap().status(), 200);
}

#[tokio::test]
async fn responses_without_usage_warn_once_and_a_background_one_bills_its_maximum() {
    let setup = start_with_budget(1_000_000, &["--provider", "openai"]).await;
    setup.exchange(200, "", USAGE).await.text().await.unwrap();
    assert_eq!(spent(&setup).await, 330);
    assert!(!setup.proxy.log().contains("no usage"));

    for _ in 0..2 {
        let (response, mut peer) = setup.stream("").await;
        peer.chunk(TEXT_EVENT).await;
        peer.chunk("").await;
        response.text().await.unwrap();
    }
    // Each stream without usage is billed 35: 10 tokens of input and the 1 token of its text.
    setup.proxy.assert_logged_once("no usage: its spend is an estimate").await;
    assert!(!setup.proxy.log().contains("include_usage"), "the proxy sets that option itself");
    assert_eq!(spent(&setup).await, 400);

    let body = r#"{"model": "m", "background": true, "max_output_tokens": 800}"#;
    setup.load_of("m", setup.proxy.chat_at("/v1/responses").body(body), "", "{}").await;
    // The background response is billed its 800 `max_output_tokens`: 400 + 800 * 10.
    assert_eq!(spent(&setup).await, 8_400);
}

/// A stream event with one token of text, and no usage.
const TEXT_EVENT: &str = "data: {\"choices\": [{\"delta\": {\"content\": \"42\"}}]}\n\n";

#[tokio::test]
async fn slow_a_shutdown_during_an_outage_logs_the_lost_report() {
    simulate!();
    let mut setup = start_with_budget(1_000_000, &["--lane", "acme"]).await;
    let response = send(setup.proxy.chat());
    let (_, peer) = setup.upstream.next().await;
    setup.node.kill().await;
    peer.respond(200, "", USAGE).await;
    response.await.unwrap().text().await.unwrap();
    setup.proxy.terminate();
    setup.proxy.assert_clean_exit().await;
    let log = setup.proxy.log().replace('\\', "");
    assert!(log.contains(r#"lane acme, {"billed":{"input":12,"output":30}"#), "{log}");
}
