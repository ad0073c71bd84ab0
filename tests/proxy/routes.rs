//! The profile and the model of a request, and so its resource and its load.

use reqwest::RequestBuilder;
use serde_json::{Value, json};

use super::setup::{CHAT, ProxyProcess, Setup, USAGE, assert_rejected, per_minute, send};

const JSON: &str = "content-type: application/json\r\n";
const CLAUDE_ON_VERTEX: &str =
    "/v1/projects/p/locations/l/publishers/anthropic/models/m:rawPredict";
/// A route that has a profile only if its resource counts tokens.
const INTERACTIONS: &str = "/v1/interactions";
const UNKNOWN_ROUTE: &str = "/api/generate";

/// Limits like those of a preset, whose `tpm` accepts a load of 1.
fn token_limits() -> Value {
    json!({"rpm": per_minute("one", 100), "tpm": per_minute("load", 10_000)})
}

/// Builds a request with the body [`CHAT`], but for another model.
fn chat_with(proxy: &ProxyProcess, path: &str, model: &str) -> RequestBuilder {
    proxy.chat_at(path).body(CHAT.replace(r#""m""#, &format!("{model:?}")))
}

/// Returns the usage of the [`token_limits`] of a model.
async fn used(setup: &Setup, model: &str) -> Value {
    let limits = &setup.node.client.stats(&format!("llm%2F{model}")).await["limits"];
    json!([limits["rpm"]["used"], limits["tpm"]["used"]])
}

#[tokio::test]
async fn a_model_without_a_resource_fails_wherever_the_request_names_it() {
    let setup = Setup::start(&[]).await;
    let form = "--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nother\r\n--x--\r\n";
    for request in [
        setup.proxy.chat_at("/v1/images/edits").body(form),
        setup.proxy.chat_at("/model/other/converse").body("{}"),
        chat_with(&setup.proxy, "/models/chat/completions", "other"),
    ] {
        let error = assert_rejected(request, 500, "resource-not-found", false).await;
        assert!(error.to_string().contains("llm/other"), "{error}");
    }
    let invalid = setup.proxy.chat_at("/v1/images/edits").body(form.replace("other", "a b"));
    assert_rejected(invalid, 400, "bad-request", false).await;
}

#[tokio::test]
async fn a_request_that_generates_without_a_model_has_the_model_unknown() {
    let setup = Setup::start(&[]).await;
    let post = |path| setup.proxy.chat_at(path).header("user-agent", "OpenAI/JS 7").body("{}");
    let paths = ["/v1/responses", "/v1/threads/t/runs"];
    for path in paths {
        let error = assert_rejected(post(path), 500, "resource-not-found", false).await;
        assert!(error.to_string().contains("llm/unknown"), "{error}");
    }

    setup.node.client.create("llm%2Funknown", token_limits()).await;
    for path in paths {
        setup.load_of("unknown", post(path), JSON, USAGE).await;
    }
    // This request only stores a message, so it takes no lease.
    let response = send(post("/v1/threads/t/messages"));
    setup.upstream.next().await.1.respond(200, JSON, USAGE).await;
    assert_eq!(response.await.unwrap().status(), 200);
    assert_eq!(used(&setup, "unknown").await, json!([2, 2 * 42]));
}

#[tokio::test]
async fn claude_counts_tokens_on_vertex_and_through_any_class_of_its_sdk() {
    let setup = Setup::start(&[]).await;
    let from_sdk = setup.proxy.chat_at("/gateway/messages");
    let from_sdk = from_sdk.header("user-agent", "AsyncAnthropicFoundry/Python 2");
    for request in [setup.proxy.chat_at(CLAUDE_ON_VERTEX), from_sdk] {
        assert_eq!(setup.load_of("m", request, JSON, USAGE).await["input"], 10);
    }
    assert_eq!(setup.tokens_used().await, 2 * 42);
}

#[tokio::test]
async fn only_a_token_limit_selects_the_profile_of_a_plain_route() {
    let setup = Setup::start(&[]).await;
    // The name of the limit `tokens` is not that of a token limit, so it may be sized for requests.
    assert_eq!(setup.load_of("m", setup.proxy.chat_at(INTERACTIONS), JSON, USAGE).await, 1);

    setup.node.client.create("llm%2Fstored", token_limits()).await;
    setup.node.client.define("new", json!({"match": "llm/new*", "limits": token_limits()})).await;
    for model in ["stored", "new"] {
        for requests in [1, 2] {
            setup.load_of(model, chat_with(&setup.proxy, INTERACTIONS, model), JSON, USAGE).await;
            assert_eq!(used(&setup, model).await, json!([requests, requests * 42]), "{model}");
        }
    }
}

#[tokio::test]
async fn an_unknown_route_under_a_token_limit_needs_a_provider() {
    let setup = Setup::start(&[]).await;
    let client = &setup.node.client;
    setup.define(json!({"limits": token_limits()})).await;
    client.define("new", json!({"match": "llm/new*", "limits": token_limits()})).await;
    client.create("llm%2Fsplit", json!({"itpm": per_minute("input", 10_000)})).await;
    for model in ["m", "new", "split"] {
        let request = chat_with(&setup.proxy, UNKNOWN_ROUTE, model);
        let error = assert_rejected(request, 400, "bad-request", false).await;
        assert!(error.to_string().contains("--provider"), "{error}");
    }
    assert_eq!(used(&setup, "m").await, json!([0, 0]));
    client.get("/v1/resources/llm%2Fnew").await.is(404);

    let (node, upstream) = (setup.node.url(), &setup.upstream.url);
    for (resource, flags) in [("llm/{model}", &["--provider", "http"][..]), ("llm/m", &[])] {
        let proxy = ProxyProcess::start(&node, upstream, resource, flags).await;
        assert_eq!(setup.load_of("m", proxy.chat_at(UNKNOWN_ROUTE), JSON, USAGE).await, 1);
    }
}

#[tokio::test]
async fn bedrocks_quota_weighs_the_output_of_claude_and_the_usage_report_does_not() {
    let setup = Setup::start(&[]).await;
    let limits = token_limits();
    let template = json!({"match": "llm/a*", "limits": limits, "feedback": {"adaptive": true}, "usage_days": 1});
    setup.node.client.define("bedrock", template).await;
    let usage = r#"{"usage": {"inputTokens": 1000, "outputTokens": 100}}"#;
    for (model, counted) in [("anthropic.claude-sonnet-4-6", 1_500), ("amazon.nova-pro", 1_100)] {
        let request = setup.proxy.chat_at(&format!("/model/{model}/converse")).body("{}");
        setup.load_of(model, request, JSON, usage).await;
        assert_eq!(used(&setup, model).await, json!([1, counted]), "{model}");
    }
    let rows = setup.node.client.daily_usage("").await;
    assert_eq!(rows.iter().filter_map(|row| row["used"].as_u64()).sum::<u64>(), 2 * 1_100);
}
