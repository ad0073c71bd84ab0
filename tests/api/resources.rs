//! Resource routes: put, patch, get, list and delete.

use crate::harness::{ApiResponse, Client, Node, concurrency, eventually, rate};
use reqwest::Method;
use serde_json::{Value, json};

const KEY: &str = "Idempotency-Key";

/// A resource like the example in the documentation.
fn example() -> Value {
    json!({
        "placement": "local",
        "limits": {
            "rpm": {"kind": "rate", "algorithm": "sliding_window", "quota": 500, "window_ms": 60000, "cost": "one"},
            "tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 90000, "window_ms": 60000, "burst": 90000,
                    "cost": "load", "true_up": "debit_only"},
            "slots": {"kind": "concurrency", "quota": 20, "cost": "one"}
        },
        "queue": {"max_waiting": 100, "max_wait_ms": 5000},
        "lease": {"default_ttl_ms": 1000, "max_ttl_ms": 2000}
    })
}

async fn put_with(
    client: &Client,
    name: &str,
    headers: &[(&str, &str)],
    body: Value,
) -> ApiResponse {
    client.request(Method::PUT, &format!("/v1/resources/{name}"), headers, Some(body)).await
}

async fn patch_with(
    client: &Client,
    name: &str,
    headers: &[(&str, &str)],
    body: Value,
) -> ApiResponse {
    client.request(Method::PATCH, &format!("/v1/resources/{name}"), headers, Some(body)).await
}

async fn delete_with(client: &Client, name: &str, headers: &[(&str, &str)]) -> ApiResponse {
    client.request(Method::DELETE, &format!("/v1/resources/{name}"), headers, None).await
}

#[tokio::test]
async fn put_creates_then_replaces_and_shows_the_resource() {
    let node = Node::start().await;
    let created = node.client.put("/v1/resources/r", example()).await;
    created.is(201);
    let mut expected = example();
    expected["limits"]["rpm"]["true_up"] = json!("both");
    expected["queue"]["claim_ms"] = json!(5000);
    expected["name"] = json!("r");
    expected["version"] = json!(1);
    expected["grants"] = json!("committed");
    expected["feedback"] = json!({"max_pause_ms": 60_000, "headroom_percent": 0});
    expected["effective_index"] = json!(created.log_index());
    let computed = json!({
        "lanes": {}, "budgets": [], "shadow_budgets": [], "prices": {}, "usage_days": 0,
        "regional_copies": false, "own": ["limits", "queue", "lease", "feedback", "grants"],
        "checksum": created.str("checksum"),
    });
    expected.as_object_mut().unwrap().extend(computed.as_object().unwrap().clone());
    assert_eq!(created.body, expected);
    assert_eq!(created.header("etag"), Some("\"1\""));
    assert_eq!(created.header("content-type"), Some("application/json"));

    let replaced = node.client.put("/v1/resources/r", json!({"limits": concurrency(3)})).await;
    replaced.is(200);
    assert_eq!(replaced.u64("version"), 2);
    assert_eq!(replaced.header("etag"), Some("\"2\""));
    assert!(replaced.log_index() > created.log_index());
    assert_eq!(replaced.u64("effective_index"), replaced.log_index());
    let limits: Vec<&String> = replaced.body["limits"].as_object().unwrap().keys().collect();
    assert_eq!(limits, ["slots"]);
}

#[tokio::test]
async fn omitted_fields_get_their_defaults() {
    let node = Node::start().await;
    let bucket =
        json!({"kind": "rate", "algorithm": "token_bucket", "quota": 10, "window_ms": 1000});
    let limits = json!({
        "a": {"kind": "rate", "quota": 10, "window_ms": 1000},
        "b": bucket,
        "c": {"kind": "concurrency", "quota": 2}
    });

    let created = node.client.put("/v1/resources/r", json!({"limits": limits})).await;
    created.is(201);
    let limits = &created.body["limits"];
    assert_eq!(limits["a"]["algorithm"], "sliding_window");

    for name in ["a", "b"] {
        assert_eq!(limits[name]["cost"], "load", "{name}");
        assert_eq!(limits[name]["true_up"], "both", "{name}");
    }

    assert_eq!(limits["c"]["cost"], "one");
    assert_eq!(created.body["placement"], "local");
    assert_eq!(
        created.body["queue"],
        json!({"max_waiting": 10000, "max_wait_ms": 600_000, "claim_ms": 5000})
    );
    assert_eq!(created.body["lease"], json!({"default_ttl_ms": 60000, "max_ttl_ms": 900_000}));
}

#[tokio::test]
async fn if_none_match_creates_only() {
    let node = Node::start().await;
    let create_only = [("If-None-Match", "*")];
    put_with(&node.client, "r", &create_only, json!({"limits": concurrency(1)})).await.is(201);
    let again = put_with(&node.client, "r", &create_only, json!({"limits": concurrency(2)})).await;
    again.problem(412, "version-conflict");
    assert_eq!(again.body["resource"], "r");
    assert_eq!(node.client.get("/v1/resources/r").await.body["limits"]["slots"]["quota"], 1);
}

#[tokio::test]
async fn if_match_guards_put_patch_and_delete() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let quota = |n: u64| json!({"limits": concurrency(n)});
    let patch = |n: u64| json!({"limits": {"slots": {"quota": n}}});

    put_with(client, "r", &[("If-Match", "\"1\"")], quota(2)).await.is(200);
    put_with(client, "r", &[("If-Match", "\"1\"")], quota(3))
        .await
        .problem(412, "version-conflict");
    patch_with(client, "r", &[("If-Match", "\"2\"")], patch(4)).await.is(200);
    patch_with(client, "r", &[("If-Match", "\"2\"")], patch(5))
        .await
        .problem(412, "version-conflict")
        // The error names the current version.
        .assert_detail(&["3"]);
    let fetched = client.get("/v1/resources/r").await;
    assert_eq!((fetched.u64("version"), &fetched.body["limits"]["slots"]["quota"]), (3, &json!(4)));

    // No tag matches a resource that does not exist, and `*` matches any version of one that does.
    put_with(client, "none", &[("If-Match", "*")], quota(1)).await.problem(412, "version-conflict");
    put_with(client, "none", &[("If-Match", "\"1\"")], quota(1))
        .await
        .problem(412, "version-conflict");
    put_with(client, "r", &[("If-Match", "*")], quota(1)).await.is(200);
    delete_with(client, "r", &[("If-Match", "\"1\"")]).await.problem(412, "version-conflict");
    delete_with(client, "r", &[("If-Match", "\"4\"")]).await.is(204);
}

#[tokio::test]
async fn get_shows_the_resource_with_its_etag() {
    let node = Node::start().await;
    let created = node.client.put("/v1/resources/r", example()).await;
    let fetched = node.client.get("/v1/resources/r").await;
    fetched.is(200);
    assert_eq!(fetched.body, created.body);
    assert_eq!(fetched.header("etag"), Some("\"1\""));
    assert_eq!(fetched.header("ratequeue-log-index"), None, "a read must have no log index");
    let unknown = node.client.get("/v1/resources/unknown").await;
    unknown.problem(404, "resource-not-found").assert_detail(&["unknown"]);
    assert_eq!(unknown.body["resource"], "unknown");
}

#[tokio::test]
async fn patch_is_a_json_merge_patch() {
    let node = Node::start().await;
    let client = &node.client;
    client.put("/v1/resources/r", example()).await.is(201);
    let patched =
        client.patch("/v1/resources/r", json!({"limits": {"tpm": {"quota": 120_000}}})).await;
    patched.is(200);
    let mut expected = example();
    expected["limits"]["rpm"]["true_up"] = json!("both");
    expected["queue"]["claim_ms"] = json!(5000);
    expected["limits"]["tpm"]["quota"] = json!(120_000);
    for field in ["placement", "limits", "queue", "lease"] {
        assert_eq!(patched.body[field], expected[field], "{field}");
    }
    assert_eq!((patched.u64("version"), patched.u64("effective_index")), (2, patched.log_index()));
    assert_eq!(patched.header("etag"), Some("\"2\""));

    // `null` removes a limit, and resets any other field to its default.
    let change = json!({
        "placement": "local",
        "limits": {"rpm": null, "tpm": {"burst": null, "true_up": null}, "new": {"kind": "concurrency", "quota": 7}},
        "queue": {"max_waiting": 5, "max_wait_ms": null},
        "lease": null
    });
    let patched = client.patch("/v1/resources/r", change).await;
    patched.is(200);
    let limits = patched.body["limits"].as_object().unwrap();
    assert_eq!(limits.keys().collect::<Vec<_>>(), ["new", "slots", "tpm"]);
    assert!(
        limits["tpm"]["burst"].is_null(),
        "the patch did not remove the burst: {}",
        limits["tpm"]
    );
    assert_eq!(limits["tpm"]["true_up"], "both");
    assert_eq!(limits["new"], json!({"kind": "concurrency", "quota": 7, "cost": "one"}));
    assert_eq!(
        patched.body["queue"],
        json!({"max_waiting": 5, "max_wait_ms": 600_000, "claim_ms": 5000})
    );
    assert_eq!(patched.body["lease"], json!({"default_ttl_ms": 60000, "max_ttl_ms": 900_000}));
    assert_eq!(client.get("/v1/resources/r").await.body, patched.body);
}

#[tokio::test]
async fn an_invalid_patch_changes_nothing() {
    let node = Node::start().await;
    let client = &node.client;
    let created = client.create("r", concurrency(1)).await;
    let last = client.patch("/v1/resources/r", json!({"limits": {"slots": null}})).await;
    last.problem(422, "invalid-resource").assert_detail(&["limits", "1 to 16"]);
    let kind =
        client.patch("/v1/resources/r", json!({"limits": {"slots": {"window_ms": 5}}})).await;
    kind.problem(422, "invalid-resource").assert_detail(&["limits.slots.window_ms"]);
    let new = client.patch("/v1/resources/r", json!({"limits": {"new": {"quota": 5}}})).await;
    new.problem(422, "invalid-resource").assert_detail(&["limits.new.kind"]);
    let unknown =
        client.patch("/v1/resources/unknown", json!({"limits": {"slots": {"quota": 5}}})).await;
    unknown.problem(404, "resource-not-found");
    assert_eq!(client.get("/v1/resources/r").await.body, created.body);
}

#[tokio::test]
async fn placement_cannot_be_changed() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let body = json!({"placement": "global", "limits": concurrency(2)});

    client
        .put("/v1/resources/r", body)
        .await
        .problem(409, "placement-conflict")
        .assert_detail(&["lives in local"]);

    let body = json!({"placement": "us-east-1", "limits": concurrency(2)});
    client
        .put("/v1/resources/r", body)
        .await
        .problem(422, "invalid-resource")
        .assert_detail(&["one of local, global"]);

    for placement in ["global", "us-east-1"] {
        let body = json!({"placement": placement});
        client
            .patch("/v1/resources/r", body)
            .await
            .problem(409, "placement-conflict")
            .assert_detail(&["lives in local"]);
    }

    client
        .put("/v1/resources/r", json!({"placement": "local", "limits": concurrency(2)}))
        .await
        .is(200);
}

#[tokio::test]
async fn lists_page_through_all_resources_in_name_order() {
    let node = Node::start().await;
    let client = &node.client;
    let empty = client.get("/v1/resources").await;
    assert_eq!(empty.is(200).body, json!({"items": [], "next_cursor": null}));

    let names = ["B", "a", "a.1", "a:2", "b", "c-d", "c_d"];
    for name in names.iter().rev() {
        client.create(name, concurrency(1)).await;
    }
    let all = client.get("/v1/resources").await;
    let names_of = |response: &ApiResponse| -> Vec<String> {
        let items = response.body["items"].as_array().unwrap();
        items.iter().map(|item| item["name"].as_str().unwrap().to_owned()).collect()
    };
    let mut sorted = names.to_vec();
    sorted.sort_unstable();
    assert_eq!(names_of(&all), sorted);
    assert_eq!(all.body["next_cursor"], Value::Null);
    assert_eq!(
        all.body["items"][0],
        client.get("/v1/resources/B").await.body,
        "a list item differs from the response to a get"
    );

    for limit in [1, 3, 7, 8] {
        let (mut collected, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = client.get(&format!("/v1/resources?limit={limit}{cursor}")).await;
            page.is(200);
            let names = names_of(&page);
            assert!(!names.is_empty() && names.len() <= limit);
            collected.extend(names);
            let Some(next) = page.body["next_cursor"].as_str() else { break };
            cursor = format!("&cursor={next}");
        }
        assert_eq!(collected, sorted, "in pages of {limit}");
    }
    // An HTML form sends an empty parameter for a field that was left blank.
    client.get("/v1/resources?limit=100&cursor=").await.is(200);
}

#[tokio::test]
async fn delete_returns_204_and_then_404() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    // A retry with the same idempotency key gets 204 again. Only a new request gets 404.
    let first = delete_with(client, "r", &[(KEY, "d")]).await;
    first.is(204);
    assert!(first.text.is_empty());
    assert!(first.log_index() > 0);
    delete_with(client, "r", &[(KEY, "d")]).await.is(204);
    delete_with(client, "r", &[]).await.problem(404, "resource-not-found");
    client.get("/v1/resources/r").await.problem(404, "resource-not-found");
    client.get("/v1/resources/r/stats").await.problem(404, "resource-not-found");
    client.get("/v1/resources/r/leases").await.problem(404, "resource-not-found");
    client.acquire("r", json!({})).await.problem(404, "resource-not-found");

    // A retry with the old key must not delete a new resource of the same name.
    client.create("r", concurrency(1)).await;
    delete_with(client, "r", &[(KEY, "d")]).await.is(204);
    client.get("/v1/resources/r").await.is(200);
}

#[tokio::test]
async fn delete_rejects_waiters_and_drops_held_leases() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let held = client.granted("r", json!({})).await;
    let waiter = client.waiting("r", json!({})).await;
    let long_poll = {
        let client = client.clone();
        tokio::spawn(async move { client.acquire("r", json!({"wait_ms": 60000})).await })
    };
    eventually("two requests are queued", || async {
        (client.stats("r").await["queue_depth"] == 2).then_some(())
    })
    .await;
    client.delete("/v1/resources/r").await.is(204);
    long_poll.await.unwrap().problem(410, "resource-deleted");
    assert_eq!(client.lease(&waiter.id()).await.is(200).str("state"), "rejected");
    client.release(&held.id()).await.problem(404, "lease-not-found");
    client.lease(&held.id()).await.problem(404, "lease-not-found");

    // A new resource of the same name continues the rising fencing tokens, and the old lease does
    // not affect it.
    client.create("r", concurrency(1)).await;
    let next = client.granted("r", json!({})).await;
    assert!(next.u64("fencing_token") > held.u64("fencing_token"));
    client.release(&held.id()).await.problem(404, "lease-not-found");
    assert_eq!(client.stats("r").await["held"], 1);
}

#[tokio::test]
async fn retrying_a_change_with_its_key_returns_the_same_response() {
    let node = Node::start().await;
    let client = &node.client;
    let (put, patch) = ([(KEY, "put")], [(KEY, "patch")]);
    let body = json!({"limits": concurrency(1)});
    let change = json!({"limits": {"slots": {"quota": 2}}});

    let created = put_with(client, "r", &put, body.clone()).await;
    let patched = patch_with(client, "r", &patch, change.clone()).await;
    created.is(201);
    patched.is(200);
    for _ in 0..2 {
        let retried = put_with(client, "r", &put, body.clone()).await;
        assert_eq!((retried.status, &retried.body), (201, &created.body));
        let retried = patch_with(client, "r", &patch, change.clone()).await;
        assert_eq!((retried.status, &retried.body), (200, &patched.body));
    }
    assert_eq!(client.get("/v1/resources/r").await.u64("version"), 2);

    // Reusing a key with another body, resource or kind of request is a conflict.
    let other = json!({"limits": concurrency(9)});
    put_with(client, "r", &put, other).await.problem(422, "idempotency-conflict");
    put_with(client, "s", &put, body.clone()).await.problem(422, "idempotency-conflict");
    patch_with(client, "r", &put, change.clone()).await.problem(422, "idempotency-conflict");
    delete_with(client, "r", &put).await.problem(422, "idempotency-conflict");
    client
        .post_idempotent("/v1/resources/r/acquire", "put", json!({}))
        .await
        .problem(422, "idempotency-conflict");
    client.post_idempotent("/v1/resources/r/acquire", "lease", json!({})).await.is(200);
    put_with(client, "r", &[(KEY, "lease")], body).await.problem(422, "idempotency-conflict");
    assert_eq!(client.get("/v1/resources/r").await.u64("version"), 2);
}

#[tokio::test]
async fn accepts_every_kind_of_valid_name() {
    let node = Node::start().await;
    for name in ["A", "0", "a.b_c:d-E9", &"x".repeat(128)] {
        node.client.create(name, rate(1, 1000)).await;
        let fetched = node.client.get(&format!("/v1/resources/{name}")).await;
        assert_eq!(fetched.is(200).str("name"), name);
    }
    // The same name, with its punctuation percent-encoded.
    let escaped = node.client.get("/v1/resources/a%2Eb%5Fc%3Ad%2DE9").await;
    assert_eq!(escaped.is(200).str("name"), "a.b_c:d-E9");
}

#[tokio::test]
async fn the_name_queue_is_allowed_for_a_dimension_but_not_for_a_new_limit() {
    let node = Node::start().await;
    let client = &node.client;
    let limit = json!({"kind": "rate", "quota": 9, "window_ms": 60_000, "cost": "queue"});
    client.create("r", json!({"jobs": limit})).await;
    let held = client.granted("r", json!({"load": {"queue": 4}})).await;
    assert_eq!(held.body["charged"], json!({"jobs": 4}));

    // A patch may remove a limit named `queue`, but not add one.
    client.patch("/v1/resources/r", json!({"limits": {"queue": null}})).await.is(200);
    let create = client.patch("/v1/resources/r", json!({"limits": {"queue": limit}})).await;
    create.problem(400, "bad-request").assert_detail(&["limits.queue"]);
}
