//! The provider's rate limits reach the server.

use serde_json::json;

use crate::setup::{RESOURCE, Setup, send};

#[tokio::test]
async fn reports_rate_limit_headers_while_the_stream_is_open() {
    let setup = Setup::start(&[]).await;
    let _open = setup.stream("x-ratelimit-remaining-requests: 7\r\n").await;
    assert_eq!(setup.stats_at("/limits/rpm/remaining", 7).await["held"], 1);
}

#[tokio::test]
async fn only_a_retryable_rejection_pauses_the_resource() {
    let setup = Setup::start(&[]).await;
    for (error, cause) in [
        (r#"{"error": {"code": "insufficient_quota"}}"#, None),
        (r#"{"error": {"code": "rate_limit_exceeded", "message": "Request too large"}}"#, None),
        (r#"{"error": {"code": "rate_limit_exceeded"}}"#, Some("throttled")),
    ] {
        let response = setup.exchange(429, "retry-after: 50\r\n", error).await;
        assert_eq!(response.headers()["retry-after"], "50");
        assert_eq!(response.text().await.unwrap(), error);
        assert_eq!(setup.stats_at("/held", 0).await["paused"]["cause"].as_str(), cause);
    }
    assert!(setup.stats_at("/held", 0).await["paused"]["remaining_ms"].as_u64() > Some(1_000));
}

#[tokio::test]
async fn an_overloaded_event_in_a_stream_pauses_the_resource() {
    let setup = Setup::start(&["--provider", "anthropic"]).await;
    let response = send(setup.proxy.chat_at("/v1/messages"));
    let event = "data: {\"error\": {\"type\": \"overloaded_error\"}}\n\n";
    let headers = "content-type: text/event-stream\r\nretry-after: 50\r\n";
    setup.upstream.next().await.1.respond(200, headers, event).await;
    assert_eq!(response.await.unwrap().text().await.unwrap(), event);
    assert_eq!(setup.stats_at("/held", 0).await["paused"]["cause"], "throttled");
}

#[tokio::test]
async fn a_daily_rejection_empties_a_calendar_limit() {
    let setup = Setup::start(&["--provider", "gemini"]).await;
    let daily = json!({"kind": "rate", "quota": 100, "period": "day", "cost": "one"});
    let path = format!("/v1/resources/{RESOURCE}");
    setup.node.client.put(&path, json!({"limits": {"rpd": daily}})).await.is(200);
    let error = json!({"error": {"details": [{"violations": [{"quotaId": "RequestsPerDay"}]}]}});
    assert_eq!(setup.exchange(429, "", error.to_string()).await.status(), 429);
    setup.stats_at("/limits/rpd/remaining", 0).await;
}
