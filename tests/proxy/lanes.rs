//! The lane of a request.

use serde_json::json;

use super::setup::{
    ProxyProcess, RESOURCE, Setup, USAGE, Upstream, assert_rejected, send, wait_for_stat,
};
use crate::harness::Node;

#[tokio::test]
async fn the_header_overrides_the_flag_and_each_lane_has_its_ceiling() {
    let setup = Setup::start(&["--lane", "flag", "--wait", "0"]).await;
    let rpm = json!({"kind": "rate", "quota": 100, "window_ms": 3_600_000, "cost": "one"});
    let resource = json!({"limits": {"rpm": rpm}, "lanes": {"*": {"max": {"rpm": 1}}}});
    setup.node.client.put(&format!("/v1/resources/{RESOURCE}"), resource).await.is(200);
    let in_lane = |lane: &str| setup.proxy.chat().header("RateQueue-Lane", lane);

    // Each lane may send one request. A missing or empty header selects the lane of `--lane`.
    for request in [setup.proxy.chat(), in_lane("tenant:a")] {
        let response = send(request);
        setup.upstream.next().await.1.respond(200, "", USAGE).await;
        assert_eq!(response.await.unwrap().status(), 200);
    }
    for lane in ["flag", "", "tenant:a"] {
        assert_rejected(in_lane(lane), 429, "limit-exceeded", false).await;
    }
    // Invalid: two lanes in one header, invalid UTF-8, over 128 characters, and two headers.
    let repeated = in_lane("a").header("RateQueue-Lane", "b");
    for request in [in_lane("a, b"), in_lane("%FF"), in_lane(&"a".repeat(129)), repeated] {
        let error = assert_rejected(request, 400, "bad-request", false).await;
        assert!(error.to_string().contains("RateQueue-Lane"), "{error}");
    }
}

#[tokio::test]
async fn ignore_headers_keeps_the_configured_lane_and_priority() {
    let setup = Setup::start(&["--lane", "flag", "--priority", "7", "--ignore-headers"]).await;
    let request = setup.proxy.chat().header("RateQueue-Lane", "other");
    let response = send(request.header("RateQueue-Priority", "0"));
    let (forwarded, peer) = setup.upstream.next().await;
    assert!(!forwarded.contains("ratequeue"), "{forwarded}");
    let lease = &setup.node.client.leases(RESOURCE, "held").await[0];
    assert_eq!((&lease["lane"], &lease["priority"]), (&json!("flag"), &json!(7)));
    peer.respond(200, "", USAGE).await;
    assert_eq!(response.await.unwrap().status(), 200);
}

#[tokio::test]
async fn the_header_names_the_same_lane_in_any_percent_encoding() {
    let setup = Setup::start(&["--lane", "auth0|1", "--wait", "0"]).await;
    let rpm = json!({"kind": "rate", "quota": 100, "window_ms": 3_600_000, "cost": "one"});
    let resource = json!({"limits": {"rpm": rpm}, "lanes": {"*": {"max": {"rpm": 1}}}});
    setup.node.client.put(&format!("/v1/resources/{RESOURCE}"), resource).await.is(200);
    let in_lane = |lane: &str| setup.proxy.chat().header("RateQueue-Lane", lane);

    // Each lane may send one request. The header is decoded only once, so the second request is in
    // another lane than `auth0|1`.
    for request in [setup.proxy.chat(), in_lane("auth0%257C1")] {
        let response = send(request);
        setup.upstream.next().await.1.respond(200, "", USAGE).await;
        assert_eq!(response.await.unwrap().status(), 200);
    }
    // These all name `auth0|1`, which has used its request.
    for lane in ["auth0%7C1", "auth0%7c1", "auth0|1", "%61uth0%7C1"] {
        assert_rejected(in_lane(lane), 429, "limit-exceeded", false).await;
    }
}

#[tokio::test]
async fn a_lane_in_the_resource_name_gives_each_tenant_its_own_pause() {
    let (node, upstream) = (Node::start().await, Upstream::start().await);
    let limits = json!({"slots": {"kind": "concurrency", "quota": 1}});
    node.client.put("/v1/templates/own", json!({"match": "own:*", "limits": limits})).await.is(201);

    for (template, suffix) in [("own:{lane=none}", ""), ("own:{lane=none}:{model}", ":m")] {
        let flags = ["--wait", "0"];
        let proxy = ProxyProcess::start(&node.url(), &upstream.url, template, &flags).await;
        let in_lane = |lane: &str| proxy.chat().header("RateQueue-Lane", lane);
        // Each tenant's request passes, although the tenants before it are paused.
        for (lane, in_path) in [("a", "a"), ("auth0|1", "auth0%257C1"), ("", "none")] {
            let (resource, response) = (format!("own:{in_path}{suffix}"), send(in_lane(lane)));
            let (_, peer) = upstream.next().await;
            wait_for_stat(&node.client, &resource, "/held", 1).await;
            peer.respond(429, "retry-after: 60\r\n", "{}").await;
            response.await.unwrap().text().await.unwrap();
            wait_for_stat(&node.client, &resource, "/held", 0).await;
            assert_rejected(in_lane(lane), 429, "paused", false).await;
        }
    }
}

#[tokio::test]
async fn a_lane_that_forms_no_resource_name_is_rejected() {
    let (node, upstream) = (Node::start().await, Upstream::start().await);
    let proxy = ProxyProcess::start(&node.url(), &upstream.url, "{lane}", &[]).await;
    let request = proxy.chat().header("RateQueue-Lane", "..");
    let error = assert_rejected(request, 400, "bad-request", false).await;
    assert!(error.to_string().contains("the lane"), "{error}");
}
