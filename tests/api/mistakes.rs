//! Warnings and errors for mistaken changes of tenants.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::Node;

fn cap(quota: u64) -> Value {
    json!({"spend_per_month": {"kind": "rate", "quota": quota, "period": "month", "cost": "spend"}})
}

async fn with_tenants(node: Node) -> Node {
    let template = json!({"match": "tenant:*", "limits": cap(100_000_000)});
    node.client.define("tenants", template).await.warns(&[]);
    node
}

#[tokio::test]
async fn a_change_creates_its_instance_because_programs_pass_exact_ids() {
    let node = with_tenants(Node::start().await).await;
    let client = &node.client;
    let changes = [
        (Method::POST, "/pause", json!({})),
        (Method::POST, "/resume", json!({})),
        (Method::POST, "/usage", json!({"used": {"spend_per_month": 5_000_000}})),
        (Method::PATCH, "", json!({"limits": {"spend_per_month": {"quota": 500_000_000}}})),
    ];
    for (nth, (method, route, body)) in changes.into_iter().enumerate() {
        let change = async |name: &str| {
            let path = format!("/v1/resources/{name}{route}");
            client.request(method.clone(), &path, &[], Some(body.clone())).await
        };
        let name = format!("tenant:new{nth}");
        change(&name).await.warns(&[]);
        client.get(&format!("/v1/resources/{name}")).await.is(200);
    }
    client.define("tenant:new", json!({"limits": cap(500_000_000)})).await.warns(&[]);
}

#[tokio::test]
async fn a_pattern_or_the_name_of_a_template_leads_to_the_template_commands() {
    let node = with_tenants(Node::with_keys().await).await;
    let client = &node.client;
    let pattern = client.put("/v1/resources/openai%2F*", json!({"limits": cap(1)})).await;
    pattern.problem(400, "bad-request").assert_detail(&["ratequeue template create"]);

    let path = "/v1/resources/tenants";
    for response in [
        client.get(path).await,
        client.patch(path, json!({})).await,
        client.post_idempotent(&format!("{path}/pause"), "k", json!({})).await,
        client.delete(path).await,
        client.acquire("tenants", json!({})).await,
    ] {
        response.problem(404, "resource-not-found").assert_detail(&["`ratequeue template`"]);
    }
    let outsider = client.scoped("read", &["tenants"]).await;
    for response in [outsider.get(path).await, client.get("/v1/resources/absent").await] {
        assert!(!response.problem(404, "resource-not-found").text.contains("template"));
    }
}

#[tokio::test]
async fn a_limit_on_requests_needs_the_cost_one() {
    let node = Node::start().await;
    let with_cost = |cost| json!({"limits": {"rpm": {"kind": "rate", "quota": 2, "window_ms": 60_000, "cost": cost}}});
    let rejected = node.client.put("/v1/resources/r", with_cost("requests")).await;
    assert!(rejected.is(400).str("detail").contains("must be one"), "{}", rejected.text);
    node.client.put("/v1/resources/r", with_cost("one")).await.is(201);
    node.client.patch("/v1/resources/r", with_cost("request")).await.is(400);
}
