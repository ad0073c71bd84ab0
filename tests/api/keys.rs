//! API keys: every route with every kind of key, against the table in `docs/reference/api-keys.md`.
//! Also covers how keys affect leases, lists and events.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{ApiResponse, Client, Node, bare_client, eventually};

/// The page with the table of scopes. A unit test keeps that table equal to the routes.
const API_KEYS_PAGE: &str = include_str!("../../docs/reference/api-keys.md");
/// The timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A valid, invalid or missing API key, with its scopes.
struct Credential {
    /// Describes the credential in failure messages.
    name: &'static str,
    key: Option<String>,
    /// True if the key is valid.
    is_valid: bool,
    /// Each scope as `(action, resource pattern)`.
    scopes: Vec<(&'static str, &'static str)>,
}

/// Creates an API key with one scope for each `(action, resource pattern)`.
async fn create_key(
    admin: &Client,
    scopes: &[(&str, &str)],
    expires_in_ms: Option<u64>,
) -> ApiResponse {
    let scopes: Vec<Value> = scopes
        .iter()
        .map(|(action, pattern)| json!({"action": action, "resources": [pattern]}))
        .collect();
    let mut body = json!({"name": "of a test", "scopes": scopes});
    if let Some(ms) = expires_in_ms {
        body["expires_in_ms"] = json!(ms);
    }
    let created = admin.post("/v1/keys", body).await;
    created.is(201);
    created
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Returns valid keys with various scopes, and every kind of invalid key.
async fn create_credentials(admin: &Client) -> Vec<Credential> {
    let mut credentials = Vec::new();
    for scopes in [
        vec![("acquire", "a*")],
        vec![("read", "a*")],
        vec![("resources", "a*")],
        vec![("cluster", "*")],
        vec![("acquire", "b*"), ("read", "b*"), ("resources", "b*")],
        vec![("read", "*")],
    ] {
        let key = text(&create_key(admin, &scopes, None).await.body["key"]);
        credentials.push(Credential { name: "a good key", key: Some(key), is_valid: true, scopes });
    }

    let all = [("acquire", "*"), ("read", "*"), ("resources", "*"), ("cluster", "*")];
    let expired = text(&create_key(admin, &all, Some(1_000)).await.body["key"]);
    let revoked = create_key(admin, &all, None).await;
    admin.delete(&format!("/v1/keys/{}", text(&revoked.body["id"]))).await.is(204);
    let revoked = text(&revoked.body["key"]);
    let good = credentials[0].key.clone().unwrap();
    // The first 20 characters are `rq_`, the 16 digits of the id, and `_`.
    let (id, secret) = good.split_at(20);
    let wrong = format!("{id}{}", secret.chars().rev().collect::<String>());
    let unknown = format!("rq_{}_{}", "0".repeat(16), "0".repeat(64));

    tokio::time::sleep(Duration::from_millis(1_000)).await;
    for (name, key) in [
        ("no key", None),
        ("a malformed key", Some("secret".to_owned())),
        ("an unknown key", Some(unknown)),
        ("a wrong secret", Some(wrong)),
        ("an expired key", Some(expired)),
        ("a revoked key", Some(revoked)),
    ] {
        credentials.push(Credential { name, key, is_valid: false, scopes: Vec::new() });
    }
    credentials
}

/// Returns the expected rejection status of a request for the resource `a1`, or `None` if the
/// request is allowed. `requirement` is the route's cell in the table's "Requires" column.
fn expected_rejection(requirement: &str, credential: &Credential) -> Option<u16> {
    if requirement == "nothing" {
        return None;
    }
    if !credential.is_valid {
        return Some(401);
    }
    let (action, target) =
        requirement.trim_start_matches('`').split_once('`').unwrap_or((requirement, ""));
    let has_scope = |patterns: &[&str]| {
        credential
            .scopes
            .iter()
            .any(|(scope_action, pattern)| *scope_action == action && patterns.contains(pattern))
    };
    let is_allowed = match (action, target) {
        ("any key" | "any key; each item is checked separately", _) => true,
        (_, " on the resource") => has_scope(&["a*", "*"]),
        (_, " or `acquire` on the resource") => {
            has_scope(&["a*", "*"]) || credential.scopes.contains(&("acquire", "a*"))
        }
        (_, " on `*`") => has_scope(&["*"]),
        // The test's requests have no valid body and so name no resource. A scope with the right
        // action on any resource therefore passes the check.
        (_, " on every name that the template matches" | " on every resource of the pool")
        | (_, " on any resource; others are omitted. With `placement`, `cluster` reads all")
        | (_, " on any resource; others are omitted") => has_scope(&["a*", "b*", "*"]),
        ("cluster", _) => has_scope(&["*"]),
        _ => panic!("unknown requirement in the table: {requirement:?}"),
    };
    (!is_allowed).then_some(403)
}

#[tokio::test]
async fn every_route_enforces_its_documented_scope() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    admin.create("a1", json!({"slots": {"kind": "concurrency", "quota": 1000}})).await;
    let credentials = create_credentials(admin).await;

    let (_, table) = API_KEYS_PAGE.split_once("| Request | Requires |\n|---|---|\n").unwrap();
    let rows = table.lines().take_while(|line| !line.is_empty()).map(|line| {
        let (request, requirement) = line.strip_prefix("| `").unwrap().split_once("` | ").unwrap();
        let (method, path) = request.split_once(' ').unwrap();
        (
            method.parse::<Method>().unwrap(),
            path.to_owned(),
            requirement.strip_suffix(" |").unwrap(),
        )
    });
    let rows: Vec<_> = rows.collect();
    assert!(rows.len() >= 30, "{} routes", rows.len());

    for (method, path, requirement) in rows {
        for credential in &credentials {
            let request =
                format!("{method} {path} with {} {:?}", credential.name, credential.scopes);
            let status = if requirement.starts_with("the key that acquired it") {
                check_lease_route(admin, credential, &method, &path, requirement, &request).await;
                continue;
            } else {
                request_status(&node.url(), credential, &method, &path, "a1").await
            };
            match expected_rejection(requirement, credential) {
                Some(expected) => assert_eq!(status, expected, "{request}"),
                None => assert!(![401, 403].contains(&status), "{request}: {status}"),
            }
        }
    }
}

/// Returns the status of a request. Any body is invalid JSON, so the request changes nothing.
async fn request_status(
    url: &str,
    credential: &Credential,
    method: &Method,
    path: &str,
    name: &str,
) -> u16 {
    let path = path.replace("{name}", name).replace("{id}", "x").replace("{file}", "x");
    let mut request =
        bare_client().request(method.clone(), format!("{url}{path}")).timeout(REQUEST_TIMEOUT);
    if *method != Method::GET {
        request = request.body("{");
    }
    if let Some(key) = &credential.key {
        request = request.bearer_auth(key);
    }
    // Do not read the body, because an event stream never ends.
    request.send().await.unwrap().status().as_u16()
}

/// Checks a lease route. A lease is visible only to the key that acquired it and to keys with the
/// scope. Other valid keys get 404.
async fn check_lease_route(
    admin: &Client,
    credential: &Credential,
    method: &Method,
    path: &str,
    requirement: &str,
    request: &str,
) {
    let lease = admin.granted("a1", json!({})).await;
    let path = path.replace("{id}", &text(&lease.body["id"]));
    let client =
        credential.key.as_ref().map_or_else(|| Client::new(admin.url()), |key| admin.with_key(key));
    let body = (*method != Method::GET).then(|| json!({}));
    let status = client.request(method.clone(), &path, &[], body).await.status;

    let action = requirement.split('`').nth(1).unwrap();
    let is_allowed = credential
        .scopes
        .iter()
        .any(|(scope_action, pattern)| *scope_action == action && ["a*", "*"].contains(pattern));
    let expected = if !credential.is_valid {
        401
    } else if is_allowed {
        200
    } else {
        404
    };
    assert_eq!(status, expected, "{request}");
}

#[tokio::test]
async fn a_key_has_its_own_leases_and_idempotency_keys() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    admin.create("openai-eu", json!({"slots": {"kind": "concurrency", "quota": 10}})).await;
    admin.create("azure", json!({"slots": {"kind": "concurrency", "quota": 10}})).await;
    let worker = async || {
        let created = create_key(admin, &[("acquire", "openai-*")], None).await;
        admin.with_key(&text(&created.body["key"]))
    };
    let (owner, other) = (worker().await, worker().await);

    let path = "/v1/resources/openai-eu/acquire";
    let own_lease = owner.post_idempotent(path, "job-1", json!({})).await;
    own_lease.is(200);
    assert_eq!(
        owner.post_idempotent(path, "job-1", json!({})).await.body["id"],
        own_lease.body["id"]
    );
    let other_lease = other.post_idempotent(path, "job-1", json!({})).await;
    other_lease.is(200);
    assert_ne!(
        other_lease.body["id"], own_lease.body["id"],
        "each API key has its own idempotency keys"
    );

    let id = text(&own_lease.body["id"]);
    other.lease(&id).await.problem(404, "lease-not-found");
    other.release(&id).await.problem(404, "lease-not-found");
    owner.extend(&id, json!({})).await.is(200);
    owner.release(&id).await.is(200);

    let rejected = owner.acquire("azure", json!({})).await;
    rejected.problem(403, "forbidden");
    assert!(text(&rejected.body["detail"]).contains("`acquire`"), "{rejected:?}");
    let unknown = owner.acquire("no-such-thing", json!({})).await;
    assert_eq!(
        unknown.body["detail"], rejected.body["detail"],
        "the error must not reveal which resources exist"
    );
}

#[tokio::test]
async fn lists_series_and_events_show_only_readable_resources() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    for name in ["a1", "a2", "b1", "c1"] {
        admin.create(name, json!({"slots": {"kind": "concurrency", "quota": 10}})).await;
    }
    let created = create_key(admin, &[("read", "a*"), ("read", "c*")], None).await;
    let reader = admin.with_key(&text(&created.body["key"]));

    let mut names = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = reader.get(&format!("/v1/resources?limit=1&cursor={cursor}")).await;
        names.extend(page.body["items"].as_array().unwrap().iter().map(|item| text(&item["name"])));
        let Some(next) = page.body["next_cursor"].as_str() else { break };
        cursor = next.to_owned();
    }
    assert_eq!(names, ["a1", "a2", "c1"]);

    for name in ["a1", "b1"] {
        admin.granted(name, json!({})).await;
    }
    let visible = eventually("a1 has a series", async || {
        let series = reader.get("/v1/stats?range=1m").await.body;
        series["resources"].get("a1").is_some().then_some(series)
    });
    let visible = visible.await;
    assert!(visible["resources"].get("b1").is_none(), "{visible}");
    // The total is empty, because it would include resources that the key may not read.
    assert!(visible["total"]["held"].as_array().unwrap().iter().all(Value::is_null), "{visible}");
    let overview = reader.get("/v1/overview").await;
    assert!(
        overview.text.contains("\"a1\"") && !overview.text.contains("b1\""),
        "{}",
        overview.text
    );
    assert_eq!(overview.body["placements"]["local"]["held"], 1);
    reader.get("/v1/events?resource=b1").await.problem(403, "forbidden");
}

#[tokio::test]
async fn a_rotated_secret_stays_valid_until_the_overlap_ends() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    let created = create_key(admin, &[("read", "*")], None).await;
    let (id, old) = (text(&created.body["id"]), admin.with_key(&text(&created.body["key"])));
    let rotated = admin.post(&format!("/v1/keys/{id}/rotate"), json!({"overlap_ms": 1_000})).await;
    rotated.is(200);
    let new = admin.with_key(&text(&rotated.body["key"]));

    new.get("/v1/keys/self").await.is(200);
    eventually("the old secret expires", async || {
        (old.get("/v1/keys/self").await.status == 401).then_some(())
    })
    .await;
    let own = new.get("/v1/keys/self").await;
    assert_eq!((&own.body["id"], own.body.get("key")), (&json!(id), None));

    let listed = admin.get("/v1/keys").await;
    assert!(!listed.text.contains(&text(&rotated.body["key"])), "{listed:?}");
    admin.delete(&format!("/v1/keys/{id}")).await.is(204);
    new.get("/v1/keys/self").await.problem(401, "unauthenticated");
    admin.delete(&format!("/v1/keys/{id}")).await.problem(404, "not-found");
}

#[tokio::test]
async fn a_key_is_limited_to_its_request_rate() {
    let node = Node::with_keys().await;
    let body = json!({"name": "slow", "scopes": [{"action": "read"}], "requests_per_s": 3});
    let created = node.client.post("/v1/keys", body).await;
    let slow = node.client.with_key(&text(&created.body["key"]));
    let mut rejected = None;
    for _ in 0..20 {
        let response = slow.get("/v1/keys/self").await;
        if response.status != 200 {
            rejected = Some(response);
            break;
        }
    }
    let rejected = rejected.expect("one of 20 quick requests is throttled");
    rejected.problem(429, "too-many-requests");
    // At 3 requests per second, the next request is allowed within a third of a second.
    assert!(rejected.body["retry_after_ms"].as_u64().unwrap() <= 334, "{rejected:?}");
}

#[tokio::test]
async fn metrics_can_be_open_to_all() {
    let node = Node::with_flags(&["--auth=on", "--open-metrics"]).await;
    let anonymous = Client::new(node.url());
    anonymous.get("/metrics").await.is(200);
    anonymous.get("/v1/resources").await.problem(401, "unauthenticated");
}

#[tokio::test]
async fn a_throttled_key_keeps_and_releases_its_leases() {
    let node = Node::with_keys().await;
    node.client.create("r", json!({"slots": {"kind": "concurrency", "quota": 100}})).await;
    let body = json!({"name": "slow", "scopes": [{"action": "acquire"}], "requests_per_s": 1});
    let worker = node.client.with_key(node.client.post("/v1/keys", body).await.str("key"));
    let lease = worker.granted("r", json!({})).await.id();
    eventually("acquires are throttled", async || {
        (worker.acquire("r", json!({})).await.status == 429).then_some(())
    })
    .await;
    // Requests about the key's own lease are exempt from its request rate.
    for _ in 0..5 {
        worker.extend(&lease, json!({})).await.is(200);
        worker.lease(&lease).await.is(200);
    }
    worker.release(&lease).await.is(200);
    eventually("requests about other leases are throttled", async || {
        (worker.release("local.0").await.status == 429).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_unsupported_method_is_405_for_any_key() {
    let node = Node::with_keys().await;
    let worker =
        node.client.with_key(create_key(&node.client, &[("acquire", "*")], None).await.str("key"));
    let response = worker.get("/v1/resources/r/acquire").await;
    assert_eq!(response.problem(405, "method-not-allowed").header("allow"), Some("POST"));
}

#[tokio::test]
async fn the_error_for_too_many_streams_names_the_limit_of_the_key() {
    let node = Node::with_keys().await;
    let created = create_key(&node.client, &[("read", "*")], None).await;
    let (http, mut streams) = (bare_client(), Vec::new());
    // One API key may use three quarters of the node's 256 event streams.
    for _ in 0..192 {
        let request = http.get(format!("{}/v1/events", node.url())).bearer_auth(created.str("key"));
        streams.push(request.send().await.unwrap().error_for_status().unwrap());
    }
    let rejected = node.client.with_key(created.str("key")).get("/v1/events").await;
    rejected.problem(429, "too-many-requests").assert_detail(&["API key has 192 event streams"]);
}

#[tokio::test]
async fn accepts_a_key_in_the_x_api_key_header() {
    let node = Node::with_keys().await;
    let created = create_key(&node.client, &[("read", "*")], None).await;
    let (client, key) = (Client::new(node.url()), created.str("key"));
    let bearer = format!("Bearer {key}");
    // A gateway in front of the node may put its own credential in the other header.
    for headers in [
        &[("X-API-Key", key)][..],
        &[("X-API-Key", key), ("Authorization", "Basic dTpw")],
        &[("X-API-Key", key), ("Authorization", "Bearer token-of-a-gateway")],
        &[("X-API-Key", "key-of-a-gateway"), ("Authorization", &bearer)],
    ] {
        let own = client.request(Method::GET, "/v1/keys/self", headers, None).await;
        assert_eq!(own.is(200).str("id"), created.str("id"));
    }
    let truncated = [("X-API-Key", &key[..60])];
    client.request(Method::GET, "/v1/keys/self", &truncated, None).await.is(401);
}

#[tokio::test]
async fn only_a_cluster_key_reads_all_usage_of_a_placement_without_the_read_scope() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    let limits = json!({"slots": {"kind": "concurrency", "quota": 1}});
    admin.define("a1", json!({"limits": limits, "usage_days": 35})).await;
    admin.release(&admin.granted("a1", json!({})).await.id()).await.is(200);

    let query = "placement=local&from=2000-01-01";
    let operator = admin.scoped("cluster", &["*"]).await;
    eventually("the row is listed", async || operator.daily_usage(query).await.pop()).await;
    operator.get("/v1/usage").await.is(403);
    assert!(admin.scoped("read", &["b*"]).await.daily_usage(query).await.is_empty());
    admin.scoped("acquire", &["*"]).await.get(&format!("/v1/usage?{query}")).await.is(403);
}
