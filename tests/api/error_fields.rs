//! The fields by which a program tells errors apart.

use serde_json::json;

use crate::harness::{Node, concurrency};

#[tokio::test]
async fn a_mismatch_lists_the_placement_of_every_known_member() {
    let node = Node::start().await;
    let client = &node.client;
    for (name, placement) in [("a", "local"), ("b", "local"), ("c", "global"), ("d", "global")] {
        client.create_in(name, placement, concurrency(1)).await;
    }
    let mixed = client.post("/v1/acquire", json!({"any_of": ["b", "a", "none", "d", "c"]})).await;
    mixed
        .problem(422, "placement-mismatch")
        .assert_detail(&["but b is in local and d is in global"]);
    let placements = json!({"a": "local", "b": "local", "c": "global", "d": "global"});
    assert_eq!(mixed.body["placements"], placements);
}

#[tokio::test]
async fn a_rejected_load_names_its_cause_also_in_a_budget() {
    let node = Node::start().await;
    let client = &node.client;
    let limits =
        json!({"tpm": {"kind": "rate", "quota": 70, "window_ms": 60_000, "cost": "input"}});
    client.create("tokens", limits).await;
    client.define("model", json!({"limits": concurrency(1), "budgets": ["tokens"]})).await;
    for name in ["tokens", "model"] {
        let large = client.acquire(name, json!({"load": {"input": 500}})).await;
        large.problem(422, "load-exceeds-capacity").assert_detail(&["500 of at most 70"]);
        let fields = ["limit", "cost", "capacity"].map(|field| large.body[field].clone());
        assert_eq!(json!(fields), json!(["tpm", 500, 70]));
    }

    client.define("priced", json!({"limits": concurrency(1), "prices": {"input": "1.00"}})).await;
    for name in ["tokens", "model", "priced"] {
        let scalar = client.acquire(name, json!({"load": 1})).await;
        scalar.problem(400, "bad-request").assert_detail(&["as a map"]);
        assert_eq!(scalar.str("field"), "load");
    }
}

#[tokio::test]
async fn a_rejected_report_names_its_part() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let path = format!("/v1/leases/{}/release", client.granted("r", json!({})).await.id());
    for (report, field) in [
        (json!({"observed": {"gone": {"remaining": 1}}}), "observed"),
        (json!({"observed": {"r": {"remaining": 1, "limit": 0}}}), "observed"),
        (json!({"observed": {"No name": {"remaining": 1}}}), "observed"),
        (json!({"billed": {}}), "billed"),
        (json!({"billed": {"No name": 1}}), "billed"),
        (json!({"billed": {"input": u64::MAX}}), "billed"),
    ] {
        let rejected = client.post(&path, report).await;
        rejected.problem(400, "bad-request");
        assert_eq!(rejected.body["field"], field, "{}", rejected.text);
    }
    assert_eq!(client.post(&path, json!({"used": -1})).await.is(400).body.get("field"), None);
}

#[tokio::test]
async fn a_rejected_change_names_the_field_or_the_other_definition() {
    let node = Node::start().await;
    let client = &node.client;
    client.define("models", json!({"match": "model:*", "limits": concurrency(9)})).await;
    let window = json!({"limits": {"slots": {"window_ms": 1_000}}});
    let invalid = client.patch("/v1/resources/model:a", window).await;
    assert_eq!(invalid.is(422).str("field"), "limits.slots.window_ms");

    client.patch("/v1/resources/model:a", json!({"limits": {"slots": {"quota": 5}}})).await.is(200);
    let renamed = json!({"limits": {"slots": null, "permits": concurrency(1)["slots"]}});
    let conflict = client.patch("/v1/templates/models", renamed).await;
    assert_eq!(conflict.is(409).str("affected"), "model:a");
}
