//! The proxy reports the provider's rate limit headers and rejections to the RateQueue server.

use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::setup::{RESOURCE, Setup, USAGE, per_minute, send};

#[tokio::test]
async fn reports_rate_limit_headers_while_the_stream_is_open() {
    let setup = Setup::start(&[]).await;
    let _open = setup.stream("x-ratelimit-remaining-requests: 7\r\n").await;
    assert_eq!(setup.wait_for_stat("/limits/rpm/remaining", 7).await["held"], 1);
}

#[tokio::test]
async fn only_a_retryable_rejection_pauses_the_resource() {
    let setup = Setup::start(&[]).await;
    // `cause` is the expected cause of the pause. Waiting does not help an exhausted account or an
    // oversized request, so they cause none.
    for (error, cause) in [
        (r#"{"error": {"code": "insufficient_quota"}}"#, None),
        (r#"{"error": {"code": "rate_limit_exceeded", "message": "Request too large"}}"#, None),
        (r#"{"error": {"code": "rate_limit_exceeded"}}"#, Some("throttled")),
    ] {
        let response = setup.exchange(429, "retry-after: 50\r\n", error).await;
        assert_eq!(response.headers()["retry-after"], "50");
        assert_eq!(response.text().await.unwrap(), error);
        assert_eq!(setup.wait_for_stat("/held", 0).await["paused"]["cause"].as_str(), cause);
    }
    assert!(setup.wait_for_stat("/held", 0).await["paused"]["remaining_ms"].as_u64() > Some(1_000));
}

#[tokio::test]
async fn an_overloaded_event_in_a_stream_pauses_the_resource() {
    let setup = Setup::start(&["--provider", "anthropic"]).await;
    let response = send(setup.proxy.chat_at("/v1/messages"));
    let event = "data: {\"error\": {\"type\": \"overloaded_error\"}}\n\n";
    let headers = "content-type: text/event-stream\r\nretry-after: 50\r\n";
    setup.upstream.next().await.1.respond(200, headers, event).await;
    assert_eq!(response.await.unwrap().text().await.unwrap(), event);
    assert_eq!(setup.wait_for_stat("/held", 0).await["paused"]["cause"], "throttled");
}

#[tokio::test]
async fn rejections_without_a_known_code_or_a_delay_pause_the_resource() {
    simulate!();
    let stream = "content-type: text/event-stream\r\n";
    let failed = json!({"response": {"error": {"code": "rate_limit_exceeded"}}});
    for (status, headers, body) in [
        (429, "", "<html>Too Many Requests</html>".to_owned()),
        (429, "retry-after-ms: 0\r\n", r#"[{"error": {"code": 429}}]"#.to_owned()),
        (503, "", r#"{"error": {"code": "server_is_overloaded"}}"#.to_owned()),
        (200, stream, format!("data: {failed}\n\n")),
    ] {
        let setup = Setup::start(&["--wait", "30s"]).await;
        let start = Instant::now();
        assert_eq!(setup.exchange(status, headers, &body).await.text().await.unwrap(), body);
        assert_eq!(setup.tokens_used().await, 0, "{body}");
        setup.exchange(200, "", USAGE).await;
        assert!(start.elapsed() >= Duration::from_millis(500), "no pause after {body}");
    }
}

#[tokio::test]
async fn headers_are_applied_after_the_usage_and_only_within_their_window() {
    let setup = Setup::start(&[]).await;
    let rpd = json!({"kind": "rate", "quota": 5_000, "window_ms": 86_400_000, "cost": "one"});
    let (rpm, tpm) = (per_minute("one", 100), per_minute("load", 9_000));
    setup.define(json!({"limits": {"rpm": rpm, "rpd": rpd, "tpm": tpm}})).await;
    // Completes a request of 42 tokens whose response has these headers. Returns what remains of
    // [rpm, rpd, tpm].
    let remaining = async |headers: &str| {
        setup.load_of("m", setup.proxy.chat(), headers, USAGE).await;
        let limits = &setup.wait_for_stat("/held", 0).await["limits"];
        json!(["rpm", "rpd", "tpm"].map(|name| &limits[name]["remaining"]))
    };

    // Per-minute headers set `rpm` and `tpm`. `rpd` only counts the request.
    let minute = "x-ratelimit-remaining-requests: 70\r\nx-ratelimit-remaining-tokens: 4000\r\n";
    assert_eq!(remaining(minute).await, json!([70, 4_999, 4_000]));
    // A reset in 12 hours marks a daily quota, which sets `rpd`. The others count the request.
    let day = "x-ratelimit-limit-requests: 5000\r\nx-ratelimit-remaining-requests: 2500\r\n\
               x-ratelimit-reset-requests: 12h0m0s\r\n";
    assert_eq!(remaining(day).await, json!([69, 2_500, 3_958]));
    // Invalid headers are ignored, so each limit only counts the request.
    let invalid = "x-ratelimit-remaining-requests: 1e3\r\nx-ratelimit-limit-tokens: 0\r\n\
                  x-ratelimit-remaining-tokens: 99999\r\nx-ratelimit-reset-tokens: 9999999h\r\n";
    assert_eq!(remaining(invalid).await, json!([68, 2_499, 3_916]));
    // The proxy logs "dropped" if the server rejects a part of its report.
    assert!(!setup.proxy.log().contains("dropped"), "{}", setup.proxy.log());
}

#[tokio::test]
async fn a_github_search_does_not_lower_the_core_quota() {
    let setup = Setup::start(&["--provider", "github"]).await;
    // The header of the search quota is ignored, so only the request's load of 1 is subtracted from
    // the 10,000. The header of the core quota applies.
    for (scope, remaining) in [("search", 9_999), ("core", 29)] {
        let headers = format!("x-ratelimit-resource: {scope}\r\nx-ratelimit-remaining: 29\r\n");
        setup.exchange(200, &headers, "{}").await;
        assert_eq!(
            setup.wait_for_stat("/held", 0).await["limits"]["tokens"]["remaining"],
            remaining
        );
    }
}

#[tokio::test]
async fn a_rejection_pauses_the_resource_after_an_observed_limit_was_removed() {
    let setup = Setup::start(&[]).await;
    setup.load_of("m", setup.proxy.chat(), "", USAGE).await;
    // The proxy has cached the old limits, so its next report names `rpm`, which no longer exists.
    setup.define(json!({"limits": {"renamed": per_minute("one", 100)}})).await;
    setup.exchange(429, "retry-after: 50\r\nx-ratelimit-remaining-requests: 0\r\n", "{}").await;
    assert_eq!(setup.wait_for_stat("/held", 0).await["paused"]["cause"], "throttled");
}

#[tokio::test]
async fn a_daily_rejection_empties_a_calendar_limit() {
    let setup = Setup::start(&["--provider", "gemini"]).await;
    let daily = json!({"kind": "rate", "quota": 100, "period": "day", "cost": "one"});
    let path = format!("/v1/resources/{RESOURCE}");
    setup.node.client.put(&path, json!({"limits": {"rpd": daily}})).await.is(200);
    let error = json!({"error": {"details": [{"violations": [{"quotaId": "RequestsPerDay"}]}]}});
    assert_eq!(setup.exchange(429, "", error.to_string()).await.status(), 429);
    setup.wait_for_stat("/limits/rpd/remaining", 0).await;
}
