//! Helpers for fast grants, which a node makes from capacity that it has reserved, without waiting
//! for the log.

use reqwest::Method;
use serde_json::{Value, json};

use super::{ApiResponse, Client, eventually};

/// A definition with 1,000 `slots`, and 100,000 `units` that do not refill during a test.
pub fn large_limits() -> Value {
    json!({"limits": {
        "slots": {"kind": "concurrency", "quota": 1_000},
        "units": {"kind": "rate", "quota": 100_000, "window_ms": 3_600_000},
    }})
}

impl Client {
    /// Creates a resource from the definition `body`, with `grants` set to `fast`.
    pub async fn create_fast(&self, name: &str, mut body: Value) -> ApiResponse {
        body["grants"] = json!("fast");
        let path = format!("/v1/resources/{name}");
        let created = eventually("the feature level has risen", || async {
            let response = self.send_with_retry(Method::PUT, &path, &[], Some(body.clone())).await;
            (response.body["code"] != "feature-not-enabled").then_some(response)
        });
        let created = created.await;
        created.is(201);
        created
    }

    /// Acquires until a grant is fast, and returns that grant. Releases the earlier leases.
    pub async fn granted_fast(&self, resource: &str, body: Value) -> ApiResponse {
        self.until_fast(resource, body, json!({})).await
    }

    /// Like [`Client::granted_fast`], but also refunds the units of the earlier leases.
    pub async fn acquire_until_fast_with_refunds(
        &self,
        resource: &str,
        body: Value,
    ) -> ApiResponse {
        self.until_fast(resource, body, json!({"used": 0})).await
    }

    /// Acquires until a grant is fast. Releases each earlier lease with `release` as the body.
    async fn until_fast(&self, resource: &str, body: Value, release: Value) -> ApiResponse {
        eventually("a grant is fast", || async {
            let lease = self.granted(resource, body.clone()).await;
            if lease.body["fast"] == true {
                return Some(lease);
            }
            self.post(&format!("/v1/leases/{}/release", lease.id()), release.clone()).await.is(200);
            None
        })
        .await
    }
}
