//! Fast resources and their grants.

use reqwest::Method;
use serde_json::{Value, json};

use super::{Answer, Client, eventually};

impl Client {
    /// Creates a fast resource from the rest of its definition.
    pub async fn create_fast(&self, name: &str, mut body: Value) -> Answer {
        body["grants"] = json!("fast");
        let path = format!("/v1/resources/{name}");
        let created = eventually("the feature level has risen", || async {
            let response = self.decided(Method::PUT, &path, &[], Some(body.clone())).await;
            (response.body["code"] != "feature-not-enabled").then_some(response)
        });
        let created = created.await;
        created.is(201);
        created
    }

    /// Acquires until a grant is fast, and releases the others.
    pub async fn granted_fast(&self, resource: &str, body: Value) -> Answer {
        eventually("a grant is fast", || async {
            let lease = self.granted(resource, body.clone()).await;
            if lease.body["fast"] == true {
                return Some(lease);
            }
            self.release(&lease.id()).await.is(200);
            None
        })
        .await
    }
}
