//! Headers that follow an RFC or an IETF draft.

use reqwest::Method;
use serde_json::json;

use super::requests::{acquire_with_key, node_with};
use crate::harness::{concurrency, rate};

#[tokio::test]
async fn if_match_takes_a_list_and_a_weak_tag_never_matches() {
    let node = node_with(concurrency(1)).await;
    let change = async |method: Method, key: &str, tags: &str, quota: u64| {
        let body = (method != Method::DELETE).then(|| json!({"limits": concurrency(quota)}));
        let headers = [("If-Match", tags), ("Idempotency-Key", key)];
        node.client.request(method, "/v1/resources/r", &headers, body).await
    };
    for method in [Method::PUT, Method::PATCH, Method::DELETE] {
        for tags in [r#"W/"1""#, r#""7", W/"1", "8""#] {
            change(method.clone(), "miss", tags, 9).await.problem(412, "version-conflict");
        }
    }

    assert_eq!(change(Method::PUT, "a", r#""2", "1""#, 2).await.is(200).u64("version"), 2);
    for _retry in 0..2 {
        let patched = change(Method::PATCH, "b", r#""1", "2", "3""#, 3).await;
        assert_eq!(patched.is(200).u64("version"), 3);
    }
    let many: Vec<_> = (1..=17).map(|version| format!("\"{version}\"")).collect();
    change(Method::DELETE, "c", &many.join(","), 0).await.problem(400, "bad-request");
    change(Method::DELETE, "c", r#""1","3""#, 0).await.is(204);
}

#[tokio::test]
async fn a_quoted_idempotency_key_is_the_same_key() {
    let node = node_with(concurrency(9)).await;
    let id = acquire_with_key(&node.client, "abc", json!({})).await.id();
    assert_eq!(acquire_with_key(&node.client, "\"abc\"", json!({})).await.id(), id);
    assert_ne!(acquire_with_key(&node.client, "\"abc", json!({})).await.id(), id);
}

#[tokio::test]
async fn ratelimit_headers_stay_parsable_and_name_the_unit() {
    let node = node_with(rate(1 << 53, 60_000)).await;
    let granted = node.client.granted("r", json!({})).await;
    let policy = r#""tpm";q=999999999999999;w=60;ratequeue-unit="load""#;
    assert_eq!(granted.header("ratelimit-policy"), Some(policy));
    assert!(granted.header("ratelimit").unwrap().starts_with(r#""tpm";r=999999999999999;"#));
}
