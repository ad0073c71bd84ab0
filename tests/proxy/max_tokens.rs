//! How a request's `max_tokens` is reserved and charged, mainly under limits whose window is longer
//! than a minute.
//!
//! The request `CHAT` has 10 tokens of input and `max_tokens` 500. Its first estimate is 10 tokens
//! of input and 200 of output. The response `USAGE` reports 42 tokens.

use serde_json::{Value, json};

use super::setup::{CHAT, Setup, USAGE, per_minute, send, wait_for_stat};

fn per_day(quota: u64) -> Value {
    json!({"kind": "rate", "quota": quota, "window_ms": 86_400_000})
}

#[tokio::test]
async fn concurrent_first_requests_reserve_their_maximum() {
    let setup = Setup::start(&[]).await;
    let limits = json!({"day": per_day(5_000)});
    setup.define(json!({"limits": limits})).await;
    let template = json!({"match": "llm/new-*", "limits": limits});
    setup.node.client.put("/v1/templates/llm", template).await.is(201);

    // Each request reserves 510 tokens. So of 15 requests, 9 fit the quota of 5,000, and 6 wait.
    for model in ["m", "new-1"] {
        let body = CHAT.replace(r#""m""#, &json!(model).to_string());
        let requests: Vec<_> =
            (0..15).map(|_| send(setup.proxy.chat().body(body.clone()))).collect();
        let resource = format!("llm%2F{model}");
        let stats = wait_for_stat(&setup.node.client, &resource, "/queue_depth", 6).await;
        assert_eq!(stats["limits"]["day"]["used"], 9 * 510);

        for _ in &requests {
            setup.upstream.next().await.1.respond(200, "", USAGE).await;
        }
        for request in requests {
            assert_eq!(request.await.unwrap().text().await.unwrap(), USAGE);
        }
        wait_for_stat(&setup.node.client, &resource, "/limits/day/used", 15 * 42).await;
    }
}

#[tokio::test]
async fn a_maximum_above_a_ceiling_or_a_budget_is_not_reserved() {
    let setup = Setup::start(&[]).await;
    let limits = json!({"day": per_day(5_000)});
    setup.node.client.create("small", json!({"day": per_day(400)})).await;
    // The 510 tokens cannot fit a cap of 400, so the request reserves only its estimate.
    for resource in [
        json!({"limits": limits, "lanes": {"*": {"max": {"day": 400}}}}),
        json!({"limits": limits, "lanes": {}, "budgets": ["small"]}),
    ] {
        setup.node.client.put("/v1/resources/llm%2Fm?discard_usage=true", resource).await.is(200);
        assert_eq!(setup.load_of("m", setup.proxy.chat(), "", "{}").await["output"], 200);
    }
}

#[tokio::test]
async fn an_adaptive_limit_keeps_azures_charge_but_usage_history_is_real() {
    let setup = Setup::start(&["--provider", "azure"]).await;
    let limits = json!({"tpm": per_minute("load", 90_000)});
    setup.define(json!({"limits": limits, "feedback": {"adaptive": true}, "usage_days": 35})).await;
    setup.load_of("m", setup.proxy.chat(), "", USAGE).await;
    // Azure counts the input plus `max_tokens` on arrival, and so does the limit.
    assert_eq!(setup.wait_for_stat("/held", 0).await["limits"]["tpm"]["used"], 510);
    assert_eq!(setup.node.client.get("/v1/usage").await.body["items"][0]["used"], 42);
}

#[tokio::test]
async fn only_the_per_minute_limit_keeps_the_providers_charge_on_arrival() {
    let setup = Setup::start(&[]).await;
    let limits = json!({"tpm": per_minute("load", 90_000), "tpd": per_day(100_000)});
    setup.define(json!({"limits": limits, "feedback": {"adaptive": true}})).await;
    // This header identifies OpenAI. Under a small daily cap, the proxy assumes that OpenAI counts
    // the larger of the input and `max_tokens` on arrival. The daily limit counts the real usage.
    setup.load_of("m", setup.proxy.chat(), "openai-processing-ms: 5\r\n", USAGE).await;
    let limits = &setup.wait_for_stat("/held", 0).await["limits"];
    assert_eq!(json!([limits["tpm"]["used"], limits["tpd"]["used"]]), json!([500, 42]));
}
