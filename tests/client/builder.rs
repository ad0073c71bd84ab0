//! The client's builder for acquire requests.

use std::time::Duration;

use ratequeue_api::client::Client;
use serde_json::json;

use crate::harness::{Node, large_limits};

#[tokio::test]
async fn the_client_builder_sends_its_settings_and_returns_the_whole_lease() {
    let node = Node::start().await;
    node.client.put("/v1/resources/r", large_limits()).await.is(201);
    let client = Client::new(&node.url(), None, Duration::from_secs(20)).unwrap();
    let request = client.request("r").load(3).lane("a").priority(2).metadata("job", "7").key("k");
    let request = request.ttl(Duration::from_secs(30)).wait(Duration::from_secs(1));

    let held = request.clone().hold().await.unwrap();
    assert_eq!((held.detail().lane.as_deref(), held.detail().fast), (Some("a"), false));
    assert!(held.detail().expires_in_ms.is_some_and(|ms| (10_000..=30_000).contains(&ms)));
    let stored = node.client.lease(&held.detail().id).await.is(200).body.clone();
    let sent = json!([stored["load"], stored["priority"], stored["metadata"]]);
    assert_eq!(sent, json!([3, 2, {"job": "7"}]));
    assert_eq!(
        request.acquire().await.unwrap().id,
        held.detail().id,
        "a retry must get the same lease"
    );
}
