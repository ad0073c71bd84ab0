//! The billing settings of resources and templates: storing them with a put or a patch, and the
//! errors and warnings that they can cause.

use serde_json::{Map, Value, json};

use crate::harness::billing::{cap, prices};
use crate::harness::{Node, concurrency};

const RESOURCE: &str = "/v1/resources/r";

/// Adds a limit to the settings if they have none, which makes them a complete definition.
fn with_limits(mut settings: Value) -> Value {
    settings.as_object_mut().unwrap().entry("limits").or_insert(cap(100_000, "load"));
    settings
}

#[tokio::test]
async fn settings_round_trip_and_are_reset_by_null() {
    let node = Node::start().await;
    let client = &node.client;
    let settings = json!({
        "budgets": ["b", "a:{lane}"], "shadow_budgets": ["u:{metadata.user}"], "prices": prices(),
        "usage_days": 400, "queue": {"fail_fast": true},
    });
    let fields = ["/budgets", "/shadow_budgets", "/prices", "/usage_days", "/queue/fail_fast"];
    let mut template = settings.clone();
    template["match"] = json!("t:*");
    for (path, body) in [(RESOURCE, &settings), ("/v1/templates/t", &template)] {
        client.put(path, with_limits(body.clone())).await.is(201);
        let round_trip = client.put(path, client.get(path).await.body).await;
        assert_eq!(
            fields.map(|field| round_trip.body.pointer(field)),
            fields.map(|field| settings.pointer(field))
        );

        // A patch replaces the list of budgets, but merges the prices.
        let patch =
            json!({"budgets": ["c"], "prices": {"output": null, "input": 1_250_000, "one": 0}});
        let patched = client.patch(path, patch).await.body;
        assert_eq!(patched["budgets"], json!(["c"]));
        assert_eq!(
            patched["prices"],
            json!({"input": 1_250_000, "one": 0, "cache_read": 1_250_000})
        );

        let nulls = settings.as_object().unwrap().keys().map(|key| (key.clone(), Value::Null));
        let reset = client.patch(path, nulls.collect()).await;
        let defaults = fields.map(|field| reset.is(200).body.pointer(field));
        assert_eq!(json!(defaults), json!([[], [], {}, 0, null]));
    }
}

#[tokio::test]
async fn a_bad_setting_names_its_field_and_changes_nothing() {
    let node = Node::start().await;
    let client = &node.client;
    let before = client.define("r", with_limits(json!({}))).await;
    // One more than the maximum number of prices.
    let many: Map<_, _> = (0..17).map(|n| (format!("d{n}"), json!(1))).collect();
    // Each case is the invalid settings, the status, and a part of the error's detail.
    let mut cases = vec![
        (json!({"budgets": "a"}), 400, "budgets"),
        (json!({"budgets": [1]}), 400, "budgets"),
        (json!({"budgets": ["a", "a"]}), 400, "budgets names a twice"),
        (json!({"budgets": ["a", "b", "c", "d", "e"]}), 400, "budgets"),
        (json!({"prices": [1]}), 400, "prices"),
        (json!({"prices": {"spend": 1}}), 400, "prices.spend"),
        (json!({"prices": {"Input": 1}}), 400, "prices.Input"),
        (json!({"prices": {"input": 2.5}}), 400, "prices.input"),
        (json!({"prices": {"input": -1}}), 400, "prices.input"),
        (json!({"prices": {"input": (1_u64 << 53) + 1}}), 400, "prices.input"),
        (json!({"prices": many}), 400, "prices"),
        (json!({"usage_days": 401}), 400, "usage_days"),
        (json!({"usage_days": "many"}), 400, "usage_days"),
        (json!({"queue": {"fail_fast": "maybe"}}), 400, "queue.fail_fast"),
        (json!({"fail_fast": true}), 400, "fail_fast"),
        // The maximum of four budgets applies to both lists together.
        (json!({"budgets": ["a", "b", "c"], "shadow_budgets": ["d", "e"]}), 422, "shadow_budgets"),
        // A resource with prices cannot limit spend itself. Only its budgets can.
        (json!({"prices": prices(), "limits": cap(5, "spend")}), 422, "prices"),
    ];
    let bad_placeholders = ["a:{user}", "a:{metadata.}", "a:{lane=}", "a:{lane=a b}", "a:{lane"];
    // Without a separator between two placeholders, two tenants could get the same name.
    let ambiguous = ["a:{lane}{metadata.b}", "a:{lane}x{metadata.b}"];
    for entry in [&["", "{lane}", "a:*"][..], &bad_placeholders, &ambiguous].concat() {
        cases.push((json!({"shadow_budgets": ["a", entry]}), 400, "shadow_budgets[1]"));
    }
    for (settings, status, field) in cases {
        let code = if status == 400 { "bad-request" } else { "invalid-resource" };
        client
            .patch(RESOURCE, settings.clone())
            .await
            .problem(status, code)
            .assert_detail(&[field]);
        let mut body = with_limits(settings);
        client.put(RESOURCE, body.clone()).await.problem(status, code).assert_detail(&[field]);
        body["match"] = json!("t:*");
        client.put("/v1/templates/t", body).await.problem(status, code).assert_detail(&[field]);
    }
    assert_eq!(client.get(RESOURCE).await.body, before.body);
}

#[tokio::test]
async fn a_definition_warns_about_budgets_that_cannot_work() {
    let node = Node::start().await;
    let client = &node.client;
    client.define("tenants", json!({"match": "tenant:*", "limits": cap(5, "spend")})).await;
    client.create("team:a", cap(5, "one")).await;
    client.create("slots", concurrency(1)).await;
    client.define("elsewhere", with_limits(json!({"placement": "global"}))).await;
    client.define("r", with_limits(json!({}))).await;

    // Each case is a budget of `r` that cannot work, and a part of the warning. The last one limits
    // spend, but `r` has no prices.
    for (entry, expected) in [
        ("elsewhere", "no resource or template in the placement local"),
        ("user:{lane}", "no resource or template"),
        ("slots", "concurrency"),
        ("r", "itself"),
        ("tenant:{lane}", "template tenants, because it limits spend"),
    ] {
        client.patch(RESOURCE, json!({"budgets": [entry]})).await.warns(&[expected]);
        client
            .put(RESOURCE, with_limits(json!({"budgets": [], "shadow_budgets": [entry]})))
            .await
            .warns(&[expected]);
        client.put(RESOURCE, with_limits(json!({"shadow_budgets": []}))).await.warns(&[]);
    }
    // These budgets all work once `r` has prices.
    let budgets = ["tenant:{lane}", "tenant:all", "tenant:eu:{lane}", "team:{lane}"];
    client
        .put(RESOURCE, with_limits(json!({"budgets": budgets, "prices": prices()})))
        .await
        .warns(&[]);
    // No grant can be fast while the resource has budgets or prices.
    client.patch(RESOURCE, json!({"grants": "fast"})).await.warns(&["budgets or prices"]);
    client.patch(RESOURCE, json!({"budgets": null, "prices": null})).await.warns(&[]);
}

#[tokio::test]
async fn a_change_warns_if_a_spending_cap_can_no_longer_be_a_budget() {
    let node = Node::start().await;
    let client = &node.client;
    client.define("tenants", json!({"match": "tenant:*", "limits": cap(5, "spend")})).await;

    let slots = json!({"limits": concurrency(3)});
    let warning = "tenant:acme limits spend, but cannot be a budget, because it has a concurrency";
    client.patch("/v1/resources/tenant:acme", slots).await.warns(&[warning]);
    let lanes = json!({"lanes": {"a": {"weight": 2}}});
    client.patch("/v1/templates/tenants", lanes).await.warns(&["tenants limits spend"]);
    client.patch("/v1/templates/tenants", json!({"lanes": null})).await.warns(&[]);
}
