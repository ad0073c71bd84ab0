//! Lanes, templates and pools through the Rust client.

use std::time::Duration;

use futures::future::join_all;
use ratequeue_api::client::{Client, Report};
use ratequeue_api::config::{Limit, Resource};
use ratequeue_api::resource::Kind;
use ratequeue_api::{AcquireRequest, ErrorCode, TemplateConfig};
use serde_json::json;

use crate::harness::{InProcessNode, concurrency};

fn client(node: &InProcessNode) -> Client {
    Client::new(&node.url(), None, Duration::from_secs(30)).unwrap()
}

#[tokio::test]
async fn a_pool_request_keeps_its_lane_in_a_batch_and_in_the_queue() {
    let node = InProcessNode::start().await;
    node.client.create("a", concurrency(1)).await;
    node.client.create("b", concurrency(1)).await;
    let (client, pool) = (client(&node), ["a", "b"]);
    let mut options = AcquireRequest::default();
    (options.lane, options.wait_ms) = (Some("batch".to_owned()), 30_000);

    let both =
        ["1", "2"].map(|key| client.request_any(&pool).options(options.clone()).key(key).hold());
    let mut held: Vec<_> = join_all(both).await.into_iter().map(Result::unwrap).collect();
    held.sort_by_key(|held| held.detail().resource.clone());
    assert_eq!([&held[0].detail().resource, &held[1].detail().resource], pool);

    // Once the third request is queued, its callback drops the lease of `b`, which releases it.
    let mut b = held.pop();
    let mut acquisition = client.request_any(&pool).options(options).key("3").start();
    let granted = acquisition.hold(|_| drop(b.take())).await.unwrap();
    let third = client.lease(&granted.detail().id).await.unwrap();
    assert_eq!((third.resource.as_str(), third.lane.as_deref()), ("b", Some("batch")));
}

#[tokio::test]
async fn a_template_is_created_used_and_deleted() {
    let node = InProcessNode::start().await;
    let client = client(&node);
    let mut resource = Resource::default();
    resource.limits.insert("slots".to_owned(), Limit::new(Kind::Concurrency, 1));
    let template = TemplateConfig::new(Some("user/*".to_owned()), resource);

    // The template's name has a slash, which the client must encode in the path.
    assert_eq!(client.template("a/b").await.unwrap(), None);
    assert_eq!(client.create_template("a/b", &template).await.unwrap().pattern.unwrap(), "user/*");
    let again = client.create_template("a/b", &template).await.unwrap_err();
    assert_eq!(again.code(), Some(ErrorCode::VersionConflict));
    let patch = json!({"limits": {"slots": {"quota": 2}}});
    assert_eq!(client.patch_template("a/b", &patch).await.unwrap().limits["slots"].quota, 2);

    let held = client.request("user/1").key("k").hold().await.unwrap();
    let instances = client.resources_matching(None, Some("a/b"), 10, None).await;
    assert_eq!(instances.unwrap().items[0].name, "user/1");
    assert_eq!(client.templates(10, None).await.unwrap().items[0].instances, 1);

    let in_use = client.delete_template("a/b", false).await.unwrap_err();
    assert_eq!(in_use.code(), Some(ErrorCode::TemplateInUse));
    held.release_with(&Report::default()).await.unwrap();
    client.delete_template("a/b", false).await.unwrap();
}
