//! Lanes, templates and pools through the Rust client.

use std::time::Duration;

use futures::future::join_all;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::config::{LimitConfig, ResourceConfig};
use ratequeue_api::resource::Kind;
use ratequeue_api::{
    AcquireOptions, ErrorCode, LeaseDetail, Problem, ReleaseRequest, ResourceDetail, TemplateConfig,
};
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
    let mut options = AcquireOptions::default();
    (options.lane, options.wait_ms) = (Some("batch".to_owned()), 30_000);

    let both = ["1", "2"].map(|key| client.hold_any(&pool, &options, key, |_| ()));
    let mut held: Vec<_> = join_all(both).await.into_iter().map(Result::unwrap).collect();
    held.sort_by_key(|held| held.lease().resource.clone());
    assert_eq!([&held[0].lease().resource, &held[1].lease().resource], pool);

    // Once the third request is queued, its callback drops the lease of `b`, which releases it.
    let mut b = held.pop();
    let third = client.acquire_any(&pool, &options, "3", |_| drop(b.take())).await.unwrap();
    let third: LeaseDetail = client.lease_as(&third.id).await.unwrap();
    assert_eq!((third.resource.as_str(), third.lane.as_deref()), ("b", Some("batch")));
}

#[tokio::test]
async fn a_template_is_created_used_and_deleted() {
    let node = InProcessNode::start().await;
    let client = client(&node);
    let mut resource = ResourceConfig::default();
    resource.limits.insert("slots".to_owned(), LimitConfig::new(Kind::Concurrency, 1));
    let template = TemplateConfig::new("user/*", resource);

    // The template's name has a slash, which the client must encode in the path.
    assert_eq!(client.template("a/b").await.unwrap(), None);
    assert_eq!(client.create_template("a/b", &template).await.unwrap().pattern, "user/*");
    let again = client.create_template("a/b", &template).await.unwrap_err();
    assert_eq!(again.code(), Some(ErrorCode::VersionConflict));
    let patch = json!({"limits": {"slots": {"quota": 2}}});
    assert_eq!(client.patch_template("a/b", &patch).await.unwrap().limits["slots"].quota, 2);

    let held = client.hold_with("user/1", &AcquireOptions::default(), "k", |_| ()).await.unwrap();
    let instances = client.resources_matching::<ResourceDetail>(None, Some("a/b"), 10, None).await;
    assert_eq!(instances.unwrap().items[0].name, "user/1");
    assert_eq!(client.templates(10, None).await.unwrap().items[0].instances, 1);

    let in_use = client.delete_template("a/b", false).await.unwrap_err();
    assert!(matches!(in_use, ClientError::Problem(p) if p.code_name() == Problem::TEMPLATE_IN_USE));
    held.release(&ReleaseRequest::default()).await.unwrap();
    client.delete_template("a/b", false).await.unwrap();
}
