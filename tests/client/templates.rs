//! The Rust client's methods for templates.

use std::time::Duration;

use ratequeue_api::client::{Client, Report};
use ratequeue_api::config::{Limit, Resource};
use ratequeue_api::resource::Kind;
use ratequeue_api::{ErrorCode, TemplateConfig};
use serde_json::json;

use crate::harness::Node;

#[tokio::test]
async fn a_template_is_created_used_and_deleted() {
    let node = Node::start().await;
    let client = Client::new(&node.url(), None, Duration::from_secs(30)).unwrap();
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
