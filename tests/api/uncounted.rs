//! Loads of which no limit counts any dimension.

use serde_json::json;

use crate::harness::billing::cap;
use crate::harness::{Node, eventually};

const DETAIL: [&str; 2] = ["any dimension in load (prompt)", "The limits count: output"];

#[tokio::test]
async fn an_uncounted_load_is_rejected_on_every_path() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", cap(1_000_000, "output")).await;
    client.define("fast", json!({"limits": cap(1_000_000, "output"), "grants": "fast"})).await;
    let (load, counted) = (json!({"prompt": 900}), json!({"load": {"output": 1}}));
    client
        .acquire("r", json!({"load": load}))
        .await
        .problem(400, "bad-request")
        .assert_detail(&DETAIL);

    let has_block =
        async || (client.granted("fast", counted.clone()).await.body["fast"] == true).then_some(());
    eventually("a grant is fast", has_block).await;
    client
        .acquire("fast", json!({"load": load}))
        .await
        .problem(400, "bad-request")
        .assert_detail(&DETAIL);

    let pool = json!({"any_of": ["r", "fast"], "load": load});
    client.post("/v1/acquire", pool).await.problem(400, "bad-request").assert_detail(&DETAIL);

    let items = json!({"items": [{"resource": "r", "load": load}, {"resource": "r", "load": {"output": 1}}]});
    let batch = client.post("/v1/acquire:batch", items).await;
    assert!(batch.body["items"][0].to_string().contains(DETAIL[0]), "{}", batch.text);
    assert_eq!(batch.body["items"][1]["state"], "held");
}

#[tokio::test]
async fn the_loads_of_wrapped_requests_without_output_pass() {
    let node = Node::start().await;
    node.client.create("r", cap(1_000, "output_tokens")).await;
    // The clients and the proxy send these for an embedding, and for a request without a prompt.
    for load in [json!({"input": 900, "output": 0}), json!({})] {
        node.client.granted("r", json!({"load": load})).await.warns(&[]);
    }
}
