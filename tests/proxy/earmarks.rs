//! The output that a request holds back in its budgets.
//!
//! With the prices of `start_with_budget`, the load of a chat request costs 2,025, and its
//! `max_tokens` 3,000 more.

use std::time::Duration;

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::budgets::{spent, start_with_budget};
use super::setup::{CHAT, Setup, USAGE, assert_rejected, send};

/// Starts a resource with free slots, and without a cap for which a load would reserve its maximum.
async fn start(quota: u64, flags: &[&str]) -> Setup {
    let setup = start_with_budget(quota, flags).await;
    setup.patch(json!({"limits": {"slots": {"quota": 10}, "tokens": null}})).await;
    setup
}

#[tokio::test]
async fn a_request_waits_while_the_rest_of_its_budget_is_earmarked() {
    simulate!();
    let setup = start(5_000, &[]).await;
    let first = send(setup.proxy.chat());
    let (_, peer) = setup.upstream.next().await;

    let second = send(setup.proxy.chat());
    setup.proxy.wait_for_metric("waiting 1").await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    setup.proxy.wait_for_metric("in_flight 1").await;
    assert!(!second.is_finished());

    peer.respond(200, "", USAGE).await;
    setup.upstream.next().await.1.respond(200, "", USAGE).await;
    for response in [first, second] {
        assert_eq!(response.await.unwrap().text().await.unwrap(), USAGE);
    }
    assert_eq!(spent(&setup).await, 2 * 330);
}

#[tokio::test]
async fn that_wait_counts_towards_the_proxys_timeout() {
    // Two maxima leave 1 of the budget, so a third request still starts.
    let setup = start(2 * 5_025 + 1, &["--wait", "300ms"]).await;
    let mut running = Vec::new();
    for _ in 0..2 {
        running.push(setup.stream("").await);
    }
    // Without `max_tokens`, the earmark is 4,096 tokens.
    let open = send(setup.proxy.chat().body(CHAT.replace("max_tokens", "seed")));
    let _third = (setup.upstream.next().await, open);

    let error = assert_rejected(setup.proxy.chat(), 429, "wait-timeout", false).await;
    assert!(error.to_string().contains("user:default is still earmarked"), "{error}");
}

#[tokio::test]
async fn a_budget_does_not_make_the_load_reserve_the_maximum() {
    let setup = start(5_000, &[]).await;
    // This header identifies OpenAI, which may count `max_tokens`.
    let headers = "openai-processing-ms: 5\r\n";
    setup.load_of("m", setup.proxy.chat(), headers, "{}").await;
    assert_eq!(setup.load_of("m", setup.proxy.chat(), headers, USAGE).await["output"], 200);
}
