//! The measured and the estimated part of a bill, and paid work that is not counted in tokens.
//!
//! The prices are those of `start_with_budget`, where 1,000,000 is one millionth for each unit.

use serde_json::json;

use super::budgets::{estimated_spend, spent, start_with_budget};
use super::setup::{DEAD_URL, ProxyProcess, STREAM_HEAD, Setup, assert_rejected, send};

const JSON: &str = "content-type: application/json\r\n";

#[tokio::test]
async fn only_the_unreported_output_of_a_stopped_stream_is_an_estimate() {
    let setup = start_with_budget(1_000_000, &[]).await;
    setup.patch(json!({"prices": {"searches": 7_000_000}})).await;
    let response = send(setup.proxy.chat_at("/v1/messages"));
    let (_, mut peer) = setup.upstream.next().await;
    peer.write(format!("{STREAM_HEAD}\r\n")).await;
    let mut response = response.await.unwrap();

    let usage = json!({"input_tokens": 100, "server_tool_use": {"web_search_requests": 2}});
    let events = [json!({"message": {"usage": usage}}), json!({"delta": {"text": "12345678"}})];
    peer.chunk(&events.map(|event| format!("data: {event}\n\n")).concat()).await;
    response.chunk().await.unwrap();
    drop(response);
    // 100 * 2.5 + 2 * 7 are measured, and the 2 tokens of text are a guess.
    assert_eq!(spent(&setup).await, 284);
    assert_eq!(estimated_spend(&setup).await, 20);
}

#[tokio::test]
async fn the_fee_of_a_plain_request_is_measured_unless_it_was_never_sent() {
    let setup = start_with_budget(1_000_000, &[]).await;
    let prices = json!({"one": 5_000_000, "input": null, "output": null, "cache_read": null});
    setup.patch(json!({"prices": prices})).await;
    let node = setup.node.url();
    let proxy = ProxyProcess::start(&node, &setup.upstream.url, "llm/m", &[]).await;
    assert_eq!(setup.load_of("m", proxy.get("/geocode"), "", "{}").await, 1);

    let unconnected = ProxyProcess::start(&node, DEAD_URL, "llm/m", &[]).await;
    assert_rejected(unconnected.get("/geocode"), 502, "upstream-failed", true).await;
    assert_eq!(spent(&setup).await, 5);
    assert_eq!(estimated_spend(&setup).await, 0);
}

#[tokio::test]
async fn speech_and_transcriptions_need_a_price_and_are_billed_in_their_units() {
    let setup = start_with_budget(1_000_000, &[]).await;
    let speech =
        || setup.proxy.chat_at("/v1/audio/speech").body(r#"{"model": "m", "input": "Grüße"}"#);
    let form = "--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n--x--\r\n";
    let audio = || setup.proxy.chat_at("/v1/audio/transcriptions").body(form.repeat(1_100));
    for (request, price) in [(speech(), "prices.characters"), (audio(), "prices.seconds")] {
        let error = assert_rejected(request, 400, "bad-request", false).await;
        assert!(error.to_string().contains(price), "{error}");
    }

    setup.patch(json!({"prices": {"characters": 1_000_000, "seconds": 100_000_000}})).await;
    setup.load_of("m", speech(), "content-type: audio/mpeg\r\n", "ID3").await;
    setup.load_of("m", audio(), JSON, r#"{"duration": 8.47}"#).await;
    assert_eq!(spent(&setup).await, 5 + 900);
    // Without a duration, the 69,300 bytes are taken for 3 seconds.
    setup.load_of("m", audio(), "", "Hello").await;
    assert_eq!(spent(&setup).await, 5 + 900 + 300);
    assert_eq!(estimated_spend(&setup).await, 300);
}

#[tokio::test]
async fn a_batch_takes_the_lease_of_the_unknown_model() {
    let setup = start_with_budget(1_000_000, &[]).await;
    let batch = || setup.proxy.chat_at("/v1/batches").body("{}");
    assert_rejected(batch(), 500, "resource-not-found", false).await;

    let (client, path) = (&setup.node.client, "/v1/resources/llm%2Funknown");
    let limits = json!({"slots": {"kind": "concurrency", "quota": 1}});
    let resource =
        json!({"limits": limits, "budgets": ["user:default"], "prices": {"input": "2.50"}});
    client.put(path, resource).await.is(201);
    let error = assert_rejected(batch(), 400, "bad-request", false).await;
    assert!(error.to_string().contains("prices.one"), "{error}");

    client.patch(path, json!({"prices": {"one": 0}})).await.is(200);
    assert_eq!(setup.load_of("unknown", batch(), JSON, "{}").await, json!({}));
    assert_eq!(spent(&setup).await, 0);
}

#[tokio::test]
async fn a_background_response_needs_a_maximum_only_under_a_budget_of_money() {
    let request = |setup: &Setup| {
        setup.proxy.chat_at("/v1/responses").body(r#"{"model": "m", "background": true}"#)
    };
    let setup = start_with_budget(1_000_000, &[]).await;
    let error = assert_rejected(request(&setup), 400, "bad-request", false).await;
    assert!(error.to_string().contains("set max_output_tokens"), "{error}");

    setup.patch(json!({"budgets": []})).await;
    assert_eq!(setup.load_of("m", request(&setup), "", "{}").await["output"], 200);
}
