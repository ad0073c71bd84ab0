//! Percent-encoded ids in names.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::cluster::{Cluster, assert_success};
use crate::harness::{concurrency, run};

/// The id `a|b`, percent-encoded as a name.
const NAME: &str = "a%7Cb";
/// `NAME`, percent-encoded a second time for use in a URL path.
const NAME_IN_PATH: &str = "a%257Cb";

/// Returns a resource definition with one additional field.
fn definition_with(field: &str, value: Value) -> Value {
    json!({"limits": concurrency(100), field: value})
}

#[tokio::test]
async fn encoded_names_are_accepted_wherever_a_name_appears() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    cluster.at(1).create("r", concurrency(100)).await;
    cluster.at(1).create_fast("fast", json!({"limits": concurrency(1_000)})).await;
    cluster
        .at(1)
        .put("/v1/templates/users", definition_with("match", json!("user:*")))
        .await
        .is(201);

    let puts = [
        (format!("/v1/resources/{NAME_IN_PATH}"), definition_with("lanes", json!({}))),
        ("/v1/resources/lanes".to_owned(), definition_with("lanes", json!({NAME: {"weight": 2}}))),
        (format!("/v1/templates/t{NAME_IN_PATH}"), definition_with("match", json!("t:*"))),
        ("/v1/templates/pattern".to_owned(), definition_with("match", json!(format!("{NAME}:*")))),
    ];
    let patch = json!({"lanes": {NAME: {"weight": 2}}});
    let scopes = json!([{"action": "cluster"}, {"action": "read", "resources": [NAME]}]);
    let key = json!({"name": "k", "scopes": scopes});
    let acquires = [
        ("/v1/resources/r/acquire".to_owned(), json!({"lane": NAME})),
        ("/v1/resources/fast/acquire".to_owned(), json!({"lane": NAME})),
        (format!("/v1/resources/user:{NAME_IN_PATH}/acquire"), json!({})),
        ("/v1/acquire".to_owned(), json!({"any_of": ["r", format!("user:{NAME}")]})),
    ];

    let node = cluster.at(2);
    for (path, body) in puts {
        node.put(&path, body).await.is(201);
    }
    node.patch("/v1/resources/r", patch).await.is(200);
    for (path, body) in acquires {
        node.post(&path, body).await.is(200);
    }
    let fast = node.granted_fast("fast", json!({"lane": NAME})).await;
    assert_eq!(cluster.at(1).lease(&fast.id()).await.is(200).str("lane"), NAME);
    node.post("/v1/keys", key).await.is(201);
    cluster.assert_converged(&[1, 2, 3]).await;
}

#[tokio::test]
async fn the_command_line_and_the_rust_client_encode_a_lane_once() {
    simulate!();
    let cluster = Cluster::formed(1).await;
    // Each lane may acquire once, so a rejection shows that a lane has been used.
    let limit = json!({"kind": "rate", "quota": 10, "window_ms": 3_600_000, "cost": "one"});
    let body = json!({"limits": {"n": limit}, "lanes": {"*": {"max": {"n": 1}}}});
    cluster.at(1).put("/v1/resources/r", body).await.is(201);

    let url = cluster.node(1).url();
    assert_success(
        &run(&["acquire", "r", "--url", &url, "--lane", "a|b", "--", "true"], &[]).await,
    );
    // The CLI has used the lane `NAME`, and the Rust client encodes `a|b` to the same name. Given
    // `NAME` as an id, it encodes that too, which gives a second lane. The HTTP API takes both
    // names as they are.
    let client = cluster.client();
    assert!(client.request("r").lane("a|b").acquire().await.is_err());
    client.request("r").lane(NAME).acquire().await.unwrap();
    for lane in [NAME, NAME_IN_PATH] {
        cluster.at(1).acquire("r", json!({"lane": lane})).await.is(429);
    }
}
