//! The proxy's request for the usage of a chat stream.
//!
//! With the prices of `start_with_budget`, the usage chunk of each stream costs 330.

use reqwest::{RequestBuilder, Response};
use tokio::task::JoinHandle;

use super::budgets::{TEXT_EVENT, estimated_spend, spent, start_with_budget};
use super::setup::{STREAM_HEAD, Setup, send};

const PLAIN: &str = r#"{"model":"m","stream":true}"#;
const ASKING: &str = r#"{"model":"m","stream":true,"stream_options":{"include_usage":true}}"#;
const DECLINING: &str = r#"{"model":"m","stream":true,"stream_options":{"include_usage":false}}"#;
const USAGE_EVENT: &str =
    "data: {\"choices\": [], \"usage\": {\"prompt_tokens\": 12, \"completion_tokens\": 30}}\n\n";
const UNKNOWN_OPTION: &str = r#"{"error": {"message": "Unknown parameter: 'stream_options'."}}"#;

fn chat(setup: &Setup, body: &'static str) -> RequestBuilder {
    setup.proxy.chat().body(body)
}

/// Asserts that the upstream receives `body`, and serves a stream with a usage chunk. Returns true if
/// the client receives that chunk.
async fn serve(setup: &Setup, response: JoinHandle<Response>, body: &str) -> bool {
    let (forwarded, mut peer) = setup.upstream.next().await;
    assert!(forwarded.ends_with(body), "{forwarded}");
    peer.write(format!("{STREAM_HEAD}connection: close\r\n\r\n")).await;
    peer.chunk(TEXT_EVENT).await;
    let mut response = response.await.unwrap();
    assert_eq!(response.chunk().await.unwrap().unwrap(), TEXT_EVENT);
    for chunk in [&USAGE_EVENT[..9], &USAGE_EVENT[9..], "data: [DONE]", ""] {
        peer.chunk(chunk).await;
    }
    let rest = response.text().await.unwrap();
    assert_eq!(rest.trim_start_matches(USAGE_EVENT), "data: [DONE]");
    rest.starts_with(USAGE_EVENT)
}

/// Asserts that the upstream receives `body`, and responds with a 400.
async fn reject(setup: &Setup, body: &str, error: &str) {
    let (forwarded, peer) = setup.upstream.next().await;
    assert!(forwarded.ends_with(body), "{forwarded}");
    peer.respond(400, "", error).await;
}

#[tokio::test]
async fn a_billed_stream_asks_for_its_usage_unless_its_request_has_decided_or_is_signed() {
    let setup = start_with_budget(1_000_000, &[]).await;
    for (request, forwarded, sees_usage) in [
        (chat(&setup, PLAIN), ASKING, false),
        (chat(&setup, ASKING), ASKING, true),
        (chat(&setup, DECLINING), DECLINING, true),
        (chat(&setup, PLAIN).header("content-digest", "sha-256=:AA==:"), PLAIN, true),
    ] {
        assert_eq!(serve(&setup, send(request), forwarded).await, sees_usage, "{forwarded}");
    }
    assert_eq!(spent(&setup).await, 4 * 330);
    assert_eq!(estimated_spend(&setup).await, 0);
}

#[tokio::test]
async fn only_the_flag_asks_without_a_bill_and_overrides_the_request() {
    let setup = Setup::start(&[]).await;
    assert!(serve(&setup, send(chat(&setup, PLAIN)), PLAIN).await);

    let setup = Setup::start(&["--stream-usage"]).await;
    for body in [PLAIN, DECLINING] {
        assert!(!serve(&setup, send(chat(&setup, body)), ASKING).await);
    }
    assert_eq!(setup.tokens_used().await, 2 * 42);
}

#[tokio::test]
async fn a_rejected_option_is_dropped_under_the_same_lease_and_remembered_after_a_success() {
    let setup = start_with_budget(1_000_000, &[]).await;
    // Any other error reaches the client whole, also beyond the part that the proxy searches.
    for error in ["too long".to_owned(), "x".repeat(200_000)] {
        let response = send(chat(&setup, PLAIN));
        let read = async { response.await.unwrap().text().await.unwrap() };
        assert_eq!(tokio::join!(reject(&setup, ASKING, &error), read).1, error);
    }

    // The original fails too, so the option may not be the cause.
    let response = send(chat(&setup, PLAIN));
    reject(&setup, ASKING, UNKNOWN_OPTION).await;
    reject(&setup, PLAIN, UNKNOWN_OPTION).await;
    assert_eq!(response.await.unwrap().text().await.unwrap(), UNKNOWN_OPTION);

    let response = send(chat(&setup, PLAIN));
    reject(&setup, ASKING, UNKNOWN_OPTION).await;
    assert!(serve(&setup, response, PLAIN).await);
    assert!(serve(&setup, send(chat(&setup, PLAIN)), PLAIN).await);
    assert_eq!(setup.wait_for_stat("/held", 0).await["limits"]["rpm"]["used"], 5);
}
