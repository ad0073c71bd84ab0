//! Content types, idempotency keys and conditional headers.

use reqwest::Method;
use serde_json::json;

use super::requests::{ACQUIRE, assert_unchanged, node};
use crate::harness::{ApiResponse, concurrency};

#[tokio::test]
async fn accepts_only_json_content_types() {
    let (node, before) = node().await;
    let client = &node.client;
    for content_type in [
        "text/plain",
        "application/x-www-form-urlencoded",
        "application/jsonx",
        "",
        "json",
        "\u{e9}",
    ] {
        let response = client
            .raw(Method::POST, ACQUIRE, &[("content-type", content_type)], b"{}".to_vec())
            .await;
        response.problem(415, "unsupported-media-type").assert_detail(&["application/json"]);
    }

    assert_unchanged(client, &before).await;
    // A body without a content type is accepted, as are the JSON types below.
    client.raw(Method::POST, ACQUIRE, &[], b"{\"load\":1}".to_vec()).await.is(200);
    for content_type in
        ["application/json", "Application/JSON; charset=utf-8", "application/merge-patch+json"]
    {
        let body = json!({"limits": {"slots": {"quota": 2}}}).to_string().into_bytes();
        client
            .raw(Method::PATCH, "/v1/resources/r", &[("content-type", content_type)], body)
            .await
            .is(200);
    }
}

/// Asserts that the error response has a server-generated request id, so that the request can be
/// traced.
#[track_caller]
fn assert_generated_id(response: &ApiResponse) {
    // A generated id is `made-` and 32 hexadecimal digits.
    let id = response.str("request_id");
    assert!(
        id.starts_with("made-") && id.len() == 37,
        "{}\nresponse: {}",
        response.request,
        response.text
    );
}

#[tokio::test]
async fn rejects_invalid_idempotency_keys() {
    let (node, before) = node().await;
    let client = &node.client;
    let long = "k".repeat(129);

    for key in ["", " ", "two words", "tab\tbed", "\u{e9}", &long] {
        for (method, path) in [
            (Method::POST, ACQUIRE),
            (Method::PUT, "/v1/resources/r"),
            (Method::PATCH, "/v1/resources/r"),
            (Method::DELETE, "/v1/resources/r"),
            (Method::POST, "/v1/leases/local.00000000000000000000/release"),
        ] {
            let response =
                client.request(method, path, &[("Idempotency-Key", key)], Some(json!({}))).await;
            response
                .problem(400, "bad-request")
                .assert_detail(&["Idempotency-Key", "1 to 128 visible ASCII"]);
            assert_generated_id(&response);
        }
    }

    let twice = [("Idempotency-Key", "a"), ("Idempotency-Key", "a")];
    let response = client.request(Method::POST, ACQUIRE, &twice, Some(json!({}))).await;
    response.problem(400, "bad-request").assert_detail(&["Idempotency-Key", "once"]);
    assert_generated_id(&response);
    assert_unchanged(client, &before).await;
    // The longest valid key, made of the last visible ASCII character.
    client.post_idempotent(ACQUIRE, &"~".repeat(128), json!({})).await.is(200);
}

#[tokio::test]
async fn rejects_invalid_conditional_headers() {
    let (node, before) = node().await;
    let client = &node.client;
    let limits = json!({"limits": concurrency(2)});

    for tag in ["1", "\"a\"", "\"\"", "\"-1\"", "W/1", "\"1\", 2", "\"1", "", "\u{e9}"] {
        for method in [Method::PUT, Method::PATCH, Method::DELETE] {
            let body = (method != Method::DELETE).then(|| limits.clone());
            let response =
                client.request(method, "/v1/resources/r", &[("If-Match", tag)], body).await;
            response.problem(400, "bad-request").assert_detail(&["If-Match", "ETag"]);
        }
    }

    for (headers, expected) in [
        (&[("If-None-Match", "\"1\"")][..], &["If-None-Match", "*"][..]),
        (&[("If-None-Match", "")], &["If-None-Match", "*"]),
        (&[("If-None-Match", "*"), ("If-Match", "\"1\"")], &["not both"]),
        (&[("If-Match", "\"1\""), ("If-Match", "\"2\"")], &["if-match", "only one"]),
    ] {
        let response =
            client.request(Method::PUT, "/v1/resources/r", headers, Some(limits.clone())).await;
        response.problem(400, "bad-request").assert_detail(expected);
    }

    assert_unchanged(client, &before).await;
}
