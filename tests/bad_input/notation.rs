//! Unusual but valid requests, and mistakes that must not be ignored.

use reqwest::Method;
use serde_json::json;

use super::requests::{ACQUIRE, assert_unchanged, node, send_json_bytes};
use crate::harness::{Node, concurrency};

#[tokio::test]
async fn an_unknown_query_parameter_is_rejected_except_by_get_routes_without_parameters() {
    let (node, before) = node().await;
    let client = &node.client;
    let api = client.get("/openapi.json").await.body;
    for (path, operations) in api["paths"].as_object().unwrap() {
        let path = path.replace("{name}", "r").replace("{id}", "local.00000000000000000000");
        let plain = path.replace("{group}", "local");
        let path = format!("{plain}?load=5000");
        let operations = operations.as_object().unwrap().iter();
        for (method, operation) in operations.filter(|_| path.starts_with("/v1/")) {
            let method: Method = method.to_uppercase().parse().unwrap();
            let mut parameters = operation["parameters"].as_array().into_iter().flatten();
            // A GET route without query parameters ignores the query, such as a cache buster.
            if method == Method::GET && !parameters.any(|parameter| parameter["in"] == "query") {
                let expected = client.request(Method::HEAD, &plain, &[], None).await.status;
                assert_eq!(client.request(Method::HEAD, &path, &[], None).await.status, expected);
                continue;
            }
            client
                .request(method, &path, &[], None)
                .await
                .problem(400, "bad-request")
                .assert_detail(&["load"]);
        }
    }
    for path in ["/v1/resources/r/stats?_=1700000000", "/v1/resources/r?t=1", "/v1/cluster?fresh"] {
        client.get(path).await.is(200);
    }
    assert_unchanged(client, &before).await;
    client.get("/healthz?verbose").await.is(200);
    client.post(&format!("{ACQUIRE}?"), json!({})).await.is(200);
}

#[tokio::test]
async fn equivalent_bodies_are_accepted() {
    let node = Node::start().await;
    let client = &node.client;
    let limits = json!({"tpm": {"kind": "rate", "quota": 1e6, "window_ms": 60_000.0}});
    let resource = json!({"limits": limits, "queue": {"max_waiting": null}, "lease": null});
    client.put("/v1/resources/r", resource).await.is(201);

    let with_bom = "\u{feff}{\"load\": 7}";
    for (body, charged) in [
        // Whole numbers written as floats.
        (br#"{"load": 2000.0, "ttl_ms": 6e4}"#.to_vec(), 2_000),
        (br#"{"load": {"a": 2.0, "b": 1e1}}"#.to_vec(), 12),
        // `null` selects the default, which for the load is 1.
        (br#"{"load": null, "wait_ms": null, "priority": null, "metadata": null}"#.to_vec(), 1),
        // UTF-8 and UTF-16 with a byte order mark.
        (with_bom.into(), 7),
        (with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect(), 7),
    ] {
        assert_eq!(
            send_json_bytes(client, Method::POST, ACQUIRE, body).await.is(200).body["charged"]["tpm"],
            charged
        );
    }
    // An empty body may have any content type.
    let form = [("content-type", "application/x-www-form-urlencoded")];
    client.raw(Method::POST, ACQUIRE, &form, Vec::new()).await.is(200);

    let batch = "\u{feff}{\"items\": [{\"resource\": \"r\", \"load\": 3.0, \"priority\": null}]}";
    let response = send_json_bytes(client, Method::POST, "/v1/acquire:batch", batch).await;
    assert_eq!(response.is(200).body["items"][0]["charged"]["tpm"], 3);
}

#[tokio::test]
async fn null_and_floats_do_not_hide_mistakes() {
    let (node, before) = node().await;
    for (body, expected) in [
        (r#"{"waitms": null}"#, "waitms"),
        (r#"{"load": {"input": null}}"#, "load.input"),
        (r#"{"metadata": {"k": null}}"#, "metadata.k"),
        (r#"{"load": 9007199254740993.0}"#, "whole number"),
        (r#"{"load": -1.0}"#, "whole number"),
        (r#"{"load": 1.0, "load": 2}"#, "twice"),
    ] {
        send_json_bytes(&node.client, Method::POST, ACQUIRE, body)
            .await
            .problem(400, "bad-request")
            .assert_detail(&[expected]);
    }
    assert_unchanged(&node.client, &before).await;
}

#[tokio::test]
async fn null_keeps_its_meaning_in_a_merge_patch() {
    let node = Node::start().await;
    let resource = json!({"limits": concurrency(1), "queue": {"max_waiting": 3}});
    node.client.put("/v1/resources/r", resource).await.is(201);
    let patch = json!({"limits": {"slots": {"quota": 2.0}}, "queue": {"max_waiting": null}});
    let patched = node.client.patch("/v1/resources/r", patch).await;
    assert_eq!(patched.is(200).body["limits"]["slots"]["quota"], 2);
    // `null` resets the field to its default.
    assert_eq!(patched.body["queue"]["max_waiting"], 10_000);
}

#[tokio::test]
async fn a_resource_that_was_read_can_be_put_back() {
    let (node, _) = node().await;
    let client = &node.client;
    // The response to a pause is the resource with its read-only fields, which a put ignores.
    let mut resource = client.post("/v1/resources/r/pause", json!({})).await.is(200).body.clone();
    resource["limits"]["slots"]["quota"] = json!(5);
    let put = client.put("/v1/resources/r", resource).await;
    assert_eq!(put.is(200).body["limits"]["slots"]["quota"], 5);
    // A patch rejects such a field.
    client.patch("/v1/resources/r", json!({"name": "s"})).await.problem(400, "bad-request");
}

#[tokio::test]
async fn the_error_for_a_trailing_slash_mentions_it() {
    let node = Node::start().await;
    for path in ["/v1/resources/", "/v1/resources/r/", "/v1/resources/r/acquire/", "/v1/keys/"] {
        let response = node.client.post(path, json!({})).await;
        // The error must not also give the hint for a slash within a name, which is `%2F`.
        assert!(
            !response
                .problem(404, "not-found")
                .assert_detail(&["trailing slash"])
                .text
                .contains("%2F")
        );
    }
}
