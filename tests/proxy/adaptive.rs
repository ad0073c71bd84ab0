//! Adaptive resources, which follow the quota in the provider's response headers. A limit's *pace*
//! is the rate that it admits now.

use std::time::{Duration, Instant};

use ratequeue_api::caps::OPEN_QUOTA;
use ratequeue_test_clock::simulate;
use serde_json::json;

use super::setup::{Setup, USAGE, assert_rejected, per_minute};

/// Starts a proxy for an adaptive resource whose quotas are open (not known yet), as in a preset
/// without quotas.
async fn start_with_open_quotas(flags: &[&str]) -> Setup {
    let setup = Setup::start(flags).await;
    let limits =
        json!({"requests": per_minute("one", OPEN_QUOTA), "tpm": per_minute("load", OPEN_QUOTA)});
    setup.define(json!({"limits": limits, "feedback": {"adaptive": true}})).await;
    setup
}

#[tokio::test]
async fn the_pace_follows_the_limit_in_a_success_and_in_a_rejection() {
    let setup = start_with_open_quotas(&[]).await;
    for (status, limit) in [(200, 90_000), (200, 180_000), (429, 45_000)] {
        let headers =
            format!("x-ratelimit-limit-tokens: {limit}\r\nx-ratelimit-remaining-tokens: 40000\r\n");
        setup.exchange(status, &headers, USAGE).await;
        let stats = setup.wait_for_stat("/limits/tpm/provider_limit", limit).await;
        // A 429 may also cut the pace, so the pace is checked only after a success.
        assert!(status == 429 || stats["limits"]["tpm"]["pace"] == limit, "{stats}");
    }
}

#[tokio::test]
async fn a_success_without_usage_or_headers_raises_an_open_quota() {
    let setup = start_with_open_quotas(&["--provider", "http"]).await;
    let pace = async || {
        setup.exchange(200, "", "").await;
        setup.wait_for_stat("/held", 0).await["limits"]["requests"]["pace"].as_u64().unwrap()
    };
    let first = pace().await;
    let mut last = first;
    for _ in 0..5 {
        last = pace().await;
    }
    assert!(last > first, "the pace went from {first} to {last}");
}

#[tokio::test]
async fn an_exhausted_quota_blocks_only_until_its_reset() {
    simulate!();
    let setup = Setup::start(&["--provider", "github"]).await;
    // The date is 1,700,000,000 in Unix time, so the quota resets 2 s later.
    let headers = "date: Tue, 14 Nov 2023 22:13:20 GMT\r\nx-ratelimit-reset: 1700000002\r\n\
                   x-ratelimit-remaining: 0\r\n";
    let start = Instant::now();
    setup.load_of("m", setup.proxy.chat(), headers, "{}").await;
    assert_eq!(setup.exchange(200, "", "{}").await.status(), 200);
    assert!(start.elapsed() >= Duration::from_secs(2));
}

#[tokio::test]
async fn an_openai_request_is_charged_only_its_prompt() {
    let setup = start_with_open_quotas(&[]).await;
    // This header identifies OpenAI, which counts a request on arrival. So the limit is charged the
    // 10 tokens of the prompt, and not the 42 that the response reports.
    setup.exchange(200, "openai-processing-ms: 5\r\n", USAGE).await;
    assert_eq!(setup.wait_for_stat("/held", 0).await["limits"]["tpm"]["used"], 10);
}

#[tokio::test]
async fn the_local_fallback_enforces_a_share_of_the_providers_quota_for_an_open_quota() {
    simulate!();
    let mut setup = start_with_open_quotas(&["--on-unavailable", "local=0.5", "--wait", "0"]).await;
    let headers = "x-ratelimit-limit-requests: 4\r\nx-ratelimit-remaining-requests: 3\r\n";
    setup.load_of("m", setup.proxy.chat(), headers, USAGE).await;
    setup.node.kill().await;

    // The local share is half of the provider's 4 requests, so the third request is rejected.
    for _ in 0..2 {
        assert_eq!(setup.exchange(200, "", USAGE).await.status(), 200);
    }
    assert_rejected(setup.proxy.chat(), 429, "wait-timeout", false).await;
}

#[tokio::test]
async fn the_local_fallback_rejects_requests_while_every_quota_is_unknown() {
    simulate!();
    let mut setup = start_with_open_quotas(&["--on-unavailable", "local=0.5"]).await;
    setup.load_of("m", setup.proxy.chat(), "", USAGE).await;
    setup.node.kill().await;
    let body = assert_rejected(setup.proxy.chat(), 503, "unavailable", false).await;
    assert!(body.to_string().contains("no limits are known"), "{body}");
}
