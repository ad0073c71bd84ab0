//! The scopes that adding or removing a budget, or changing its prices, needs.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::Node;
use crate::harness::billing::cap;

const RESOURCE: &str = "/v1/resources/team:r";
const TEMPLATE: &str = "/v1/templates/team";
const TENANT: &str = "tenant:{lane}";

fn resource(budgets: &[&str]) -> Value {
    json!({"limits": cap(10, "one"), "budgets": budgets})
}

fn template(pattern: &str, budgets: &[&str]) -> Value {
    json!({"match": pattern, "limits": cap(10, "one"), "budgets": budgets})
}

#[tokio::test]
async fn a_key_needs_a_scope_only_for_the_budgets_that_it_changes() {
    let node = Node::with_keys().await;
    // To add or remove a budget, a key needs a scope for every name that the entry can produce.
    // `TENANT` can produce any `tenant:*`, so the scope of `team` is too narrow for it.
    let team = node.client.scoped("resources", &["team:*", "tenant:a*"]).await;
    let team_and_tenants = node.client.scoped("resources", &["team:*", "tenant:*"]).await;
    for (path, with_budget, without_budget) in [
        (RESOURCE, resource(&[TENANT]), resource(&[])),
        (TEMPLATE, template("team:*", &[TENANT]), template("team:*", &[])),
    ] {
        team.put(path, with_budget.clone())
            .await
            .problem(403, "forbidden")
            .assert_detail(&[TENANT, "`resources`"]);
        let version = team_and_tenants.put(path, with_budget.clone()).await.is(201).u64("version");
        team.put(path, without_budget).await.is(403);
        // These patches remove the budget, make it a shadow budget, and add one outside the scope.
        for patch in [
            json!({"budgets": null}),
            json!({"budgets": [], "shadow_budgets": [TENANT]}),
            json!({"shadow_budgets": ["tenant:b"]}),
        ] {
            team.patch(path, patch).await.is(403);
        }
        // `team` may keep the budget, and add others within its scope. The second patch is a retry.
        assert_eq!(team.put(path, with_budget).await.is(200).u64("version"), version);
        for _ in 0..2 {
            let patch = json!({"budgets": ["tenant:a{lane}", TENANT, "tenant:acme"]});
            let patched =
                team.request(Method::PATCH, path, &[("Idempotency-Key", path)], Some(patch)).await;
            assert_eq!(patched.is(200).u64("version"), version + 1);
        }
        // `team` could create the definition again without its budget.
        team.delete(path).await.problem(403, "forbidden").assert_detail(&[TENANT]);
        team_and_tenants.patch(path, json!({"budgets": ["tenant:acme"]})).await.is(200);
        team.delete(path).await.is(204);
    }
}

#[tokio::test]
async fn an_override_or_a_narrower_template_cannot_bypass_a_budget() {
    let node = Node::with_keys().await;
    let (admin, team) = (&node.client, node.client.scoped("resources", &["team:*"]).await);
    admin.define("tenants", template("tenant:*", &[])).await;
    admin.define("team", template("team:*", &[TENANT])).await;
    // This acquire creates the instance `team:r`, and needs no scope for the budget.
    admin.scoped("acquire", &["team:*"]).await.granted("team:r", json!({"lane": "acme"})).await;

    team.put("/v1/templates/narrow", template("team:n*", &[])).await.is(403);
    team.put("/v1/templates/narrow", template("team:n*", &[TENANT])).await.is(201);
    // An override must keep the template's budget, whether or not the instance exists yet.
    for path in [RESOURCE, "/v1/resources/team:unused"] {
        team.put(path, resource(&[])).await.is(403);
        team.patch(path, json!({"budgets": null})).await.is(403);
        team.patch(path, json!({"usage_days": 1})).await.is(200);
        team.delete(path).await.is(204);
    }
    // After a deletion, the template `team` would apply again, which would drop the budget `extra`.
    for path in [RESOURCE, "/v1/templates/narrow"] {
        admin.patch(path, json!({"budgets": [TENANT, "extra"]})).await.is(200);
        team.delete(path).await.is(403).assert_detail(&["extra"]);
    }
}

#[tokio::test]
async fn a_put_cannot_drop_a_budget_that_is_added_at_the_same_time() {
    let node = Node::with_keys().await;
    let (admin, team) = (&node.client, node.client.scoped("resources", &["team:*"]).await);
    for _ in 0..20 {
        assert!(admin.put(RESOURCE, resource(&[])).await.is_success());
        // If the put of `team` is first, the administrator's replaces it. Otherwise it is rejected.
        tokio::join!(admin.put(RESOURCE, resource(&[TENANT])), team.put(RESOURCE, resource(&[])));
        assert_eq!(admin.get(RESOURCE).await.body["budgets"], json!([TENANT]));
    }
}

#[tokio::test]
async fn a_plan_does_not_reach_beyond_the_scope_of_a_key() {
    let node = Node::with_keys().await;
    let (admin, team) =
        (&node.client, node.client.scoped("resources", &["team:*", "mine:*"]).await);
    admin.define("team", template("team:*", &[TENANT])).await;
    admin.define("secret", template("secret:*", &[TENANT])).await;
    admin.define("mine", json!({"match": "mine:*", "limits": cap(10, "one")})).await;
    team.patch(RESOURCE, json!({"plan": "secret"})).await.is(422);

    // The key's own template cannot take a budget from its member, or change a foreign one.
    team.patch(RESOURCE, json!({"plan": "mine"})).await.is(200);
    team.patch("/v1/templates/mine", json!({"budgets": null})).await.is(403);
    team.patch("/v1/templates/mine", json!({"usage_days": 1})).await.is(200);
    admin.patch("/v1/resources/secret:x", json!({"plan": "mine"})).await.is(200);
    let foreign = team.patch("/v1/templates/mine", json!({"usage_days": 2})).await;
    assert!(!foreign.is(409).text.contains("secret:x"), "{}", foreign.text);
}

#[tokio::test]
async fn changing_prices_needs_the_scope_of_the_budgets() {
    let node = Node::with_keys().await;
    let (admin, team) = (&node.client, node.client.scoped("resources", &["team:*"]).await);
    let owner = admin.scoped("resources", &["team:*", "tenant:*"]).await;
    let priced = |pattern: &str, price: u64| json!({"match": pattern, "limits": cap(10, "one"), "budgets": [TENANT], "prices": {"one": price}});
    let free = || json!({"prices": {"one": 0}});
    admin.define("team", priced("team:*", 5_000)).await;
    admin.define("cheap", json!({"limits": cap(10, "one"), "match": "team:cheap:*"})).await;
    admin.patch("/v1/templates/cheap", free()).await.is(200);

    for path in [TEMPLATE, RESOURCE] {
        team.patch(path, free()).await.problem(403, "forbidden").assert_detail(&[TENANT, "prices"]);
        team.patch(path, json!({"prices": null})).await.is(403);
    }
    team.put(TEMPLATE, priced("team:*", 0)).await.is(403);
    team.put("/v1/templates/narrow", priced("team:n*", 0)).await.is(403);
    team.patch(RESOURCE, json!({"plan": "cheap"})).await.is(403);
    // The same prices may be repeated.
    team.put(TEMPLATE, priced("team:*", 5_000)).await.is(200);
    team.patch(RESOURCE, json!({"prices": {"one": 5_000}})).await.is(200);

    // After a deletion, the lower price of the template would apply.
    owner.patch(RESOURCE, json!({"prices": {"one": 9_000}})).await.is(200);
    team.delete(RESOURCE).await.is(403);
    owner.delete(RESOURCE).await.is(204);
}

#[tokio::test]
async fn a_template_cannot_reprice_the_budget_of_a_name_that_follows_it() {
    for (follower, definition) in [
        (RESOURCE, json!({"budgets": [TENANT]})),
        ("/v1/templates/nested", json!({"match": "team:n*", "shadow_budgets": [TENANT]})),
        ("/v1/resources/other", json!({"plan": "team", "budgets": [TENANT]})),
    ] {
        let node = Node::with_keys().await;
        let admin = &node.client;
        let team = admin.scoped("resources", &["team:*", "other"]).await;
        let price = |price: u64| json!({"prices": {"one": price}});
        admin.define("team", template("team:*", &[])).await;
        // Without a budget, the prices are the team's own affair.
        team.patch(TEMPLATE, price(5_000)).await.is(200);

        admin.put(follower, definition).await.is(201);
        team.patch(TEMPLATE, price(0)).await.problem(403, "forbidden").assert_detail(&[TENANT]);
        team.patch(TEMPLATE, json!({"usage_days": 1})).await.is(200);
        admin.patch(follower, price(7_000)).await.is(200);
        team.patch(TEMPLATE, price(0)).await.is(200);
    }
}
