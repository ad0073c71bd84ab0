//! The OpenAPI document matches the checked-in file, and lists the routes and error codes.

use std::path::Path;

use crate::harness::Node;
use serde_json::{Value, json};

/// The error codes that the document must list.
const CODES: [&str; 27] = [
    "bad-request",
    "unauthenticated",
    "forbidden",
    "resource-not-found",
    "lease-not-found",
    "not-found",
    "method-not-allowed",
    "placement-conflict",
    "lease-not-held",
    "lease-expired",
    "lease-ended",
    "resource-deleted",
    "paused",
    "version-conflict",
    "body-too-large",
    "unsupported-media-type",
    "load-exceeds-capacity",
    "idempotency-conflict",
    "invalid-resource",
    "limit-exceeded",
    "queue-full",
    "wait-timeout",
    "too-many-requests",
    "no-quorum",
    "unknown-outcome",
    "shutting-down",
    "storage-full",
];

#[tokio::test]
async fn the_served_openapi_document_matches_the_checked_in_file() {
    let node = Node::start().await;
    let served = node.client.get("/openapi.json").await;
    assert_eq!(served.is(200).header("content-type"), Some("application/json"));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/openapi.json");
    let checked_in = std::fs::read_to_string(path).unwrap();
    assert!(served.text == checked_in, "docs/openapi.json is out of date: run make fix");
    assert!(served.str("openapi").starts_with("3.1."), "{}", served.str("openapi"));
    assert!(served.body["info"]["title"].as_str().is_some_and(|title| title == "RateQueue"));
}

/// Collects every `$ref` in a document.
fn collect_references<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    match value {
        Value::Object(map) => {
            found.extend(map.get("$ref").and_then(Value::as_str));
            map.values().for_each(|value| collect_references(value, found));
        }
        Value::Array(list) => list.iter().for_each(|value| collect_references(value, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[tokio::test]
async fn the_openapi_document_has_every_route_and_error_code() {
    let node = Node::start().await;
    let description = node.client.get("/openapi.json").await.body;
    for (path, methods) in [
        ("/v1/resources", &["get"][..]),
        ("/v1/resources/{name}", &["get", "put", "patch", "delete"]),
        ("/v1/resources/{name}/acquire", &["post"]),
        ("/v1/resources/{name}/definition", &["get"]),
        ("/v1/resources/{name}/leases", &["get"]),
        ("/v1/resources/{name}/stats", &["get"]),
        ("/v1/resources/{name}/usage", &["get", "post"]),
        ("/v1/leases/{id}", &["get"]),
        ("/v1/leases/{id}/release", &["post"]),
        ("/v1/leases/{id}/extend", &["post"]),
        ("/v1/cluster", &["get"]),
        ("/healthz", &["get"]),
        ("/readyz", &["get"]),
        ("/metrics", &["get"]),
    ] {
        for method in methods {
            let operation = &description["paths"][path][method];
            assert!(operation["responses"].is_object(), "{method} {path}");
            let parameters: Vec<&str> = operation["parameters"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|parameter| parameter["name"].as_str())
                .collect();
            for (placeholder, _) in path.match_indices('{') {
                let name = path[placeholder + 1..].split('}').next().unwrap();
                assert!(parameters.contains(&name), "{method} {path} does not describe {name}");
            }
            if matches!(*method, "post" | "put" | "patch" | "delete") {
                assert!(
                    parameters.contains(&"Idempotency-Key"),
                    "{method} {path} does not describe Idempotency-Key"
                );
            }
        }
    }

    let mut found = Vec::new();
    collect_references(&description, &mut found);
    assert!(!found.is_empty());

    for reference in found {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(description.pointer(pointer).is_some(), "{reference} does not resolve");
    }

    // The `ErrorCode` enum lists each code, spelled as in response bodies.
    let codes = description["components"]["schemas"]["ErrorCode"]["enum"].as_array().unwrap();
    for code in CODES {
        assert!(codes.contains(&json!(code)), "{code} is not among {codes:?}");
    }
}

#[tokio::test]
async fn the_document_suits_client_generators() {
    let document = Node::start().await.client.get("/openapi.json").await;
    let api = &document.body;
    let mut ids = std::collections::BTreeSet::new();
    for (path, item) in api["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let id = operation["operationId"].as_str();
            assert!(id.is_some_and(|id| ids.insert(id)), "{method} {path} has the id {id:?}");
        }
    }

    let schemas = &api["components"]["schemas"];
    assert_eq!(api["components"]["securitySchemes"]["apiKey"]["scheme"], "bearer");
    assert_eq!(api["paths"]["/healthz"]["get"]["security"], json!([]));
    assert!(
        !document.text.contains("\"default\":"),
        "the document has a default, and generators treat such a field as required"
    );
    // Spot checks that enum values, fields and the bounds of parameters reach the document.
    assert!(schemas["EventKind"]["enum"].as_array().unwrap().contains(&json!("timed_out")));
    assert!(schemas["Lease"]["properties"]["granted_ago_ms"].is_object());
    let name = &api["paths"]["/v1/resources/{name}"]["get"]["parameters"][0];
    assert_eq!(name["schema"]["maxLength"], 256);
}
