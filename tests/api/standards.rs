//! Headers that follow an RFC or an IETF draft.

use reqwest::Method;
use serde_json::json;

use super::requests::{acquire_with_key, node_with};
use crate::harness::{concurrency, rate};

#[tokio::test]
async fn if_match_takes_a_list_and_a_weak_tag_never_matches() {
    let node = node_with(concurrency(1)).await;
    // Sends a change with the idempotency key `key`, and with `tags` as its `If-Match` header.
    let change = async |method: Method, key: &str, tags: &str, quota: u64| {
        let body = (method != Method::DELETE).then(|| json!({"limits": concurrency(quota)}));
        let headers = [("If-Match", tags), ("Idempotency-Key", key)];
        node.client.request(method, "/v1/resources/r", &headers, body).await
    };
    // The resource has version 1, which these lists name only in a weak tag.
    for method in [Method::PUT, Method::PATCH, Method::DELETE] {
        for tags in [r#"W/"1""#, r#""7", W/"1", "8""#] {
            change(method.clone(), "miss", tags, 9).await.problem(412, "version-conflict");
        }
    }

    // One matching tag is enough. The retry of the patch changes nothing, although its list also
    // has the new version.
    assert_eq!(change(Method::PUT, "a", r#""2", "1""#, 2).await.is(200).u64("version"), 2);
    for _retry in 0..2 {
        let patched = change(Method::PATCH, "b", r#""1", "2", "3""#, 3).await;
        assert_eq!(patched.is(200).u64("version"), 3);
    }
    // A list may have at most 16 tags.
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
    // The quota of 2^53 is capped at 15 digits, the largest integer that RFC 9651 allows in a
    // header. `q` is the quota, `w` the window in seconds, and `r` the remaining units.
    let policy = r#""tpm";q=999999999999999;w=60;ratequeue-unit="load""#;
    assert_eq!(granted.header("ratelimit-policy"), Some(policy));
    assert!(granted.header("ratelimit").unwrap().starts_with(r#""tpm";r=999999999999999;"#));
}

#[tokio::test]
async fn a_405_names_the_methods_of_its_path() {
    let node = node_with(concurrency(1)).await;
    node.client.get("/v1/resources/r/acquire").await.is(405).assert_detail(&["Use POST."]);
    let posted = node.client.post("/v1/resources", json!({})).await;
    posted.is(405).assert_detail(&["Use GET.", "PUT /v1/resources/NAME"]);
}
