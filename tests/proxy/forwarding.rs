//! Requests and responses on their way through the proxy.
//!
//! The default chat request has 10 tokens of input and `max_tokens` 500. Its first estimate is 210
//! tokens, and the response `USAGE` reports 42.

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::setup::{
    CHAT, DEAD_URL, ProxyProcess, Setup, USAGE, Upstream, assert_rejected, send, wait_for_stat,
    with_timeout,
};
use crate::harness::{Node, Start, TestDir, concurrency, run};

#[tokio::test]
async fn forwards_messages_unchanged_and_charges_the_usage() {
    let setup = Setup::start(&[]).await;
    let request = setup.proxy.chat().header("authorization", "Bearer provider-key");
    let request = request.header("RateQueue-Priority", "2").header("RateQueue-Lane", "a");
    let response = send(request.header("accept-encoding", "gzip, zstd, br;q=0.5"));

    let (forwarded, peer) = setup.upstream.next().await;
    assert!(
        forwarded.starts_with("POST /v1/chat/completions HTTP/1.1\r\n")
            && forwarded.ends_with(CHAT)
    );
    let host = setup.upstream.url.replace("http://", "host: ");
    // The proxy sets `Host`, and removes `zstd`, because it could not read the usage in it.
    for line in ["authorization: Bearer provider-key", "accept-encoding: gzip, br;q=0.5", &host] {
        assert!(forwarded.contains(&format!("{line}\r\n")), "{forwarded}");
    }
    assert!(!forwarded.contains("ratequeue"), "{forwarded}");
    // The resource has a small cap (10,000 tokens an hour), so the lease reserves `max_tokens`.
    let leases = setup.node.client.get("/v1/resources/llm%2Fm/leases").await.body;
    assert_eq!(leases["items"][0]["load"], json!({"input": 10, "output": 500}));
    assert_eq!(leases["items"][0]["priority"], 2);

    peer.respond(200, "x-request-id: 7\r\n", USAGE).await;
    let response = response.await.unwrap();
    assert_eq!(response.headers()["x-request-id"], "7");
    assert_eq!(response.text().await.unwrap(), USAGE);
    assert_eq!(setup.tokens_used().await, 42);
    setup.proxy.wait_for_metric("forwarded_total{lease=\"held\"} 1").await;
}

#[tokio::test]
async fn reads_usage_from_a_compressed_response_or_keeps_the_estimate() {
    let setup = Setup::start(&[]).await;
    // After its first blank line, this fuzzing seed has a real Brotli body with 15 tokens of usage.
    let seed = include_bytes!("../fuzz/seeds/proxy_parsers/brotli");
    let body = &seed[seed.windows(2).position(|pair| pair == b"\n\n").unwrap() + 2..];
    let response = setup.exchange(200, "content-encoding: br\r\n", body).await;
    assert_eq!(response.bytes().await.unwrap(), body);
    assert_eq!(setup.tokens_used().await, 15);

    // An unreadable response is charged the estimate, which is 15 after the first response.
    for _ in 0..2 {
        let response = setup.exchange(200, "content-encoding: gzip\r\n", "corrupt").await;
        assert_eq!(response.text().await.unwrap(), "corrupt");
    }
    assert_eq!(setup.tokens_used().await, 3 * 15, "each request must be charged 15 tokens");
    setup.proxy.assert_logged_once("has no usage").await;
}

#[tokio::test]
async fn passes_each_chunk_on_and_holds_the_lease_until_the_stream_ends() {
    let setup = Setup::start(&[]).await;
    let (mut response, mut peer) = setup.stream("").await;
    for part in ["data: {\"choices\": [{\"delta\": {\"con", "tent\": \"eight by\"}}]}\n\n"] {
        peer.chunk(part).await;
        assert_eq!(with_timeout(response.chunk()).await.unwrap().unwrap(), part);
    }
    setup.wait_for_stat("/held", 1).await;
    peer.chunk("").await;
    assert_eq!(with_timeout(response.chunk()).await.unwrap(), None);
    // The stream reported no usage, so its 8 bytes of text count as 2 tokens of output.
    assert_eq!(setup.tokens_used().await, 10 + 2);
}

#[tokio::test]
async fn a_client_that_disconnects_gives_up_its_position_or_its_lease() {
    let setup = Setup::start(&[]).await;
    let (response, peer) = setup.stream("").await;
    let waiter = setup.proxy.raw_chat().await;
    setup.wait_for_stat("/queue_depth", 1).await;
    setup.proxy.wait_for_metric("waiting 1").await;

    drop(waiter);
    setup.wait_for_stat("/queue_depth", 0).await;
    drop(response);
    peer.assert_closed().await;
    assert_eq!(setup.tokens_used().await, 210);
    setup.proxy.wait_for_metric("in_flight 0").await;
    setup.proxy.wait_for_metric("buffered_bytes 0").await;
}

#[tokio::test]
async fn passes_upstream_failures_on_and_releases_their_leases() {
    simulate!();
    let setup = Setup::start(&["--upstream-timeout", "2s"]).await;
    let response = setup.exchange(500, "", "the provider's text").await;
    assert_eq!(response.status(), 500);
    assert_eq!(response.text().await.unwrap(), "the provider's text");
    let mut client = setup.proxy.raw_chat().await;
    setup.upstream.next().await.1.respond(307, "location: /elsewhere\r\n", "").await;
    assert!(client.read().await.starts_with("HTTP/1.1 307"), "the redirect was not passed on");

    let (response, mut peer) = setup.stream("").await;
    peer.chunk("data: {}\n\n").await;
    drop(peer);
    assert!(response.text().await.is_err(), "a truncated stream must not look complete");

    let silent = assert_rejected(setup.proxy.chat(), 504, "upstream-timeout", true);
    let (_, (_, _kept_open)) = tokio::join!(silent, setup.upstream.next());
    let down = ProxyProcess::start(&setup.node.url(), DEAD_URL, "llm/m", &[]).await;
    let body = assert_rejected(down.get("/?key=provider-key"), 502, "upstream-failed", true).await;
    // The 500 and the truncated stream are each charged their 10 tokens of input. The request that
    // timed out is charged its whole estimate of 210. The GET is not a prompt, and has a load of 1.
    assert_eq!(setup.tokens_used().await, 2 * 10 + 210 + 1);
    // The error and the logs name the cause, but leak neither the key nor the prompt ("private").
    let text = format!("{body}{}{}", down.log(), setup.proxy.log());
    assert!(
        text.contains("refused") && !text.contains("provider-key") && !text.contains("private")
    );
}

#[tokio::test]
async fn reports_its_own_rejections_in_the_providers_format() {
    let setup = Setup::start(&["--wait", "50ms"]).await;
    let with_model = |model: &str| setup.proxy.chat().body(json!({"model": model}).to_string());
    assert_rejected(with_model("other"), 500, "resource-not-found", false).await;
    assert_rejected(with_model("a b\r\n"), 400, "bad-request", false).await;
    assert_rejected(
        setup.proxy.chat().header("RateQueue-Priority", "10"),
        400,
        "bad-request",
        false,
    )
    .await;
    let ceiling = json!({"lanes": {"small": {"max": {"tokens": 100}}}});
    setup.node.client.patch("/v1/resources/llm%2Fm", ceiling).await.is(200);
    let oversized = setup.proxy.chat().header("RateQueue-Lane", "small");
    assert_rejected(oversized, 400, "load-exceeds-capacity", false).await;

    // With the only slot taken, requests time out: in OpenAI's error format, then in Anthropic's.
    let _holder = setup.stream("").await;
    let body = assert_rejected(setup.proxy.chat(), 429, "wait-timeout", false).await;
    assert_eq!(body["error"]["code"], "wait-timeout");
    assert_eq!(body.get("budget"), None);
    let anthropic = setup.proxy.chat_at("/v1/messages");
    assert_eq!(assert_rejected(anthropic, 429, "wait-timeout", false).await["type"], "error");
    setup.proxy.wait_for_metric("errors_total{code=\"wait-timeout\"} 2").await;
}

#[tokio::test]
async fn bounds_request_bodies() {
    let setup = Setup::start(&["--max-body", "128KiB", "--max-buffered", "200KiB"]).await;
    let post = "POST /v1/completions HTTP/1.1\r\n";
    // 131,073 bytes are one more than `--max-body`.
    let mut announced = setup.proxy.raw(&format!("{post}content-length: 131073\r\n\r\n")).await;
    assert!(announced.read().await.starts_with("HTTP/1.1 413"), "no 413 before the body is sent");
    let mut chunked = setup.proxy.raw(&format!("{post}transfer-encoding: chunked\r\n\r\n")).await;
    chunked.chunk(&"x".repeat(131_073)).await;
    assert!(chunked.read().await.starts_with("HTTP/1.1 413"));
    // This client writes its whole body before it reads.
    let full_request = format!("{post}content-length: 8000000\r\n\r\n{}", "x".repeat(8_000_000));
    assert!(setup.proxy.raw(&full_request).await.read().await.starts_with("HTTP/1.1 413"));

    // Each of these bodies fits `--max-body`, but two of them exceed `--max-buffered`.
    let padded = || setup.proxy.chat().body(format!("{}{CHAT}", " ".repeat(120_000)));
    let first = send(padded());
    let (_, peer) = setup.upstream.next().await;
    assert_rejected(padded(), 503, "buffer-full", true).await;
    peer.respond(200, "", USAGE).await;
    assert_eq!(first.await.unwrap().text().await.unwrap(), USAGE);
    assert_eq!(setup.tokens_used().await, 42);
}

#[tokio::test]
async fn requests_cannot_escape_the_base_url_and_need_no_lease_without_a_model() {
    let upstream = Upstream::start().await;
    let base = format!("{}/base/", upstream.url);
    let proxy = ProxyProcess::start(DEAD_URL, &base, "llm/{model}", &[]).await;
    for target in ["/../x", "/a/%2E%2e/x", "/a\\..\\x", &format!("{}/x", upstream.url)] {
        let response = proxy.raw(&format!("GET {target} HTTP/1.1\r\n\r\n")).await.read().await;
        assert!(response.starts_with("HTTP/1.1 400"), "{target}: {response}");
    }

    let response = send(proxy.get("/a%2Fb?x=%20&y"));
    let (forwarded, peer) = upstream.next().await;
    assert!(forwarded.starts_with("GET /base/a%2Fb?x=%20&y HTTP/1.1\r\n"), "{forwarded}");
    assert!(
        !forwarded.contains("content-length") && !forwarded.contains("transfer-encoding"),
        "{forwarded}"
    );
    peer.respond(204, "", "").await;
    assert_eq!(response.await.unwrap().status(), 204);
    proxy.wait_for_metric("forwarded_total{lease=\"none\"} 1").await;
}

#[tokio::test]
async fn verifies_the_certificate_of_the_upstream() {
    let (trusted, other) = (TestDir::new(), TestDir::new());
    for (dir, subcommand) in
        [(&trusted, "ca --name dev"), (&trusted, "node --id 1"), (&other, "ca --name dev")]
    {
        let dir_flag = ["--dir", dir.path().to_str().unwrap()];
        let args: Vec<_> =
            ["cert"].into_iter().chain(subcommand.split(' ')).chain(dir_flag).collect();
        assert!(run(&args, &[]).await.status.success());
    }
    // A second RateQueue node serves as the HTTPS upstream.
    let (node, upstream) = (Node::start().await, Start::dev().certs(trusted.path()).run().await);
    node.client.create("r", concurrency(1)).await;
    for (dir, status) in [(&trusted, 200), (&other, 502)] {
        let ca = dir.path().join("ca.crt");
        let flags = ["--upstream-ca", ca.to_str().unwrap()];
        let proxy = ProxyProcess::start(&node.url(), &upstream.url(), "r", &flags).await;
        assert_eq!(send(proxy.get("/healthz")).await.unwrap().status(), status);
        wait_for_stat(&node.client, "r", "/held", 0).await;
    }
}

/// A bearer token can expire while its request waits in the queue. The proxy therefore marks a 401
/// after a wait as retryable, if the request comes from a provider's SDK (`x-stainless-lang`).
#[tokio::test]
async fn an_sdk_is_asked_to_retry_a_token_that_is_rejected_after_a_wait() {
    simulate!();
    let setup = Setup::start(&[]).await;
    let request = || setup.proxy.chat().bearer_auth("token");
    let from_sdk = || request().header("x-stainless-lang", "python");
    let suggests_retry = async |request, status| {
        let response = send(request);
        setup.upstream.next().await.1.respond(status, "", "{}").await;
        response.await.unwrap().headers().contains_key("x-should-retry")
    };
    assert!(!suggests_retry(from_sdk(), 401).await, "no retry for a request that did not wait");

    // A pause of the resource makes each of these requests wait.
    for (request, status, expected) in
        [(from_sdk(), 401, true), (from_sdk(), 400, false), (request(), 401, false)]
    {
        setup
            .node
            .client
            .post("/v1/resources/llm%2Fm/pause", json!({"for_ms": 2_000}))
            .await
            .is(200);
        assert_eq!(suggests_retry(request, status).await, expected, "{status}");
    }
}
