//! Definitions that follow templates and plans, and changes that would discard usage.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Client, Node, concurrency};

const TENANTS: &str = "/v1/templates/tenants";
const MODELS: &str = "/v1/templates/models";
const ACME: &str = "/v1/resources/tenant:acme";
const MODEL: &str = "/v1/resources/model:a";
const UNIT: u64 = 1_000_000;

/// A cap of whole units of currency.
fn cap(name: &str, units: u64, period: &str) -> Value {
    json!({name: {"kind": "rate", "quota": units * UNIT, "period": period, "cost": "spend"}})
}

fn billing() -> Value {
    json!({"prices": {"one": UNIT * UNIT}, "budgets": ["tenant:{lane}"]})
}

/// Starts a node whose tenants may spend 10.00 a month, with a template of models that bills nothing.
async fn node() -> Node {
    let node = Node::start().await;
    let tenants = json!({"match": "tenant:*", "limits": cap("monthly", 10, "month")});
    node.client.define("tenants", tenants).await;
    node.client.define("models", json!({"match": "model:*", "limits": concurrency(100)})).await;
    node
}

/// Like [`node`], with requests that cost 1.00, of which `acme` has made four.
async fn node_with_spend() -> Node {
    let node = node().await;
    node.client.patch(MODELS, billing()).await.is(200);
    assert_eq!(spend(&node.client, 4).await, 4);
    node
}

/// Counts the grants among some requests of `acme`.
async fn spend(client: &Client, requests: usize) -> usize {
    let mut granted = 0;
    for _ in 0..requests {
        granted +=
            usize::from(client.acquire("model:a", json!({"lane": "acme"})).await.is_success());
    }
    granted
}

#[tokio::test]
async fn a_name_gets_the_budgets_that_its_template_gains_later() {
    let quota = json!({"limits": {"slots": {"quota": 50}}});
    let narrower = json!({"match": "model:a*", "limits": concurrency(50)});
    for (method, path, body) in [
        (Method::PATCH, MODEL, quota),
        (Method::PUT, MODEL, json!({"limits": concurrency(50)})),
        (Method::PUT, "/v1/templates/narrower", narrower),
    ] {
        let node = node().await;
        let client = &node.client;
        assert!(client.request(method, path, &[], Some(body)).await.is_success());
        client.patch(MODELS, billing()).await.is(200);
        assert_eq!(spend(client, 20).await, 10, "{path}");
        let model = client.get(MODEL).await.body;
        assert_eq!(
            (&model["limits"]["slots"]["quota"], &model["usage_days"]),
            (&json!(50), &json!(35))
        );
    }
}

#[tokio::test]
async fn a_put_keeps_what_it_omits_unless_it_replaces_or_empties_it() {
    let node = node().await;
    let (client, path) = (&node.client, "/v1/resources/plain");
    let limits = json!({"limits": concurrency(1)});
    client.put(path, limits.clone()).await.is(201);
    client.patch(path, billing()).await.is(200);
    assert_eq!(client.put(path, limits.clone()).await.body["budgets"], billing()["budgets"]);

    let emptied = client.put(path, json!({"limits": concurrency(1), "budgets": []})).await.body;
    assert_eq!((&emptied["budgets"], &emptied["prices"]), (&json!([]), &billing()["prices"]));
    assert_eq!(client.put(&format!("{path}?replace=true"), limits).await.body["prices"], json!({}));
    client.put(path, json!({})).await.problem(422, "invalid-resource").assert_detail(&["limits"]);
}

#[tokio::test]
async fn a_read_names_the_own_fields_and_can_be_put_back() {
    let node = node_with_spend().await;
    let client = &node.client;
    let read = client.patch(MODEL, json!({"limits": {"slots": {"quota": 50}}})).await.body;
    assert_eq!(
        (&read["own"], &read["follows"]),
        (&json!(["limits.slots.quota"]), &json!("models"))
    );

    // An outdated export does not undo the template's change. An edited one takes effect.
    client.patch(MODELS, json!({"usage_days": 90})).await.is(200);
    let mut again = client.put(MODEL, read).await.body;
    assert_eq!((&again["own"], &again["usage_days"]), (&json!(["limits.slots.quota"]), &json!(90)));
    again["usage_days"] = json!(7);
    let edited = client.put(MODEL, again).await.body;
    assert_eq!(edited["own"], json!(["limits.slots.quota", "usage_days"]));

    let returned = client.patch(MODEL, json!({"follow": ["limits.slots.quota"]})).await.body;
    assert_eq!(
        (&returned["own"], &returned["limits"]["slots"]["quota"]),
        (&json!(["usage_days"]), &json!(100))
    );
    client.patch(MODEL, json!({"follow": ["budget"]})).await.is(422).assert_detail(&["budget"]);
}

#[tokio::test]
async fn a_tenant_keeps_its_usage_on_a_plan_and_follows_its_changes() {
    let node = node_with_spend().await;
    let client = &node.client;
    client.patch(ACME, json!({"plan": "pro"})).await.is(422).assert_detail(&["plan is pro"]);
    client.put("/v1/templates/pro", json!({"limits": cap("pro", 12, "month")})).await.is(201);
    assert_eq!(client.patch(ACME, json!({"plan": "pro"})).await.is(200).str("plan"), "pro");
    assert_eq!(spend(client, 20).await, 8);

    let raised = json!({"limits": {"pro": {"quota": 15 * UNIT}}});
    assert_eq!(client.patch("/v1/templates/pro", raised).await.u64("instances"), 1);
    assert_eq!(spend(client, 20).await, 3);
    assert_eq!(
        client.get("/v1/resources?template=pro").await.body["items"][0]["name"],
        "tenant:acme"
    );

    // The member of a deleted plan keeps its cap, and takes no more as its own than that needs.
    client.delete("/v1/templates/pro").await.is(204);
    let acme = client.get(ACME).await.body;
    assert_eq!((acme.get("plan"), &acme["limits"]["pro"]["quota"]), (None, &json!(15 * UNIT)));
    assert_eq!(acme["own"], json!(["limits.monthly", "limits.pro"]));
    assert_eq!(spend(client, 1).await, 0);
}

#[tokio::test]
async fn a_change_that_would_discard_spend_fails_also_as_a_dry_run() {
    let node = node_with_spend().await;
    let client = &node.client;
    let daily = json!({"limits": {"monthly": {"period": "day"}}});
    let weekly = json!({"match": "tenant:*", "limits": cap("weekly", 10, "week")});
    let narrower = json!({"match": "tenant:a*", "limits": concurrency(1)});
    for (method, path, body) in [
        (Method::PATCH, ACME, Some(daily.clone())),
        (Method::PATCH, TENANTS, Some(daily)),
        (Method::PUT, ACME, Some(json!({"limits": cap("daily", 5, "day")}))),
        (Method::PUT, TENANTS, Some(weekly)),
        (Method::PUT, "/v1/templates/narrower", Some(narrower)),
        (Method::DELETE, ACME, None),
        (Method::DELETE, TENANTS, None),
    ] {
        let send = async |query: &str| {
            client.request(method.clone(), &format!("{path}{query}"), &[], body.clone()).await
        };
        for query in ["", "?dry_run=true"] {
            let lost = ["monthly=4.00", "tenant:acme", "discard_usage"];
            send(query).await.problem(409, "usage-would-be-lost").assert_detail(&lost);
        }
        assert!(send("?dry_run=true&discard_usage=true").await.is_success(), "{method} {path}");
    }

    // A new name keeps the counter.
    client
        .put(TENANTS, json!({"match": "tenant:*", "limits": cap("cap", 10, "month")}))
        .await
        .is(200);
    assert_eq!(spend(client, 20).await, 6);
    client.delete(&format!("{ACME}?discard_usage=true")).await.is(204);
    assert_eq!(spend(client, 20).await, 10);
}

#[tokio::test]
async fn an_edited_export_follows_its_template_in_all_that_was_not_edited() {
    let node = node().await;
    let client = &node.client;
    client.patch(MODELS, json!({"limits": {"more": concurrency(7)["slots"]}})).await.is(200);
    let mut model = client.patch(MODEL, json!({"limits": {"slots": {"quota": 50}}})).await.body;
    let mut models = client.get(MODELS).await.body;
    (models["prices"], models["budgets"]) =
        (billing()["prices"].clone(), billing()["budgets"].clone());
    models["limits"]["gained"] = concurrency(99)["slots"].clone();
    assert_eq!(client.put(MODELS, models).await.is(200).body["usage_days"], 35);

    model["limits"]["slots"]["quota"] = json!(60);
    model["limits"].as_object_mut().unwrap().remove("more");
    let model = client.put(MODEL, model).await.body;
    assert_eq!(model["own"], json!(["limits.more", "limits.slots.quota"]));
    assert_eq!(
        (&model["limits"]["gained"]["quota"], &model["usage_days"]),
        (&json!(99), &json!(35))
    );
    assert_eq!(spend(client, 20).await, 10);

    // An edit of one field of a limit leaves its quota to the template.
    let mut tenant = client.patch(ACME, json!({"usage_days": 1})).await.body;
    client.patch(TENANTS, json!({"limits": {"monthly": {"quota": 2 * UNIT}}})).await.is(200);
    tenant["limits"]["monthly"]["true_up"] = json!("none");
    let limit = client.put(ACME, tenant).await.body["limits"]["monthly"].take();
    assert_eq!((&limit["quota"], &limit["true_up"]), (&json!(2 * UNIT), &json!("none")));
}

#[tokio::test]
async fn an_added_budget_leaves_the_others_to_the_template() {
    let node = node().await;
    let client = &node.client;
    client.put("/v1/resources/team", json!({"limits": cap("monthly", 99, "month")})).await.is(201);
    let add = json!({"add_budgets": ["team"], "prices": billing()["prices"]});
    assert_eq!(client.patch(MODEL, add).await.body["own"], json!(["budgets.team", "prices.one"]));
    client.patch(MODELS, billing()).await.is(200);
    assert_eq!(spend(client, 20).await, 10);

    let read = client.get(MODEL).await.body;
    assert_eq!(read["budgets"], json!(["tenant:{lane}", "team"]));
    assert_eq!(client.put(MODEL, read.clone()).await.body["own"], read["own"]);
    let returned = client.patch(MODEL, json!({"follow": ["budgets.team"]})).await.body;
    assert_eq!(returned["budgets"], billing()["budgets"]);
}

#[tokio::test]
async fn a_plan_must_take_effect_and_leave_a_cap() {
    let node = node().await;
    let client = &node.client;
    client.put("/v1/templates/pro", json!({"limits": cap("pro", 12, "month")})).await.is(201);
    client.put(ACME, json!({"limits": cap("own", 500, "month")})).await.is(201);
    let plan = json!({"plan": "pro"});
    client.patch(ACME, plan.clone()).await.is(422).assert_detail(&["--follow limits"]);
    client.put(ACME, plan).await.is(422);
    let joined = client.patch(ACME, json!({"plan": "pro", "follow": ["limits"]})).await.body;
    assert_eq!(joined["limits"]["pro"]["quota"], 12 * UNIT);
    for limits in [concurrency(1), cap("daily", 5, "day")] {
        let put = client.put(ACME, json!({"plan": "pro", "limits": limits})).await;
        put.is(422).assert_detail(&["has the cap pro"]);
    }
    client.put(ACME, json!({"plan": "pro", "limits": cap("own", 50, "month")})).await.is(200);

    let daily = json!({"daily": {"kind": "rate", "quota": 5, "period": "day"}});
    client.put("/v1/templates/trial", json!({"limits": daily})).await.is(201);
    let idle = "/v1/resources/tenant:idle";
    client.patch(idle, json!({"plan": "trial"})).await.is(422).assert_detail(&["cap monthly"]);
    let mut read = client.patch(idle, json!({"plan": "pro"})).await.body;
    read["plan"] = json!("trial");
    client.put(idle, read).await.is(422).assert_detail(&["cap pro"]);
    assert_eq!(client.put(idle, json!({"plan": null})).await.is(200).body.get("plan"), None);
    client.patch(idle, json!({"plan": "trial", "limits": {"monthly": null}})).await.is(200);
}

#[tokio::test]
async fn a_lane_keeps_what_it_has_used_of_a_daily_ceiling() {
    let node = node().await;
    let client = &node.client;
    let models = |lanes: &[&str]| {
        let ceilings = lanes.iter().map(|lane| (lane.to_string(), json!({"max": {"daily": 5}})));
        let daily = json!({"daily": {"kind": "rate", "quota": 99, "window_ms": 86_400_000}});
        json!({"match": "model:*", "limits": daily, "lanes": Value::from_iter(ceilings)})
    };
    client.put(MODELS, models(&["acme", "idle"])).await.is(200);
    assert_eq!(spend(client, 4).await, 4);
    client.put(MODELS, models(&["amce"])).await.is(409).assert_detail(&["lanes.acme.max.daily=4"]);
    client.put(MODELS, models(&["ac*"])).await.is(200);
    client.put(MODELS, models(&[])).await.is(409).assert_detail(&["ac*.max.daily, up to 4"]);
    assert_eq!(spend(client, 4).await, 1);
    let mut plan = models(&[]);
    plan.as_object_mut().unwrap().remove("match");
    client.put("/v1/templates/free", plan).await.is(201);
    client.patch(MODEL, json!({"plan": "free", "lanes": {"other": {"weight": 2}}})).await.is(409);
    client.patch(MODELS, json!({"lanes": {"ac*": null}})).await.is(200);
    assert_eq!(spend(client, 4).await, 4);
}

#[tokio::test]
async fn a_smaller_daily_bucket_must_hold_the_usage() {
    let node = node().await;
    let client = &node.client;
    let daily =
        json!({"kind": "rate", "algorithm": "token_bucket", "quota": 20, "window_ms": 86_400_000});
    client.put(MODELS, json!({"match": "model:*", "limits": {"daily": daily}})).await.is(200);
    assert_eq!(spend(client, 18).await, 18);
    let quota = |n: u64| json!({"limits": {"daily": {"quota": n, "burst": n}}});
    for path in [MODELS, MODEL] {
        client.patch(path, quota(2)).await.is(409).assert_detail(&["daily=14"]);
        client.patch(path, quota(9)).await.is(200);
        client.patch(path, quota(20)).await.is(200);
    }
    assert_eq!(spend(client, 9).await, 2);
}

#[tokio::test]
async fn a_template_cannot_break_an_override() {
    let node = node().await;
    let client = &node.client;
    client.patch(MODEL, json!({"limits": {"slots": {"quota": 50}}})).await.is(200);
    let renamed = json!({"limits": {"slots": null, "permits": concurrency(1)["slots"]}});
    client
        .patch(MODELS, renamed)
        .await
        .problem(409, "template-conflict")
        .assert_detail(&["model:a"]);
}

#[tokio::test]
async fn the_etag_of_a_deleted_definition_never_matches_again() {
    let node = node_with_spend().await;
    let client = &node.client;
    let plain = "/v1/resources/plain";
    let stale = async |path, version: u64| {
        let tag = format!("\"{version}\"");
        client.request(Method::DELETE, path, &[("If-Match", &tag)], None).await.is(412);
    };
    let overridden = client.patch(ACME, json!({"usage_days": 1})).await.u64("version");
    client.delete(ACME).await.is(204);
    for days in 1..5 {
        client.patch(TENANTS, json!({"usage_days": days})).await.is(200);
        stale(ACME, overridden).await;
    }
    let first = client.create("plain", concurrency(1)).await.u64("version");
    client.delete(plain).await.is(204);
    client.create("plain", concurrency(2)).await;
    stale(plain, first).await;
}

#[tokio::test]
async fn a_wait_is_capped_only_by_a_maximum_that_someone_has_set() {
    let node = Node::start().await;
    let client = &node.client;
    // `fail_fast` shows how long a request would wait: the next grant is an hour away.
    let hourly = json!({"h": {"kind": "rate", "quota": 1, "window_ms": 3_600_000}});
    client.define("r", json!({"limits": hourly, "queue": {"fail_fast": true}})).await;
    let lease = client.granted("r", json!({})).await;
    client.release(&lease.id()).await;
    let waits = async |wait: Duration| {
        client.acquire("r", json!({"wait_ms": wait.as_millis(), "hold_ms": 0})).await.is_success()
    };
    let (hours, unlimited) = (Duration::from_secs(3 * 3_600), Duration::from_secs(31 * 86_400));
    assert_eq!((waits(unlimited).await, waits(hours).await), (false, true));
    client.patch("/v1/resources/r", json!({"queue": {"max_wait_ms": 600_000}})).await.is(200);
    assert!(!waits(hours).await);
}

#[tokio::test]
async fn a_read_keeps_its_values_under_another_template() {
    let node = node_with_spend().await;
    let client = &node.client;
    client.define("trials", json!({"match": "trial:*", "limits": concurrency(9_000)})).await;
    let read = client.patch(MODEL, json!({"usage_days": 7})).await.body;
    let copy = client.put("/v1/resources/trial:a", read.clone()).await.body;
    for field in ["limits", "budgets", "prices", "usage_days"] {
        assert_eq!(copy[field], read[field], "{field}");
    }

    // A copy does not remove the cap that the template has gained since the read.
    client.patch(MODELS, json!({"limits": {"gained": concurrency(1)["slots"]}})).await.is(200);
    let copy = client.put("/v1/resources/model:b", read).await.body;
    assert_eq!(copy["limits"]["gained"]["quota"], 1);
}

#[tokio::test]
async fn a_template_cannot_take_the_pace_from_a_bucket_that_needs_it() {
    let node = node().await;
    let client = &node.client;
    let off = json!({"feedback": {"adaptive": false}});
    client.patch(MODELS, json!({"feedback": {"adaptive": true}})).await.is(200);
    let bucket =
        json!({"kind": "rate", "algorithm": "token_bucket", "quota": 60, "window_ms": 60_000});
    client.patch(MODEL, json!({"limits": {"rpm": bucket}})).await.is(200);
    client.patch(MODELS, off.clone()).await.is(409).assert_detail(&["model:a", "twice"]);
    assert_eq!(
        client.patch(MODEL, off.clone()).await.body["limits"]["rpm"]["algorithm"],
        "sliding_window"
    );
    client.patch(MODELS, off).await.is(200);
}
