//! Invalid resource names, query parameters, methods and paths.

use reqwest::Method;
use serde_json::json;

use super::requests::{ACQUIRE, assert_unchanged, node};
use crate::harness::concurrency;

#[tokio::test]
async fn rejects_invalid_resource_names() {
    let (node, before) = node().await;
    let client = &node.client;
    let long = "x".repeat(257);

    // The names decode to `a%2Fb`, `a b`, `a` with a NUL, `é`, `a?b` and `a%`.
    for name in ["a%252Fb", "a%20b", "a%00", "%C3%A9", "a%3Fb", "a%25", &long] {
        let path = format!("/v1/resources/{name}");
        let body = json!({"limits": concurrency(1)});
        for response in [
            client.put(&path, body.clone()).await,
            client.patch(&path, json!({})).await,
            client.get(&path).await,
            client.delete(&path).await,
            client.post(&format!("{path}/acquire"), json!({})).await,
            client.get(&format!("{path}/stats")).await,
            client.get(&format!("{path}/leases")).await,
        ] {
            response
                .problem(400, "bad-request")
                .assert_detail(&["resource name", "1 to 256 characters"]);
        }
    }

    // These names do not decode to valid UTF-8.
    for path in ["/v1/resources/%FF", "/v1/resources/a%C3/stats"] {
        client.get(path).await.problem(400, "bad-request").assert_detail(&["UTF-8"]);
    }

    client
        .post("/v1/resources//acquire", json!({}))
        .await
        .problem(400, "bad-request")
        .assert_detail(&["1 to 256 characters"]);
    assert_unchanged(client, &before).await;
}

#[tokio::test]
async fn rejects_invalid_query_parameters() {
    let (node, before) = node().await;
    let client = &node.client;
    let long = format!("/v1/resources?cursor={}", "x".repeat(257));

    for (path, expected) in [
        ("/v1/resources?limits=5", &["limits", "limit", "cursor"][..]),
        ("/v1/resources?limit=0", &["limit", "1 to 1000"]),
        ("/v1/resources?limit=1001", &["limit", "1 to 1000"]),
        ("/v1/resources?limit=-1", &["limit"]),
        ("/v1/resources?limit=x", &["limit"]),
        ("/v1/resources?limit=1&limit=2", &["limit"]),
        ("/v1/resources?limit=99999999999999999999", &["limit"]),
        ("/v1/resources?cursor=%20", &["cursor"]),
        ("/v1/resources?cursor=a%20b", &["cursor"]),
        (&long, &["cursor"]),
        ("/v1/resources/r/leases?state=ended", &["state", "waiting", "held"]),
        ("/v1/resources/r/leases?stat=held", &["stat", "state"]),
        ("/v1/resources/r/leases?limit=0", &["limit", "1 to 1000"]),
        ("/v1/resources/r/leases?cursor=x", &["cursor"]),
        ("/v1/resources/r/leases?cursor=held.x", &["cursor"]),
        ("/v1/resources/r/leases?cursor=held.1.2", &["cursor"]),
        ("/v1/resources/r/leases?cursor=waiting.256.1", &["cursor"]),
        // A cursor from the list of held leases is invalid for waiting leases, and vice versa.
        ("/v1/resources/r/leases?state=waiting&cursor=held.1", &["cursor"]),
        ("/v1/resources/r/leases?state=held&cursor=waiting.5.1", &["cursor"]),
    ] {
        client.get(path).await.problem(400, "bad-request").assert_detail(expected);
    }

    assert_unchanged(client, &before).await;
}

#[tokio::test]
async fn rejects_unknown_methods_and_paths() {
    let (node, before) = node().await;
    let client = &node.client;
    for (method, path, allowed) in [
        (Method::POST, "/v1/resources", "GET"),
        (Method::POST, "/v1/resources/r", "PUT"),
        (Method::GET, ACQUIRE, "POST"),
        (Method::PUT, ACQUIRE, "POST"),
        (Method::DELETE, "/v1/leases/local.00000000000000000000", "GET"),
        (Method::GET, "/v1/leases/local.00000000000000000000/release", "POST"),
        (Method::DELETE, "/v1/cluster", "GET"),
        (Method::OPTIONS, "/healthz", "GET"),
    ] {
        let response = client.request(method, path, &[], None).await;
        response.problem(405, "method-not-allowed");
        assert!(
            response.header("allow").is_some_and(|allow| allow.contains(allowed)),
            "{}: {:?}",
            response.request,
            response.headers
        );
    }

    for path in [
        "/v1",
        "/v1/",
        "/v2/resources",
        "/v1/resource",
        "/v1/resources/",
        "/v1/resources/r/",
        "/v1/resources/r/acquire/x",
        "/v1/resources/a/b/acquire",
        "/v1/leases",
        "/v1/leases/",
        "/metrics/",
        "/%FF",
    ] {
        for method in [Method::GET, Method::POST, Method::DELETE] {
            client
                .request(method, path, &[], None)
                .await
                .problem(404, "not-found")
                .assert_detail(&["/openapi.json"]);
        }
    }

    assert_unchanged(client, &before).await;
}
