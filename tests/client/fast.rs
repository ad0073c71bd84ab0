//! Background releases of fast leases.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_api::client::{Client, Held, Report};
use ratequeue_api::{AcquireRequest, Load};
use serde_json::json;

use crate::harness::{Node, eventually, large_limits};

/// Holds a lease of `r` with a load of 10.
async fn hold(client: &Client) -> Held {
    let mut request = AcquireRequest::default();
    request.load = Load::One(10);
    client.request("r").options(request).hold().await.unwrap()
}

#[tokio::test]
async fn flush_waits_for_background_releases() {
    let node = Node::start().await;
    node.client.create_fast("r", large_limits()).await;
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let handler_warnings = Arc::clone(&warnings);
    let client = Client::new(&node.url(), None, Duration::from_secs(30)).unwrap();
    let client =
        client.with_warning_handler(move |text| handler_warnings.lock().push(text.to_owned()));

    // An awaited release returns the server's result, also for a fast lease.
    let released = eventually("a grant is fast", || async {
        let held = hold(&client).await;
        let id = held.detail().id.clone();
        let released = held.release_unused().await.unwrap();
        client.lease(&id).await.unwrap().fast.then_some(released)
    })
    .await;
    assert_eq!(released.refunded["units"], 10);

    let (dropped, reported) = (hold(&client).await, hold(&client.clone()).await);
    drop(dropped);
    reported.release_in_background(Report::default().used(Load::One(3)).throttled(Some(50_000)));
    client.flush().await;
    let stats = node.client.stats("r").await;
    // No lease is held. The dropped lease keeps its load of 10, and the other one reported 3.
    assert_eq!([&stats["held"], &stats["limits"]["units"]["used"]], [0, 13]);
    assert_eq!(stats["paused"]["cause"], "throttled");
    assert!(warnings.lock().is_empty());

    // A background release that fails causes a warning. Deleting the resource makes it fail.
    node.client.post("/v1/resources/r/resume", json!({})).await.is(200);
    let held = hold(&client).await;
    client.extend(&held.detail().id, &Default::default()).await.unwrap();
    node.client.delete("/v1/resources/r").await.is(204);
    assert!(client.release_with(&held.detail().id, &Report::default()).await.is_err());
    held.release_in_background(Report::default());
    client.flush().await;
    assert!(warnings.lock()[0].starts_with("a background release failed"));
}
