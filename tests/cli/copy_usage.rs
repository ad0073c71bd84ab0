//! `resource copy-usage`.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_api::{name, path};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli, text};
use crate::harness::{Client, Node, Proxy};

const COPY: &str = "resource copy-usage old:* new:*";

fn url(name: &str, suffix: &str) -> String {
    format!("/v1/resources/{}{suffix}", path::segment(name))
}

/// A limit named `cap`, whose window outlasts every test.
fn cap(quota: u64) -> Value {
    json!({"cap": {"kind": "rate", "quota": quota, "window_ms": 86_400_000}})
}

fn monthly(quota: u64) -> Value {
    json!({"cap": {"kind": "rate", "quota": quota, "period": "month"}})
}

async fn template(client: &Client, name: &str, limits: Value) {
    let body = json!({"match": format!("{name}:*"), "limits": limits});
    client.put(&format!("/v1/templates/{name}"), body).await.is(201);
}

async fn worldwide_template(client: &Client, quota: u64) {
    let body = json!({"match": "new:*", "limits": monthly(quota), "placement": "global", "regional_copies": true});
    client.put("/v1/templates/new", body).await.is(201);
}

async fn set_used(client: &Client, name: &str, used: u64) {
    client.post(&url(name, "/usage"), json!({"used": {"cap": used}})).await.is(200);
}

/// The quota and the usage of a name.
async fn gauge(client: &Client, name: &str) -> (u64, u64) {
    let limit = &client.get(&url(name, "/usage")).await.body["limits"]["cap"];
    (limit["quota"].as_u64().unwrap(), limit["used"].as_u64().unwrap())
}

#[tokio::test]
async fn every_mix_of_usage_override_and_pause_is_copied_once() {
    let node = Node::start().await;
    let (client, mut rng) = (&node.client, StdRng::seed_from_u64(1));
    template(client, "old", monthly(100)).await;
    worldwide_template(client, 80).await;

    let mut expected = Vec::new();
    for nth in 0..48 {
        let id = ["acme", "auth0|1", "müller & Söhne", "a/b?c#d", "50%", "old:*"][nth % 6];
        let [old, new] = ["old", "new"].map(|it| format!("{it}:{}{nth}", name::part(id)));
        let own_quota = rng.random_ratio(1, 3).then(|| rng.random_range(100..300));
        if let Some(quota) = own_quota {
            assert!(
                client.put(&url(&old, ""), json!({"limits": monthly(quota)})).await.is_success()
            );
        }
        // A tenant is idle, within its cap, or overspent by a lease that used more than its load.
        let spent = [0, rng.random_range(1..100), 150][rng.random_range(0..3)];
        if spent > 0 {
            let lease = client.post(&url(&old, "/acquire"), json!({"load": 1})).await.id();
            client
                .post(&format!("/v1/leases/{lease}/release"), json!({"used": spent}))
                .await
                .is(200);
        }
        let shadowed = if rng.random() { rng.random_range(1..80) } else { 0 };
        if shadowed > 0 {
            set_used(client, &new, shadowed).await;
        }
        let pause =
            [None, None, Some(json!({"reason": "unpaid"})), Some(json!({"for_ms": 3_600_000}))];
        let pause = pause[rng.random_range(0..4)].clone();
        if let Some(pause) = &pause {
            client.post(&url(&old, "/pause"), pause.clone()).await.is(200);
        }
        let quota = own_quota.unwrap_or(80);
        expected.push((new, own_quota.is_some(), (quota, spent.min(quota).max(shadowed)), pause));
    }

    let listed = async || client.get("/v1/resources?prefix=new:").await.body;
    let before = listed().await;
    let planned = assert_exit(&cli(client, &format!("{COPY} --dry-run")).await, 0);
    assert_eq!(listed().await, before);
    let copied = assert_exit(&cli(client, COPY).await, 0);
    // The remainder of a pause is the only part that depends on time.
    let stable = |output: &str| {
        let lines = output.lines().filter(|line| !line.starts_with("  paused for"));
        lines.map(|line| line.replace("would be ", "")).collect::<Vec<_>>()
    };
    assert_eq!(stable(&planned), stable(&copied));
    assert!(copied.contains("-> 80 (the quota, instead of 150)"), "{copied}");
    let again = cli(client, COPY).await;
    assert!(
        assert_exit(&again, 0).starts_with("0 copied, ") && again.stderr.is_empty(),
        "{again:?}"
    );

    for (new, is_override, wanted, pause) in expected {
        assert_eq!(gauge(client, &new).await, wanted, "{new}");
        let found = client.get(&url(&new, "")).await.body;
        if is_override {
            let settings = (&found["template"], &found["placement"], &found["regional_copies"]);
            assert_eq!(settings, (&Value::Null, &json!("global"), &json!(true)), "{new}");
        }
        assert_eq!(found["paused"].is_object(), pause.is_some(), "{new}");
        let (pause, found) = (pause.unwrap_or_default(), &found["paused"]);
        assert_eq!(found["reason"], pause["reason"], "{new}");
        let minutes = |ms: &Value| ms.as_u64().map(|ms| ms.div_ceil(600_000));
        assert_eq!(minutes(&found["remaining_ms"]), minutes(&pause["for_ms"]), "{new}");
    }
}

#[tokio::test]
async fn two_names_share_only_their_rate_limits() {
    let node = Node::start().await;
    let client = &node.client;
    for line in [
        "resource create a --rate 9/1h --load-rate 99/1h --concurrency 5",
        "resource create b --rate 8/1h --concurrency 5 --placement global",
        "resource create c --calendar 8/day",
    ] {
        assert_exit(&cli(client, line).await, 0);
    }
    client.granted("a", json!({"load": 7})).await;
    let output = cli(client, "resource copy-usage a b").await;
    assert_stderr(&output, 0, &["b keeps its own limits", "is not copied to names that lack this"]);
    assert_eq!(text(&output.stdout), "b: copied from a\n  rate: 0 -> 1\n1 copied, 0 unchanged\n");
    assert_stderr(&cli(client, "resource copy-usage a c").await, 1, &["c has no limit named"]);

    template(client, "idle", cap(5)).await;
    let idle = cli(client, "resource copy-usage idle:x b").await;
    assert_eq!(assert_exit(&idle, 0), "0 copied, 1 unchanged\n");
}

#[tokio::test]
async fn spend_beyond_the_cap_is_copied_in_full() {
    let node = Node::start().await;
    let client = &node.client;
    let mut limits = monthly(10);
    limits["cap"]["cost"] = json!("spend");
    template(client, "old", limits.clone()).await;
    template(client, "new", limits).await;
    set_used(client, "old:a", 65).await;
    assert_exit(&cli(client, COPY).await, 0);
    assert_eq!(gauge(client, "new:a").await, (10, 65));
}

#[tokio::test]
async fn lasting_usage_reaches_a_renamed_limit_or_the_copy_fails() {
    let node = Node::start().await;
    let client = &node.client;
    let daily = json!({"kind": "rate", "quota": 9, "period": "day"});
    let limits = |name: &str, limit: Value| json!({name: limit, "daily": daily});
    template(client, "old", limits("monthly", monthly(10)["cap"].clone())).await;
    template(client, "new", limits("cap", cap(10)["cap"].clone())).await;
    client.post(&url("old:a", "/usage"), json!({"used": {"monthly": 8, "daily": 1}})).await.is(200);
    assert_stderr(&cli(client, COPY).await, 1, &["new:a has no limit named monthly"]);

    let renamed = json!({"match": "new:*", "limits": limits("cap", monthly(10)["cap"].clone())});
    client.put("/v1/templates/new", renamed).await.is(200);
    assert_exit(&cli(client, COPY).await, 0);
    assert_eq!(gauge(client, "new:a").await, (10, 8));

    // The same cost and period count for more than the same name.
    template(
        client,
        "swapped",
        json!({"monthly": daily, "daily": daily, "cap": monthly(10)["cap"]}),
    )
    .await;
    assert_exit(&cli(client, "resource copy-usage old:* swapped:*").await, 0);
    assert_eq!(gauge(client, "swapped:a").await, (10, 8));
}

#[tokio::test]
async fn a_copy_that_cannot_be_complete_changes_nothing() {
    let node = Node::start().await;
    let client = &node.client;
    for name in ["old", "old:pro", "new"] {
        template(client, name, cap(100)).await;
    }
    set_used(client, "old:a", 5).await;
    set_used(client, "old:pro:b", 6).await;
    for (args, code, expected) in [
        ("old:* new:a", 2, "two names, or two patterns"),
        ("old:a old:a", 2, "the same name"),
        ("old:* old:eu:*", 2, "overlap"),
        ("old:* o*", 2, "overlap"),
        ("old:*:x new:*", 2, "invalid value"),
        ("typo:* new:*", 1, "no resource or template matches typo:*"),
        ("typo new:a", 1, "resource typo not found"),
        ("old:a typo", 1, "typo has no resource or template"),
        ("old:* typo:*", 1, "no template matches typo:*"),
        ("old:* new:*", 1, "First create a template for new:pro:*"),
    ] {
        assert_stderr(
            &cli(client, &format!("resource copy-usage {args}")).await,
            code,
            &[expected],
        );
    }
    assert_eq!(client.get("/v1/resources?prefix=new:").await.body["items"], json!([]));

    template(client, "new:pro", cap(500)).await;
    assert_exit(&cli(client, COPY).await, 0);
    assert_eq!(
        [gauge(client, "new:a").await, gauge(client, "new:pro:b").await],
        [(100, 5), (500, 6)]
    );
}

#[tokio::test]
async fn a_name_that_fails_does_not_stop_the_others() {
    let node = Node::start().await;
    let client = &node.client;
    template(client, "o", monthly(100)).await;
    worldwide_template(client, 100).await;
    // A rolling window cannot have copies, and the longest name cannot grow.
    assert!(client.put(&url("o:a", ""), json!({"limits": cap(9)})).await.is_success());
    set_used(client, &format!("o:{}", "b".repeat(254)), 1).await;
    set_used(client, "o:c", 3).await;
    client.post(&url("o:a", "/pause"), json!({})).await.is(200);
    let output = cli(client, "resource copy-usage o:* new:*").await;
    assert_stderr(
        &output,
        1,
        &["o:a: cannot become new:a", "calendar", "2 of 3 could not be copied"],
    );
    assert_eq!(gauge(client, "new:c").await, (100, 3));
    client.post(&url("new:a", "/acquire"), json!({})).await.problem(429, "paused");
}

#[tokio::test]
async fn a_key_must_read_every_name_but_needs_no_template() {
    let node = Node::with_keys().await;
    let client = &node.client;
    template(client, "old", monthly(100)).await;
    worldwide_template(client, 100).await;
    assert!(client.put(&url("old:a1", ""), json!({"limits": monthly(200)})).await.is_success());
    set_used(client, "old:a1", 150).await;
    set_used(client, "old:b1", 7).await;
    let copy = async |name: &str, writable: &str, patterns: &str| {
        let scopes = json!([
            {"action": "read", "resources": ["old:a*", "new:a*"]},
            {"action": "resources", "resources": [writable]},
        ]);
        let key = client.post("/v1/keys", json!({"name": name, "scopes": scopes})).await;
        cli(client, &format!("resource copy-usage {patterns} --api-key {}", key.str("key"))).await
    };

    assert_stderr(&copy("k1", "*", "old:* new:*").await, 1, &["`read` on every name of old:*"]);
    assert_stderr(&copy("k2", "other", "old:a* new:a*").await, 1, &["forbidden", "0 of 1 names"]);
    assert_exit(&copy("k3", "new:a*", "old:a* new:a*").await, 0);
    assert_eq!(
        [gauge(client, "new:a1").await, gauge(client, "new:b1").await],
        [(200, 150), (100, 0)]
    );
    assert_eq!(client.get(&url("new:a1", "")).await.body["regional_copies"], true);
}

#[tokio::test]
async fn slow_an_interrupted_copy_is_completed_by_the_next() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    template(client, "old", cap(100)).await;
    template(client, "new", cap(100)).await;
    assert!(client.put(&url("old:b", ""), json!({"limits": cap(200)})).await.is_success());
    for (name, used) in [("old:a", 10), ("old:b", 150)] {
        set_used(client, name, used).await;
    }
    // The node becomes unavailable between the override and the usage of `b`.
    let proxy = Proxy::start(&client.url()).await;
    proxy.fail_requests_with("\"used\":{\"cap\":150}");
    let failed = cli(&Client::new(proxy.url()), COPY).await;
    assert_stderr(&failed, 1, &["1 of 2 names are done. Run the command again"]);
    assert_eq!([gauge(client, "new:a").await, gauge(client, "new:b").await], [(100, 10), (200, 0)]);

    let rest = assert_exit(&cli(client, COPY).await, 0);
    assert_eq!(rest, "new:b: copied from old:b\n  cap: 0 -> 150\n1 copied, 1 unchanged\n");
}
