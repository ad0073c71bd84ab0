//! Templates, their instances and overrides.

use reqwest::Method;
use serde_json::{Value, json};

use super::metrics::{sample, samples};
use crate::harness::{Client, Node, concurrency, eventually, rate};

const USERS: &str = "/v1/templates/users";
const HOUR_MS: u64 = 3_600_000;

fn template(pattern: &str, limits: Value) -> Value {
    json!({"match": pattern, "limits": limits})
}

/// Starts a node with the template `users`, which gives these limits to each name in `user:*`.
async fn node_with_users(limits: Value) -> Node {
    let node = Node::start().await;
    node.client.put(USERS, template("user:*", limits)).await.is(201);
    node
}

/// Returns the name of each item on the first page of the list at `path`.
async fn names(client: &Client, path: &str) -> Vec<String> {
    let page = client.get(path).await;
    let items = page.is(200).body["items"].as_array().unwrap();
    items.iter().map(|item| item["name"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn each_matching_name_gets_its_own_limit() {
    let node = node_with_users(concurrency(1)).await;
    let client = &node.client;
    client.put("/v1/templates/paid", template("user:paid:*", concurrency(2))).await.is(201);

    // `user:paid:1` follows the template with the longer prefix, and so has two slots.
    for name in ["user:1", "user:2", "user:paid:1", "user:paid:1"] {
        assert_eq!(client.granted(name, json!({})).await.str("resource"), name);
    }
    client.acquire("user:1", json!({})).await.problem(429, "limit-exceeded");
    client.acquire("team:1", json!({})).await.problem(404, "resource-not-found");
    assert_eq!(client.get("/v1/resources/user:1").await.is(200).str("template"), "users");
    assert_eq!(client.get("/v1/resources/user:paid:1").await.str("template"), "paid");

    let items = ["user:3", "user:3"].map(|name| json!({"resource": name}));
    let batch = client.post("/v1/acquire:batch", json!({"items": items})).await.body;
    assert_eq!([&batch["items"][0]["status"], &batch["items"][1]["status"]], [200, 429]);

    let view = client.get(USERS).await;
    assert_eq!((view.str("name"), view.str("match")), ("users", "user:*"));
    // The instances of `users` are `user:1`, `user:2` and `user:3`.
    assert_eq!((view.u64("instances"), view.header("etag")), (3, Some("\"1\"")));
}

#[tokio::test]
async fn a_change_reaches_instances_but_not_the_own_limits_of_overrides() {
    let node = node_with_users(rate(10, HOUR_MS)).await;
    let client = &node.client;
    // Returns `(quota, used)` of the limit `tpm`.
    let limit = async |name| {
        let tpm = &client.stats(name).await["limits"]["tpm"];
        (tpm["quota"].as_u64().unwrap(), tpm["used"].as_u64().unwrap())
    };
    client.granted("user:1", json!({"load": 4})).await;
    client.granted("user:2", json!({"load": 6})).await;
    let overridden = client.put("/v1/resources/user:2", json!({"limits": rate(50, HOUR_MS)})).await;
    assert!(
        overridden.is_success() && overridden.body.get("template").is_none(),
        "{}",
        overridden.text
    );

    let patch = json!({"limits": {"tpm": {"quota": 20}}});
    assert!(
        client.patch(USERS, patch.clone()).await.is(200).u64("version") > overridden.u64("version")
    );
    let stale = client.request(Method::PATCH, USERS, &[("If-Match", "\"1\"")], Some(patch)).await;
    stale.problem(412, "version-conflict");
    assert_eq!((limit("user:1").await, limit("user:2").await), ((20, 4), (50, 6)));

    // Deleting the override restores the template's quota, and keeps the usage.
    client.delete("/v1/resources/user:2").await.is(204);
    assert_eq!(limit("user:2").await, (20, 6));
    assert_eq!(client.get("/v1/resources/user:2").await.str("template"), "users");
}

#[tokio::test]
async fn a_template_in_use_is_deleted_only_by_force() {
    let node = node_with_users(concurrency(1)).await;
    let client = &node.client;
    client.granted("user:1", json!({})).await;
    client.delete(USERS).await.problem(409, "template-in-use").assert_detail(&["force=true"]);
    client.delete(&format!("{USERS}?force=true")).await.is(204);

    for response in
        [client.get(USERS).await, client.patch(USERS, json!({})).await, client.delete(USERS).await]
    {
        response.problem(404, "template-not-found").assert_detail(&["users"]);
    }
    for name in ["user:1", "user:2"] {
        client.acquire(name, json!({})).await.problem(404, "resource-not-found");
    }
    // Both its name and its prefix are free again.
    client.put(USERS, template("member:*", concurrency(1))).await.is(201);
    client.put("/v1/templates/again", template("user:*", concurrency(1))).await.is(201);
    client.granted("user:1", json!({})).await;
}

#[tokio::test]
async fn lists_filter_by_prefix_and_template() {
    let node = node_with_users(concurrency(1)).await;
    let client = &node.client;
    client.put("/v1/templates/teams", template("team:*", concurrency(1))).await.is(201);
    for name in ["a", "user:own", "z"] {
        client.create(name, concurrency(1)).await;
    }
    for name in ["team:1", "user:1", "user:2"] {
        client.granted(name, json!({})).await;
    }

    for (path, expected) in [
        ("resources", &["a", "team:1", "user:1", "user:2", "user:own", "z"][..]),
        ("resources?prefix=user:", &["user:1", "user:2", "user:own"]),
        ("resources?template=users", &["user:1", "user:2"]),
        ("resources?template=users&cursor=user:1", &["user:2"]),
        ("resources?template=users&prefix=team:", &[]),
        ("resources?template=unknown", &[]),
        ("resources?instances=false", &["a", "user:own", "z"]),
        ("templates", &["teams", "users"]),
        ("templates?cursor=teams", &["users"]),
    ] {
        assert_eq!(names(client, &format!("/v1/{path}")).await, expected, "{path}");
    }
    assert_eq!(client.get("/v1/templates?limit=1").await.str("next_cursor"), "teams");
    for field in ["prefix", "template"] {
        client.get(&format!("/v1/resources?{field}=a*")).await.is(400).assert_detail(&[field]);
    }
}

#[tokio::test]
async fn invalid_templates_change_nothing() {
    let node = node_with_users(concurrency(1)).await;
    let client = &node.client;
    let before = client.get("/v1/templates").await.body;
    let put = async |name, pattern| {
        client.put(&format!("/v1/templates/{name}"), template(pattern, concurrency(2))).await
    };

    // A pattern is a valid prefix and one final `*`.
    for pattern in ["user:", "*user", "a*b*", "a**", "a b*", ""] {
        put("new", pattern).await.problem(422, "invalid-resource").assert_detail(&["match"]);
    }
    let plan = client.put(USERS, json!({"limits": concurrency(1)})).await;
    plan.problem(409, "template-conflict").assert_detail(&["match"]);
    put("new", "user:*").await.problem(409, "template-conflict").assert_detail(&["match", "users"]);
    put("users", "other:*")
        .await
        .problem(409, "template-conflict")
        .assert_detail(&["match cannot"]);

    // A resource or a template within `user:*` must have the placement of `users`.
    let global = json!({"placement": "global", "limits": concurrency(1)});
    client.put("/v1/resources/user:1", global).await.problem(409, "placement-conflict");
    let global = json!({"match": "user:eu:*", "placement": "global", "limits": concurrency(1)});
    client.put("/v1/templates/new", global).await.problem(409, "placement-conflict");
    assert_eq!(client.get("/v1/templates").await.body, before);
}

#[tokio::test]
async fn an_override_has_the_placement_of_its_template() {
    let node = Node::start().await;
    let client = &node.client;
    let global = json!({"match": "user:*", "placement": "global", "limits": concurrency(1)});
    client.put(USERS, global).await.is(201);
    assert!(client.granted("user:1", json!({})).await.id().starts_with("global."));
    assert_eq!(client.create("user:2", concurrency(2)).await.str("placement"), "global");
}

#[tokio::test]
async fn a_key_must_cover_every_name_of_a_template() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    admin.put(USERS, template("user:*", concurrency(1))).await.is(201);
    let client_for = async |pattern: &str| {
        let scopes = ["acquire", "read", "resources"]
            .map(|action| json!({"action": action, "resources": [pattern]}));
        let created = admin.post("/v1/keys", json!({"name": "test", "scopes": scopes})).await;
        admin.with_key(created.is(201).str("key"))
    };

    // None of these scopes covers all of `user:*`. The first is only the template's name.
    for pattern in ["users", "user:1*", "user:*1", "user:"] {
        let narrow = client_for(pattern).await;
        narrow.get(USERS).await.problem(403, "forbidden");
        narrow.patch(USERS, json!({})).await.problem(403, "forbidden");
        narrow.delete(USERS).await.problem(403, "forbidden");
        narrow.put(USERS, template("user:*", concurrency(9))).await.problem(403, "forbidden");
        assert_eq!(names(&narrow, "/v1/templates").await, [""; 0]);
    }
    let single_name = client_for("user:1").await;
    single_name.granted("user:1", json!({})).await;
    single_name.acquire("user:2", json!({})).await.problem(403, "forbidden");

    let wide = client_for("u*").await;
    assert_eq!(names(&wide, "/v1/templates").await, ["users"]);
    assert_eq!(wide.get(USERS).await.is(200).u64("version"), 1);
    wide.put(USERS, template("user:*", concurrency(2))).await.is(200);
    wide.delete(&format!("{USERS}?force=true")).await.is(204);
}

#[tokio::test]
async fn metrics_count_instances_under_their_template() {
    let node = node_with_users(concurrency(1)).await;
    let client = &node.client;
    for n in 0..5 {
        client.granted(&format!("user:{n}"), json!({})).await;
    }
    client.waiting("user:0", json!({})).await;

    let text = eventually("the grants are counted", || async {
        let text = client.get("/metrics").await.text;
        samples(&text, "ratequeue_acquires_total").iter().any(|(_, n)| *n == 5.0).then_some(text)
    })
    .await;
    let users = "resource=\"user:*\"";
    assert_eq!(sample(&text, "ratequeue_acquires_total", &[users, "\"granted\""]), 5.0);
    assert_eq!(sample(&text, "ratequeue_held", &[users]), 5.0);
    assert_eq!(sample(&text, "ratequeue_queue_depth", &[users]), 1.0);
    assert_eq!(sample(&text, "ratequeue_template_instances", &["template=\"users\""]), 5.0);
    // The plain metrics have only the template's sum. The `ratequeue_instance_` metrics have each
    // instance, and add up to the same value.
    for metric in ["acquires_total", "throttled_total", "held", "queue_depth", "queue_load"] {
        let [summed, per_instance] = ["ratequeue", "ratequeue_instance"]
            .map(|prefix| samples(&text, &format!("{prefix}_{metric}")));
        assert!(summed.iter().all(|(labels, _)| !labels.contains("user:0")), "{text}");
        let [summed, per_instance] =
            [summed, per_instance].map(|all| all.iter().map(|(_, n)| n).sum::<f64>());
        assert_eq!(summed, per_instance, "{metric}");
    }
    assert_eq!(sample(&text, "ratequeue_utilization_ratio", &["user:0"]), 1.0);
    // An instance has its own stats: one grant, averaged over 10 s.
    assert_eq!(client.stats("user:1").await["throughput"]["granted_per_s"], 0.1);
}

#[tokio::test]
async fn patching_a_matching_name_makes_it_an_override() {
    let node = node_with_users(rate(10, HOUR_MS)).await;
    let client = &node.client;
    client.granted("user:1", json!({"load": 4})).await;
    let invalid = client.patch("/v1/resources/user:1", json!({"limits": {"tpm": null}})).await;
    invalid.problem(422, "invalid-resource");
    assert_eq!(client.get("/v1/resources/user:1").await.str("template"), "users");

    // `user:2` has never been acquired, so it has no instance yet.
    for (name, used) in [("user:1", 4), ("user:2", 0)] {
        let patch = json!({"limits": {"tpm": {"quota": 30}}});
        let patched = client.patch(&format!("/v1/resources/{name}"), patch).await;
        assert_eq!(patched.is(200).body.get("template"), None);
        assert_eq!(patched.body["limits"]["tpm"]["window_ms"], HOUR_MS);
        assert_eq!(client.stats(name).await["limits"]["tpm"]["remaining"], 30 - used);
    }
    assert_eq!(client.get(USERS).await.body["limits"]["tpm"]["quota"], 10);
}

#[tokio::test]
async fn deleting_an_inner_template_returns_its_instances_to_the_outer_one() {
    let node = node_with_users(rate(10, HOUR_MS)).await;
    let client = &node.client;
    client.put("/v1/templates/pro", template("user:pro:*", rate(100, HOUR_MS))).await.is(201);
    let lease = client.granted("user:pro:1", json!({"load": 7})).await;
    client.post("/v1/resources/user:pro:1/pause", json!({})).await.is(200);

    client.delete("/v1/templates/pro").await.is(204);
    assert_eq!(client.get("/v1/resources/user:pro:1").await.is(200).str("template"), "users");
    let stats = client.stats("user:pro:1").await;
    // The instance keeps its pause and its usage of 7, now under the outer quota of 10.
    assert_eq!(stats["limits"]["tpm"]["remaining"], 3);
    assert_eq!(stats["paused"]["cause"], "manual");
    client.release(&lease.id()).await.is(200);
}

#[tokio::test]
async fn a_put_on_an_instance_checks_if_match_against_its_version() {
    let node = node_with_users(rate(10, HOUR_MS)).await;
    let client = &node.client;
    client.granted("user:1", json!({"load": 4})).await;
    let put = async |name: &str, tag: &str| {
        let (path, body) = (format!("/v1/resources/{name}"), json!({"limits": rate(50, HOUR_MS)}));
        client.request(Method::PUT, &path, &[("if-match", tag)], Some(body)).await
    };

    put("user:1", "\"2\"").await.problem(412, "version-conflict").assert_detail(&["version 1"]);
    put("user:unused", "*").await.problem(412, "version-conflict");
    assert_eq!(put("user:1", "\"1\"").await.is(201).body.get("template"), None);
    // The override has a quota of 50, and keeps the usage of 4.
    assert_eq!(client.stats("user:1").await["limits"]["tpm"]["remaining"], 46);
}

#[tokio::test]
async fn a_read_can_return_the_instance_that_an_acquire_would_create() {
    let node = node_with_users(concurrency(1)).await;
    let client = &node.client;
    client.put("/v1/templates/paid", template("user:paid:*", concurrency(2))).await.is(201);
    let read = async |name: &str| client.get(&format!("/v1/resources/{name}/definition")).await;

    for name in ["user:1", "user:paid:1"] {
        let mut before = read(name).await.is(200).body.clone();
        client.get(&format!("/v1/resources/{name}")).await.problem(404, "resource-not-found");
        client.granted(name, json!({})).await;
        let after = read(name).await.is(200).body.clone();
        before["effective_index"] = after["effective_index"].clone();
        assert_eq!(before, after);
    }
    read("other").await.problem(404, "resource-not-found");
}
