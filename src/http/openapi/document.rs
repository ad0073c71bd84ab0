//! Completes the generated OpenAPI document with the parts that all operations share: security,
//! error responses, headers and parameter bounds.

use ratequeue_api::acquire::Cancel;
use ratequeue_api::caps::{CURSOR_LEN_MAX, EVENT_PLACE_LEN_MAX, PAGE_ITEMS_MAX};
use ratequeue_api::header as names;
use ratequeue_limiter::caps::{REQUEST_ID_LEN_MAX, RESOURCE_NAME_LEN_MAX};
use serde_json::{Map, Value, json};

use crate::http::auth::{Needs, ROUTES};
use crate::http::conn::server::HEALTH;

/// The operations that can return an error.
#[derive(Debug, Clone, Copy)]
enum Scope {
    All,
    /// All but the health checks, which are served even when nothing else is.
    Api,
    WithBody,
    Writes,
}

/// The status, component name and description of each shared error.
const ERRORS: [(&str, &str, &str, Scope); 10] = [
    ("400", "BadRequest", "A header, parameter or body is malformed", Scope::All),
    ("401", "Unauthenticated", "The API key is missing or invalid", Scope::Api),
    ("403", "Forbidden", "The API key lacks the required scope", Scope::Api),
    ("413", "BodyTooLarge", "The body exceeds 64 KiB", Scope::WithBody),
    ("415", "UnsupportedMediaType", "The body is not JSON", Scope::WithBody),
    (
        "422",
        "IdempotencyConflict",
        "The idempotency key was used for another request",
        Scope::Writes,
    ),
    ("429", "TooManyRequests", "The node or the API key has too many requests", Scope::Api),
    ("431", "HeadTooLarge", "The request headers are too large", Scope::All),
    (
        "503",
        "Unavailable",
        "No quorum, unknown outcome, or the node is starting or stopping",
        Scope::Api,
    ),
    ("507", "StorageFull", "The disk is nearly full", Scope::Writes),
];

/// Completes a generated document in place.
#[expect(clippy::indexing_slicing, reason = "indexing a JSON object inserts the key")]
pub fn complete(api: &mut Value) {
    simplify(api);
    api["security"] = json!([{"apiKey": []}, {}]);
    api["components"]["securitySchemes"]["apiKey"] = json!({
        "type": "http",
        "scheme": "bearer",
        "description": "An API key, `rq_<id>_<secret>`. Not needed if the node has keys disabled.",
    });
    for (status, name, description, _) in ERRORS {
        let mut response = json!({"description": description});
        complete_response(status, true, &mut response);
        api["components"]["responses"][name] = response;
    }

    for (path, item) in entries(&mut api["paths"]) {
        for (method, operation) in entries(item) {
            complete_operation(method, path, operation);
        }
    }
}

fn entries(value: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    value.as_object_mut().into_iter().flatten()
}

fn complete_operation(method: &str, path: &str, operation: &mut Value) {
    let is_public = |(known, at, needs): &(&str, &str, Needs)| {
        known.eq_ignore_ascii_case(method) && *at == path && *needs == Needs::Nothing
    };
    if ROUTES.iter().any(is_public) {
        operation["security"] = json!([]);
    }

    let is_write = method != "get";
    let mut parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
    if is_write && parameters.iter().all(|parameter| parameter["name"] != "Idempotency-Key") {
        parameters.push(json!({"name": "Idempotency-Key", "in": "header", "required": false}));
    }
    if is_write && (path.ends_with("/acquire") || path.ends_with("/acquire:batch")) {
        let header = |name| json!({"name": name, "in": "header", "required": false});
        parameters.extend(["RateQueue-Deadline-Ms", "RateQueue-Cancel"].map(header));
    }
    parameters.iter_mut().for_each(|parameter| add_bounds(path, parameter));
    operation["parameters"] = parameters.into();

    let has_body = operation.get("requestBody").is_some();
    let responses = &mut operation["responses"];
    for (status, response) in entries(responses) {
        complete_response(status, is_write, response);
        if path.ends_with("/acquire") && ["200", "429"].contains(&status.as_str()) {
            add_quota_headers(response);
        }
    }
    for (status, name, _, scope) in ERRORS {
        let applies = match scope {
            Scope::All => true,
            Scope::Api => !HEALTH.contains(&path),
            Scope::WithBody => has_body,
            Scope::Writes => is_write,
        };
        if applies && responses.get(status).is_none() {
            responses[status] = json!({"$ref": format!("#/components/responses/{name}")});
        }
    }
}

#[expect(clippy::indexing_slicing, reason = "indexing a JSON object inserts the key")]
fn add_quota_headers(response: &mut Value) {
    for (name, description) in [
        (names::RATE_LIMIT_POLICY, "The limits of the resource, of the lane and of the budgets"),
        (names::RATE_LIMIT, "The remaining quota of each limit"),
    ] {
        response["headers"][name] =
            json!({"schema": {"type": "string"}, "description": description});
    }
}

/// Declares the bounds that the server enforces for a parameter.
fn add_bounds(path: &str, parameter: &mut Value) {
    let text = |pattern: &str, max: usize| json!({"type": "string", "pattern": pattern, "minLength": 1, "maxLength": max});
    parameter["schema"] = match parameter["name"].as_str().unwrap_or_default() {
        "name" => {
            let noun = if path.starts_with("/v1/templates") { "template" } else { "resource" };
            parameter["description"] = format!("The {noun} name, percent-encoded").into();
            text(r"^[A-Za-z0-9._:@/+=~%\[\]-]+$", RESOURCE_NAME_LEN_MAX)
        }
        "Idempotency-Key" => {
            parameter["description"] = "A unique key that makes the request safe to retry".into();
            let item_suffix = if path.ends_with(":batch") { "#255".len() } else { 0 };
            text("^[!-~]+$", REQUEST_ID_LEN_MAX - item_suffix)
        }
        "RateQueue-Deadline-Ms" => {
            parameter["description"] =
                "The milliseconds for which the client waits for this response".into();
            json!({"type": "integer", "minimum": 0, "maximum": u32::MAX})
        }
        "RateQueue-Cancel" => {
            parameter["description"] =
                "Cancels the earlier acquire with this idempotency key and body".into();
            json!({"type": "string", "enum": Cancel::ALL.map(Cancel::as_str)})
        }
        "range" => json!({"type": "string", "pattern": "^[0-9]+[smh]$"}),
        "limit" => json!({"type": "integer", "minimum": 1, "maximum": PAGE_ITEMS_MAX}),
        "cursor" => json!({"type": "string", "maxLength": CURSOR_LEN_MAX}),
        "Last-Event-ID" => json!({"type": "string", "maxLength": EVENT_PLACE_LEN_MAX}),
        _ => return,
    };
}

#[expect(clippy::indexing_slicing, reason = "indexing a JSON object inserts the key")]
fn complete_response(status: &str, is_write: bool, response: &mut Value) {
    if !status.starts_with(['2', '3']) {
        let problem = json!({"$ref": "#/components/schemas/Problem"});
        response["content"] = json!({"application/problem+json": {"schema": problem}});
    }
    let body = response.pointer("/content/application~1json/schema/$ref");
    let schema = body.and_then(Value::as_str).and_then(|body| body.rsplit('/').next());
    let is_versioned = matches!(schema, Some("ResourceView" | "TemplateView"));

    for (applies, name, kind, description) in [
        (true, names::SERVED_BY, "integer", "The id of the node that served the request"),
        (true, names::LEADER, "string", "The URL of the group's leader, if known"),
        (is_write, names::LOG_INDEX, "integer", "The log index of the decision"),
        (status == "429", "retry-after", "integer", "Seconds to wait before retrying"),
        (is_versioned, "etag", "string", "The version of the definition"),
    ] {
        if applies {
            response["headers"][name] =
                json!({"schema": {"type": kind}, "description": description});
        }
    }
}

/// Rewrites two patterns that client generators handle badly. A `default` makes openapi-typescript
/// require the field, so it is left to the description. A flattened struct becomes one object
/// instead of an `allOf`.
fn simplify(value: &mut Value) {
    if let Value::Array(items) = value {
        return items.iter_mut().for_each(simplify);
    }
    let Value::Object(object) = value else { return };
    object.values_mut().for_each(simplify);
    object.remove("default");

    let parts = object.get("allOf").and_then(Value::as_array);
    let Some(parts) = parts.filter(|parts| parts.iter().all(|part| part["type"] == "object"))
    else {
        return;
    };
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for part in parts {
        properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
        required.extend(part["required"].as_array().cloned().unwrap_or_default());
    }
    object.remove("allOf");
    object.insert("type".to_owned(), "object".into());
    object.insert("properties".to_owned(), properties.into());
    object.insert("required".to_owned(), required.into());
}
