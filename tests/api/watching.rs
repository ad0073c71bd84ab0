//! The cluster view, the health checks, and the headers that every response has.

use crate::harness::{Node, concurrency, eventually, rate};
use reqwest::Method;
use serde_json::{Value, json};

#[tokio::test]
async fn the_cluster_view_shows_regions_nodes_and_groups() {
    let node = Node::start().await;
    // A new leader first raises the feature level to the highest that it supports, `LEVEL`.
    let view = eventually("the feature level is raised", || async {
        let view = node.client.get("/v1/cluster").await;
        view.is(200);
        (view.body["groups"]["local"]["feature_level"] == crate::harness::LEVEL).then_some(view)
    })
    .await;
    assert_eq!(view.str("name"), "dev");
    assert!(!view.str("cluster_id").is_empty());
    let this_node = &view.body["regions"]["local"]["nodes"][0];
    assert_eq!((&this_node["id"], &this_node["http"]), (&json!(1), &json!(node.url())));
    let group = &view.body["groups"]["local"];
    assert_eq!(
        (&group["leader"], &group["voters"], &group["learners"]),
        (&json!(1), &json!([1]), &json!([]))
    );
    assert_eq!(&group["lag"], &json!(0));
    assert_eq!(group["last_log_index"], group["applied_index"]);
    assert_eq!(group["digest"].as_str().unwrap().len(), 16);

    let created = node.client.create("r", concurrency(1)).await;
    let after = node.client.group().await;
    assert_eq!(after["applied_index"], created.log_index());
    // The digest is a hash of the replicated state, so the new resource changes it.
    assert_ne!(after["digest"], group["digest"]);
}

#[tokio::test]
async fn a_running_node_is_healthy_and_ready() {
    let node = Node::start().await;
    assert_eq!(node.client.get("/healthz").await.is(200).text, "alive\n");
    assert_eq!(node.client.get("/readyz").await.is(200).text, "ready\n");
}

#[tokio::test]
async fn every_response_names_the_serving_node_and_the_leader() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", rate(1, 60000)).await;
    let lease = client.granted("r", json!({})).await.id();

    for (method, path, status) in [
        (Method::GET, "/v1/resources", 200),
        (Method::GET, "/v1/resources/r", 200),
        (Method::GET, "/v1/resources/none", 404),
        (Method::GET, "/v1/resources/r/leases", 200),
        (Method::GET, "/v1/resources/r/stats", 200),
        (Method::GET, &format!("/v1/leases/{lease}"), 200),
        (Method::POST, &format!("/v1/leases/{lease}/extend"), 200),
        (Method::POST, "/v1/resources/r/acquire", 429),
        (Method::POST, "/v1/resources/a!/acquire", 400),
        (Method::POST, &format!("/v1/leases/{lease}/release"), 200),
        (Method::GET, "/v1/cluster", 200),
        (Method::GET, "/healthz", 200),
        (Method::GET, "/readyz", 200),
        (Method::GET, "/metrics", 200),
        (Method::GET, "/openapi.json", 200),
        (Method::GET, "/nowhere", 404),
        (Method::POST, "/healthz", 405),
    ] {
        let response = client.request(method, path, &[], None).await;
        response.is(status);
        assert_eq!(response.header("ratequeue-served-by"), Some("1"), "{}", response.request);
        assert_eq!(
            response.header("ratequeue-leader"),
            Some(node.url().as_str()),
            "{}",
            response.request
        );
    }
}

/// A rejection is also a decision, so it has a log index too.
#[tokio::test]
async fn every_write_response_has_its_log_index() {
    let node = Node::start().await;
    let client = &node.client;
    let limits = json!({"limits": concurrency(1)});
    let mut last = client.put("/v1/resources/r", limits.clone()).await.log_index();
    let held = client.granted("r", json!({})).await;
    // `ended` is a waiter with the idempotency key `k`, which the release below cancels.
    let ended = client
        .post_idempotent("/v1/resources/r/acquire", "k", json!({"wait_ms": 60000, "hold_ms": 0}))
        .await;

    client.release(&ended.id()).await.is(200);
    let acquire = "/v1/resources/r/acquire";
    let (lease, ended_path) =
        (format!("/v1/leases/{}", held.id()), format!("/v1/leases/{}", ended.id()));
    let stale = [("If-Match", "\"9\"")];
    let key = [("Idempotency-Key", "k")];

    // The requests for an unknown resource need idempotency keys. Without a key, the node returns
    // the 404 from a read, without writing to the log, and the response has no log index.
    let (patch, delete) = ([("Idempotency-Key", "p")], [("Idempotency-Key", "d")]);
    for (method, path, headers, body, status) in [
        (Method::PUT, "/v1/resources/r", &[][..], limits.clone(), 200),
        (Method::PUT, "/v1/resources/r", &stale, limits.clone(), 412),
        (Method::PATCH, "/v1/resources/r", &[], json!({"limits": {"slots": {"quota": 1}}}), 200),
        (Method::PATCH, "/v1/resources/none", &patch, json!({}), 404),
        // The only slot is held, so an acquire is rejected, times out or keeps waiting.
        (Method::POST, acquire, &[], json!({}), 429),
        (Method::POST, acquire, &[], json!({"wait_ms": 50}), 429),
        (Method::POST, acquire, &[], json!({"wait_ms": 50000, "hold_ms": 0}), 202),
        (Method::POST, acquire, &[], json!({"load": 2, "wait_ms": 50000, "hold_ms": 0}), 202),
        // A retry of the cancelled waiter, and then its key with a different body.
        (Method::POST, acquire, &key, json!({"wait_ms": 60000, "hold_ms": 0}), 410),
        (Method::POST, acquire, &key, json!({}), 422),
        (Method::POST, &format!("{lease}/extend"), &[], json!({}), 200),
        (Method::POST, &format!("{ended_path}/extend"), &[], json!({}), 409),
        (Method::POST, &format!("{lease}/release"), &[], json!({}), 200),
        (Method::DELETE, "/v1/resources/r", &stale, Value::Null, 412),
        (Method::DELETE, "/v1/resources/r", &[], Value::Null, 204),
        (Method::DELETE, "/v1/resources/r", &delete, Value::Null, 404),
    ] {
        let response =
            client.request(method, path, headers, Some(body).filter(|body| !body.is_null())).await;
        response.is(status);
        assert!(
            response.log_index() > last,
            "{}: {} after {last}",
            response.request,
            response.log_index()
        );
        last = response.log_index();
    }
}
