//! The setting `regional_copies`, on one node. It lets each region keep its own count (a copy) of a
//! global budget, so that the region's resources can charge that budget.

use serde_json::{Value, json};

use crate::harness::{Node, concurrency, eventually};

/// Returns one limit, `cap`, with this quota per calendar month.
fn monthly(quota: u64) -> Value {
    json!({"cap": {"kind": "rate", "quota": quota, "period": "month"}})
}

#[tokio::test]
async fn an_invalid_combination_names_the_field_and_changes_nothing() {
    let node = Node::start().await;
    let client = &node.client;
    let window = json!({"cap": {"kind": "rate", "quota": 9, "window_ms": 1_000}});
    // Each case is a setting that conflicts with `regional_copies`, and a part of the error.
    for (change, reason) in [
        (json!({"placement": "local"}), "needs the placement global"),
        (json!({"limits": window}), "the limit cap has no period"),
        (json!({"limits": concurrency(1)}), "needs calendar limits"),
        (json!({"grants": "fast"}), "fast grants"),
        (json!({"budgets": ["other"]}), "budgets of their own"),
        (json!({"lanes": {"a": {"weight": 2}}}), "lane settings"),
        (json!({"feedback": {"adaptive": true}}), "feedback.adaptive"),
    ] {
        let mut body = json!({"placement": "global", "limits": monthly(9)});
        body.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let plain = body.clone();
        body["regional_copies"] = true.into();
        let expected = ["regional_copies", reason];
        client.put("/v1/resources/b", body).await.is(422).assert_detail(&expected);
        client.get("/v1/resources/b").await.is(404);

        // The definition is valid without `regional_copies`, but a patch cannot add that setting.
        let version = client.put("/v1/resources/b", plain).await.is(201).u64("version");
        let patch = client.patch("/v1/resources/b", json!({"regional_copies": true})).await;
        patch.is(422).assert_detail(&expected);
        assert_eq!(client.get("/v1/resources/b").await.body["version"], version);
        client.delete("/v1/resources/b").await.is(204);
    }
}

#[tokio::test]
async fn the_setting_can_be_added_to_a_budget_in_use_and_warns_when_it_is_missing() {
    let node = Node::start().await;
    let client = &node.client;
    let plain = json!({"placement": "global", "limits": monthly(10)});
    let created = client.put("/v1/resources/b", plain.clone()).await;
    assert_eq!(created.is(201).body["regional_copies"], false);
    client.granted("b", json!({"load": 6})).await;
    // The regional resource `m` cannot use the global budget `b` until `b` has regional copies.
    let model = json!({"limits": concurrency(9), "budgets": ["b"]});
    let warned = client.put("/v1/resources/m", model.clone()).await;
    assert!(warned.text.contains("does not have regional_copies"), "{}", warned.text);
    client
        .acquire("m", json!({}))
        .await
        .is(404)
        .assert_detail(&["b is global and does not have regional_copies"]);

    let patched = client.patch("/v1/resources/b", json!({"regional_copies": true})).await;
    assert_eq!(patched.is(200).body["regional_copies"], true);
    assert_eq!(client.put("/v1/resources/m", model).await.body["warnings"], Value::Null);
    // The earlier usage of 6 still counts, so 4 of 10 are left. The batch's first item takes them,
    // and the budget rejects its second item.
    client.acquire("m", json!({"load": 5})).await.is(429);
    let batch = json!({"items": [{"resource": "m", "load": 4}, {"resource": "m", "load": 1}]});
    let items = client.post("/v1/acquire:batch", batch).await.body["items"].clone();
    assert_eq!((&items[0]["state"], &items[1]["budget"]), (&json!("held"), &json!("b")));
    let is_reported = async || {
        let usage = client.get("/v1/resources/b/usage").await.body;
        (usage["limits"]["cap"]["used"] == 10 && usage["regional_copies"] == true).then_some(())
    };
    eventually("the region has reported its usage", is_reported).await;

    assert_eq!(client.put("/v1/resources/b", plain).await.body["regional_copies"], true);
}
