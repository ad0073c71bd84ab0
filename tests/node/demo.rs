//! `ratequeue dev --demo`.

use std::fs;

use crate::harness::{Node, Start, TestDir, concurrency, eventually};

#[tokio::test]
async fn the_demo_runs_three_tenants_and_leaves_no_trace() {
    let mut existing = Node::start().await;
    existing.client.create("mine", concurrency(1)).await;
    existing.stop().await;
    let archive_data_dir = || {
        let mut tar = std::process::Command::new("tar");
        tar.args(["-cf", "-", "-C"]).arg(existing.data()).arg(".").output().unwrap().stdout
    };
    let (before, temp_dir) = (archive_data_dir(), TestDir::new());
    assert!(!before.is_empty());

    // The demo must ignore `--data`, and use a directory in `TMPDIR` that it removes when it stops.
    let start = Start::with(&["dev", "--demo"]).data(existing.data());
    let mut demo = start.env("TMPDIR", temp_dir.path().to_str().unwrap()).run().await;
    demo.client.get("/v1/resources/mine").await.is(404);
    eventually("every tenant is served, and some wait", || async {
        let stats = demo.client.get("/v1/resources/demo%2Fllm/stats").await.body;
        let is_served = |lane: &str| stats["lanes"][lane]["granted"].as_u64() > Some(0);
        let has_queue = stats["queue_depth"].as_u64() > Some(0);
        (["chat", "search", "batch"].into_iter().all(is_served) && has_queue).then_some(())
    })
    .await;

    eventually("a tenant has a budget and daily spend", || async {
        let rows = demo.client.get("/v1/usage?lane=chat").await.body;
        let has_budget = demo.client.get("/v1/resources/tenant:chat").await.is_success();
        (has_budget && rows["items"][0]["spend"].as_u64() > Some(0)).then_some(())
    })
    .await;

    let directories = || fs::read_dir(temp_dir.path()).unwrap().count();
    assert_eq!(directories(), 1);
    demo.stop().await;
    assert_eq!(directories(), 0);
    assert!(archive_data_dir() == before, "the existing directory has changed");
}
