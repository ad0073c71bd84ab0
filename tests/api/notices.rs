//! The warnings before an API key expires, and the errors afterwards.

use serde_json::json;

use crate::harness::{ApiResponse, Client, Node, eventually, run};

const DAY_MS: u64 = 86_400_000;

async fn create_key(admin: &Client, name: &str, action: &str, lifetime_ms: u64) -> ApiResponse {
    let body = json!({"name": name, "scopes": [{"action": action}], "expires_in_ms": lifetime_ms});
    let created = admin.post("/v1/keys", body).await;
    created.is(201);
    created
}

async fn notices(client: &Client) -> Vec<String> {
    let response = client.get("/v1/cluster/health").await;
    let notices = response.is(200).body["notices"].as_array().unwrap();
    notices.iter().map(|notice| notice["detail"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn an_expiry_is_announced_within_each_scope_until_the_key_is_revoked() {
    let node = Node::with_keys().await;
    let admin = &node.client;
    let reader = create_key(admin, "reader", "read", 31 * DAY_MS).await;
    let tenant = create_key(admin, "tenant", "acquire", 31 * DAY_MS).await;
    assert!(notices(admin).await.is_empty());

    let workers = create_key(admin, "workers", "acquire", 30 * DAY_MS - 60_000).await;
    let named = [format!("API key {} (workers) expires in 29 days", workers.id())];
    let seen_by = async |key: &ApiResponse| notices(&admin.with_key(key.str("key"))).await;
    assert_eq!(notices(admin).await, named);
    assert_eq!(seen_by(&workers).await, named);
    assert_eq!(
        seen_by(&reader).await,
        ["another API key expires within 30 days, or has just expired"]
    );
    assert!(seen_by(&tenant).await.is_empty());
    let gauge = format!(
        "ratequeue_api_key_expiry_timestamp_seconds{{lifetime=\"long\"}} {}\n",
        workers.u64("expires_at_ms") / 1000
    );
    assert!(admin.get("/metrics").await.text.contains(&gauge));

    for _ in 0..12 {
        create_key(admin, "job", "acquire", 3_600_000).await;
    }
    let crowded = notices(admin).await;
    assert_eq!((crowded.len(), &crowded[0]), (11, &named[0]));
    assert!(crowded[10].starts_with("3 other API keys"), "{crowded:?}");
    admin.delete(&format!("/v1/keys/{}", workers.id())).await.is(204);
    assert!(!notices(admin).await.contains(&named[0]));
}

#[tokio::test]
async fn a_rotation_prints_the_expiry_and_fails_after_it() {
    let node = Node::with_keys().await;
    let (admin, url) = (&node.client, node.url());
    let operator = create_key(admin, "operator", "cluster", 3 * DAY_MS).await;
    let env = [("RATEQUEUE_URL", url.as_str()), ("RATEQUEUE_API_KEY", operator.str("key"))];
    let rotated = run(&["key", "rotate", &operator.id(), "--json"], &env).await;
    assert!(
        String::from_utf8_lossy(&rotated.stderr).contains("it still expires on 2"),
        "{rotated:?}"
    );
    let view: serde_json::Value = serde_json::from_slice(&rotated.stdout).unwrap();
    assert_eq!(view["expires_at_ms"], operator.body["expires_at_ms"]);

    let short = create_key(admin, "short", "acquire", 1_000).await;
    let present = async |key: &str| admin.with_key(key).get("/v1/keys/self").await;
    let has_expired = async || (present(short.str("key")).await.status == 401).then_some(());
    eventually("the key expires", has_expired).await;
    let rejected = run(&["key", "rotate", &short.id()], &env).await;
    assert!(!rejected.status.success() && rejected.stdout.is_empty(), "{rejected:?}");
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("has expired"), "{rejected:?}");
    assert!(notices(admin).await.contains(&format!("API key {} (short) has expired", short.id())));

    // Only a client with the secret learns the cause.
    present(short.str("key")).await.problem(401, "unauthenticated").assert_detail(&["has expired"]);
    let guess = format!("rq_{}_{}", short.id(), "0".repeat(64));
    present(&guess).await.assert_detail(&["Missing or invalid"]);
}
