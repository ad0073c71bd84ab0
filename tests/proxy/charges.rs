//! The estimated load of a request, and its final charge after it succeeds, fails or is stopped.
//!
//! The proxy first estimates four bytes of text per input token, and 200 tokens of output. The
//! default chat request has 10 tokens of input and `max_tokens` 500, and `USAGE` reports 42 tokens.

use reqwest::RequestBuilder;
use serde_json::{Value, json};

use super::setup::{
    CHAT, DEAD_URL, ProxyProcess, STREAM_HEAD, Setup, USAGE, assert_rejected, per_minute, send,
    with_timeout,
};

/// A request to Anthropic with the largest `max_tokens`, as frameworks send it.
fn message(setup: &Setup, model: &str, prompt_tokens: usize) -> RequestBuilder {
    let messages = json!([{"role": "user", "content": "four".repeat(prompt_tokens)}]);
    let body = json!({"model": model, "max_tokens": 128_000, "messages": messages});
    setup.proxy.chat_at("/v1/messages").body(body.to_string())
}

/// A response body that reports this usage.
fn usage(input: u64, output: u64) -> String {
    json!({"usage": {"input_tokens": input, "output_tokens": output}}).to_string()
}

fn load(input: u64, output: u64) -> Value {
    json!({"input": input, "output": output})
}

#[tokio::test]
async fn estimates_learn_per_resource_and_do_not_reserve_anthropics_maximum() {
    let setup = Setup::start(&[]).await;
    let limits = json!({"itpm": per_minute("input", 30_000), "otpm": per_minute("output", 8_000)});
    setup.define(json!({"limits": limits})).await;
    setup.node.client.put("/v1/resources/llm%2Fother", json!({"limits": limits})).await.is(201);

    // The second request for `m` has learned from the first response, but `other` has not.
    for (model, expected) in [("m", load(100, 200)), ("m", load(25, 20)), ("other", load(100, 200))]
    {
        let request = message(&setup, model, 100);
        assert_eq!(setup.load_of(model, request, "", &usage(25, 20)).await, expected);
    }
    let limits = &setup.wait_for_stat("/held", 0).await["limits"];
    // `m` is charged two responses, each with 25 tokens of input and 20 of output.
    assert_eq!(json!([limits["itpm"]["used"], limits["otpm"]["used"]]), json!([50, 40]));
}

#[tokio::test]
async fn an_estimate_above_the_quota_is_capped_before_the_limits_are_known() {
    let setup = Setup::start(&[]).await;
    let limits = json!({"itpm": per_minute("input", 1_000), "otpm": per_minute("output", 50)});
    setup.define(json!({"limits": limits})).await;
    let template = json!({"match": "llm/new-*", "limits": limits});
    setup.node.client.put("/v1/templates/llm", template).await.is(201);

    for model in ["m", "new-1"] {
        let request = message(&setup, model, 5_000);
        assert_eq!(setup.load_of(model, request, "", &usage(8, 9)).await, load(1_000, 50));
    }
}

#[tokio::test]
async fn an_estimate_follows_a_quota_that_has_shrunk() {
    let setup = Setup::start(&[]).await;
    setup.load_of("m", message(&setup, "m", 1), "", &usage(0, 0)).await;
    setup.define(json!({"limits": {"tpm": per_minute("load", 700)}})).await;
    let request = message(&setup, "m", 5_000);
    assert_eq!(setup.load_of("m", request, "", &usage(8, 9)).await, load(700, 0));
}

#[tokio::test]
async fn the_maximum_is_reserved_once_the_headers_show_that_it_counts() {
    let setup = Setup::start(&[]).await;
    setup.define(json!({"limits": {"tokens": per_minute("load", 10_000)}})).await;
    // These headers show that the provider has counted 500 tokens, the request's `max_tokens`.
    let headers = "x-ratelimit-limit-tokens: 90000\r\nx-ratelimit-remaining-tokens: 89500\r\n";
    assert_eq!(setup.load_of("m", setup.proxy.chat(), headers, USAGE).await, load(10, 200));
    // The second request reserves 500 tokens in all, of which 10 are input.
    assert_eq!(setup.load_of("m", setup.proxy.chat(), headers, USAGE).await, load(10, 490));
    assert_eq!(setup.tokens_used().await, 2 * 42, "the charge is not the real usage");
}

#[tokio::test]
async fn a_request_that_was_not_sent_or_not_accepted_uses_no_tokens() {
    let setup = Setup::start(&["--provider", "azure"]).await;
    let flags = ["--provider", "azure"];
    let down = ProxyProcess::start(&setup.node.url(), DEAD_URL, "llm/m", &flags).await;
    assert_rejected(down.chat(), 502, "upstream-failed", true).await;
    for status in [400, 401, 404] {
        assert_eq!(setup.exchange(status, "", "{}").await.status(), status);
    }
    assert_eq!(setup.tokens_used().await, 0);
    // All four requests still count against the request limit.
    assert_eq!(setup.wait_for_stat("/held", 0).await["limits"]["rpm"]["used"], 4);

    // A 5xx is charged the input, which the provider may have read.
    setup.exchange(503, "", "{}").await;
    assert_eq!(setup.tokens_used().await, 10, "a 5xx must be charged its input");
    // If the connection breaks after the request was sent, the provider may have done all the work.
    // So the request keeps its load, which at Azure is the input plus `max_tokens`.
    let lost = assert_rejected(setup.proxy.chat(), 502, "upstream-failed", true);
    tokio::join!(lost, async { drop(setup.upstream.next().await) });
    assert_eq!(setup.tokens_used().await, 10 + 510, "a lost response must keep its load");
}

#[tokio::test]
async fn a_stopped_stream_is_charged_the_text_received_so_far() {
    let setup = Setup::start(&[]).await;
    // Renaming the field leaves the request without `max_tokens`.
    let response = send(setup.proxy.chat().body(CHAT.replace("max_tokens", "seed")));
    let (_, mut peer) = setup.upstream.next().await;
    peer.write(format!("{STREAM_HEAD}\r\n")).await;
    let mut response = response.await.unwrap();

    let event = json!({"choices": [{"delta": {"content": "four".repeat(2_000)}}]});
    let event = format!("data: {event}\n\n");
    peer.chunk(&event).await;
    let mut received = 0;
    while received < event.len() {
        received += with_timeout(response.chunk()).await.unwrap().unwrap().len();
    }
    drop(response);
    peer.assert_closed().await;
    assert_eq!(setup.tokens_used().await, 10 + 2_000);
}

#[tokio::test]
async fn input_far_above_the_estimate_is_charged_while_the_stream_is_open() {
    let setup = Setup::start(&[]).await;
    setup.define(json!({"limits": {"itpm": per_minute("input", 30_000)}})).await;
    let response = send(message(&setup, "m", 100));
    let (_, mut peer) = setup.upstream.next().await;
    let remaining = "anthropic-ratelimit-input-tokens-remaining: 20000";
    peer.write(format!("{STREAM_HEAD}{remaining}\r\n\r\n")).await;
    let _open = response.await.unwrap();

    // The first event reports 5,000 tokens of input, against an estimate of 100. The header already
    // includes them, so 20,000 remain, and not 15,000.
    peer.chunk(&format!("data: {{\"message\": {}}}\n\n", usage(5_000, 1))).await;
    let stats = setup.wait_for_stat("/limits/itpm/remaining", 20_000).await;
    assert_eq!(stats["held"], 1);

    // A second stream has no such header, so its 5,000 tokens are subtracted.
    let response = send(message(&setup, "m", 100));
    let (_, mut peer) = setup.upstream.next().await;
    peer.write(format!("{STREAM_HEAD}\r\n")).await;
    let _open = response.await.unwrap();
    peer.chunk(&format!("data: {{\"message\": {}}}\n\n", usage(5_000, 1))).await;
    assert_eq!(setup.wait_for_stat("/limits/itpm/remaining", 15_000).await["held"], 2);
}

#[tokio::test]
async fn counts_the_usage_of_endpoints_without_an_estimate() {
    let setup = Setup::start(&["--provider", "openai"]).await;
    let form = "--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n--x--\r\n";
    let requests = [
        setup.proxy.chat_at("/v1/audio/transcriptions").body(form),
        setup.proxy.chat_at("/v1/images/generations"),
        // This response repeats the usage of an earlier request.
        setup.proxy.chat_at("/v1/responses/r/cancel"),
    ];
    for request in requests {
        let json = "content-type: application/json\r\n";
        assert_eq!(setup.load_of("m", request, json, &usage(30, 70)).await, json!({}));
    }
    // The first two responses count 30 + 70 each, and the repeated usage does not count.
    assert_eq!(setup.tokens_used().await, 200);
}

#[tokio::test]
async fn finds_the_model_of_azure_ai_foundry_in_the_body() {
    let setup = Setup::start(&[]).await;
    setup.load_of("m", setup.proxy.chat_at("/models/chat/completions"), "", USAGE).await;
    assert_eq!(setup.tokens_used().await, 42);
}
