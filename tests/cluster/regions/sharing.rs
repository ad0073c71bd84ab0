//! Templates and pools across regions.

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use super::{EU, US, local_regions};
use crate::harness::{ApiResponse, Client, concurrency, eventually};

/// Sends a PUT, and retries it until the feature level allows it.
async fn put(client: &Client, path: &str, body: Value) -> ApiResponse {
    // The groups of a new cluster reach the newest feature level one after the other.
    eventually("the feature level has risen", || async {
        let response = client.send_with_retry(Method::PUT, path, &[], Some(body.clone())).await;
        (response.body["code"] != "feature-not-enabled").then_some(response)
    })
    .await
}

/// Acquires from a pool, with an idempotency key.
async fn acquire_from_pool(client: &Client, key: &str, body: Value) -> ApiResponse {
    client
        .send_with_retry(Method::POST, "/v1/acquire", &[("Idempotency-Key", key)], Some(body))
        .await
}

#[tokio::test]
async fn templates_and_pools_work_from_every_region() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let (eu, us) = (cluster.at(1), cluster.at(2));
    let users = json!({"match": "user:*", "placement": US, "limits": concurrency(1)});
    put(eu, "/v1/templates/users", users).await.is(201);

    let held = eu.granted("user:1", json!({"lane": "x"})).await;
    assert!(held.id().starts_with(US) && held.str("lane") == "x", "{}", held.text);
    us.acquire("user:1", json!({})).await.problem(429, "limit-exceeded");
    let lease = acquire_from_pool(eu, "a", json!({"any_of": ["user:1", "user:2"]})).await;
    assert_eq!(lease.is(200).str("resource"), "user:2");
    let batch = json!({"items": [{"any_of": ["user:1", "user:3"]}, {"resource": "user:4"}]});
    let items = eu.post("/v1/acquire:batch", batch).await.body["items"].clone();
    assert_eq!([&items[0]["resource"], &items[1]["resource"]], ["user:3", "user:4"]);

    // The placement of a template applies to every name under its prefix.
    assert_eq!(eu.create("user:own", concurrency(2)).await.str("placement"), US);
    let in_eu = json!({"placement": EU, "limits": concurrency(1)});
    put(eu, "/v1/resources/user:5", in_eu.clone()).await.problem(409, "placement-conflict");
    put(eu, "/v1/resources/team:1", in_eu).await.is(201);
    let teams = |region| json!({"match": "team:*", "placement": region, "limits": concurrency(1)});
    put(us, "/v1/templates/teams", teams(US)).await.problem(409, "placement-conflict");
    put(eu, "/v1/templates/teams", teams(EU)).await.is(201);
    acquire_from_pool(us, "b", json!({"any_of": ["team:1", "user:1"]}))
        .await
        .problem(422, "placement-mismatch");

    for client in [eu, us] {
        let templates = client.get("/v1/templates").await.body["items"].clone();
        assert_eq!([&templates[0]["placement"], &templates[1]["placement"]], [EU, US]);
        assert_eq!(templates[1], client.get("/v1/templates/users").await.body);
        let instances = client.get("/v1/resources?template=users&prefix=user:").await.body;
        // The instances are `user:1` to `user:4`. `user:own` has its own definition.
        assert_eq!(instances["items"].as_array().unwrap().len(), 4, "{instances}");
        assert_eq!(instances["items"][0]["template"], "users");
    }

    eu.patch("/v1/templates/users", json!({"limits": {"slots": {"quota": 2}}})).await.is(200);
    eu.granted("user:1", json!({})).await;
    eu.delete("/v1/templates/users").await.problem(409, "template-in-use");
    eu.delete("/v1/templates/users?force=true").await.is(204);
    eu.get("/v1/templates/users").await.problem(404, "template-not-found");
    eu.acquire("user:1", json!({})).await.problem(404, "resource-not-found");
}
