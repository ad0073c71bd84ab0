//! A global budget with `regional_copies` caps a tenant across all regions. Each region grants from
//! its own copy of the budget, and reports its spend to the global group afterwards.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::{AP, EU, US, local_regions};
use crate::backup::restore_from_new_backup;
use crate::cluster::{Cluster, GLOBAL, assert_failure, assert_success};
use crate::harness::{ApiResponse, Client, concurrency, eventually, run};

/// The example from docs/regions.md, adapted so that a request costs 1.00 and a tenant may spend
/// 10.00 per month. The price is per million requests.
pub const TENANTS_YAML: &str = "
x-model: &model {concurrency: 100, price: {one: 1000000}, budgets: ['tenant:{lane}'], usage_days: 2}
templates:
  tenants: {match: 'tenant:*', spend: 10/month, placement: global, regional_copies: true}
resources:
  eu: {<<: *model, placement: eu-west-1}
  us: {<<: *model, placement: us-east-1}
  ap: {<<: *model, placement: ap-south-1}
";
/// Each region's node id, and the resource that is placed in that region.
const MODELS: [(u64, &str); 3] = [(1, "eu"), (2, "us"), (3, "ap")];

pub async fn cli(cluster: &Cluster, node: u64, args: &str) -> std::process::Output {
    let urls = cluster.urls([node]);
    run(&[args.split(' ').collect(), vec!["--url", &urls]].concat(), &[]).await
}

/// Starts three regions with one node each, and applies [`TENANTS_YAML`].
pub async fn with_tenants() -> Cluster {
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    for (node, _) in MODELS {
        let is_raised = async || cluster.at(node).is_at_max_level().await.then_some(());
        eventually("the feature level is raised", is_raised).await;
    }
    let file = cluster.file.with_file_name("tenants.yaml");
    std::fs::write(&file, TENANTS_YAML).unwrap();
    let applied = cli(&cluster, 1, &format!("resource apply {}", file.display())).await;
    assert_success(&applied);
    // The CLI must not warn that a resource cannot use its budget in another region.
    assert!(!crate::cluster::stderr(&applied).contains("Budget"), "{applied:?}");
    cluster
}

/// Acquires and releases once for `acme`.
pub async fn request(client: &Client, model: &str) -> ApiResponse {
    let response = client.acquire(model, json!({"lane": "acme", "wait_ms": 0})).await;
    if response.is_success() {
        client.release(&response.id()).await;
    }
    response
}

/// Waits until the global budget of `acme` shows a spend of `units` currency units.
pub async fn await_spend(client: &Client, units: u64) {
    let is_counted = async || {
        let usage = client.get("/v1/resources/tenant:acme/usage").await.body;
        let is_current = usage["stale"] != true;
        (is_current && usage["limits"]["spend_per_month"]["used"] == units * 1_000_000)
            .then_some(())
    };
    eventually("the global budget has the spend", is_counted).await;
}

/// Waits until the global group has confirmed every region's last report. Until then, a region's
/// copy of the budget may not include the spend of the other regions.
async fn await_reports(client: &Client) {
    let is_confirmed = async || {
        let reports = client.get("/v1/cluster/reports").await.body;
        reports["items"].as_array().unwrap().iter().all(|it| it["age_ms"] == 0).then_some(())
    };
    eventually("all reports are confirmed", is_confirmed).await;
}

#[tokio::test]
async fn a_tenant_has_one_cap_and_one_view_in_all_regions() {
    simulate!();
    let cluster = with_tenants().await;
    for (node, model) in MODELS.into_iter().cycle().take(10) {
        request(cluster.at(node), model).await.is(200);
    }
    for (node, model) in MODELS {
        await_spend(cluster.at(node), 10).await;
        await_reports(cluster.at(node)).await;
        assert_eq!(request(cluster.at(node), model).await.is(429).body["budget"], "tenant:acme");
    }
    let listed = cluster.at(2).get("/v1/resources?prefix=tenant:").await.body;
    let placements: Vec<&Value> =
        listed["items"].as_array().unwrap().iter().map(|it| &it["placement"]).collect();
    assert_eq!(placements, [GLOBAL]);
    for (node, _) in MODELS {
        let stats = cluster.at(node).get("/v1/templates/tenants/stats").await.body;
        let found =
            json!([stats["scanned"], stats["fullest"][0]["name"], stats["fullest"][0]["used"]]);
        assert_eq!(found, json!([1, "tenant:acme", 10_000_000]));
    }
    // The template of another region is scanned there.
    let users = json!({"match": "user:*", "placement": US, "limits": concurrency(1)});
    cluster.at(2).define("users", users).await;
    cluster.at(2).granted("user:ann", json!({})).await;
    let stats = cluster.at(1).get("/v1/templates/users/stats").await;
    assert_eq!(stats.is(200).body["fullest"][0]["name"], "user:ann");

    for command in ["resource usage tenant:acme", "usage --lane acme"] {
        let has_all = async || {
            let output = assert_success(&cli(&cluster, 2, command).await);
            assert!(output.contains("spend_per_month") && !output.contains("overdue"), "{output}");
            output.contains("rejected in all regions in the last hour: 3\n").then_some(())
        };
        eventually("the rejections of all regions are shown", has_all).await;
    }

    // Raising the cap by 1.00 allows exactly one more request.
    assert_success(&cli(&cluster, 1, "resource set tenant:acme --spend 11/month").await);
    await_spend(cluster.at(3), 10).await;
    request(cluster.at(3), "ap").await.is(200);
    request(cluster.at(3), "ap").await.is(429);
}

#[tokio::test]
async fn an_isolated_region_grants_the_rest_of_the_budget_and_reports_it_later() {
    simulate!();
    let mut cluster = with_tenants().await;
    request(cluster.at(1), "eu").await.is(200);
    await_spend(cluster.at(3), 1).await;
    for node in [1, 2] {
        cluster.node_mut(node).kill().await;
    }

    // The AP region grants the remaining 9.00, and keeps its count across a crash halfway.
    for nth in 0..9 {
        request(cluster.at(3), "ap").await.is(200);
        if nth == 4 {
            cluster.node_mut(3).kill().await;
            cluster.node_mut(3).start().await;
            let is_serving = async || {
                cluster.node(3).try_get("/v1/resources/ap").await.filter(ApiResponse::is_success)
            };
            eventually("the region serves requests again", is_serving).await;
        }
    }
    request(cluster.at(3), "ap").await.is(429);
    // Another tenant is still served.
    cluster.at(3).granted("ap", json!({"lane": "newcomer"})).await;
    let reports = cluster.at(3).get("/v1/cluster/reports").await.body;
    assert_eq!(reports["items"][1], json!({"region": EU, "age_ms": null, "overdue": true}));

    for node in [1, 2] {
        cluster.node_mut(node).start().await;
    }
    await_spend(cluster.at(3), 10).await;
}

#[tokio::test]
async fn a_restored_cluster_keeps_the_spend_and_its_regions_keep_reporting() {
    simulate!();
    let mut cluster = with_tenants().await;
    for (node, model) in MODELS.into_iter().cycle().take(6) {
        request(cluster.at(node), model).await.is(200);
    }
    await_spend(cluster.at(1), 6).await;
    restore_from_new_backup(&mut cluster, "").await;
    for (spend, (node, model)) in (7..=10).zip(MODELS.into_iter().cycle()) {
        request(cluster.at(node), model).await.is(200);
        await_spend(cluster.at(node), spend).await;
    }
    request(cluster.at(1), "eu").await.is(429);
}

#[tokio::test]
async fn a_budget_that_is_added_charges_the_requests_that_are_waiting() {
    simulate!();
    let cluster = with_tenants().await;
    let client = cluster.at(2);
    // The API takes prices in millionths per million requests, so this is 1.00 per request.
    let prices = json!({"one": 1_000_000_000_000_u64});
    let plain = json!({"placement": US, "limits": concurrency(1), "prices": prices});
    client.put("/v1/resources/queue", plain).await.is(201);
    client.granted("queue", json!({})).await;
    let waiter = client.waiting("queue", json!({"lane": "acme"})).await;

    let change = json!({"budgets": ["tenant:{lane}"], "limits": {"slots": {"quota": 2}}});
    client.patch("/v1/resources/queue", change).await.is(200);
    assert_eq!(client.lease(&waiter.id()).await.body["state"], "held");
    await_spend(client, 1).await;
}

#[tokio::test]
async fn the_usage_of_a_tenant_is_deleted_in_every_region_that_responds() {
    simulate!();
    let mut cluster = with_tenants().await;
    for (node, model) in MODELS {
        request(cluster.at(node), model).await.is(200);
    }
    await_spend(cluster.at(1), 3).await;
    // Each of the three regions has one daily and one monthly row.
    let planned = assert_success(&cli(&cluster, 1, "usage delete --lane acme --dry-run").await);
    for line in ["would delete 6 rows", "still has the name: tenant:acme, an instance of tenants"] {
        assert!(planned.contains(line), "{planned}");
    }

    cluster.node_mut(3).kill().await;
    let partial = cli(&cluster, 1, "usage delete --lane acme").await;
    assert_failure(&partial, 1, &[&format!("rows may remain in {AP}")]);
    assert!(crate::cluster::stdout(&partial).contains("deleted 4 rows"), "{partial:?}");
    // Deleting usage does not change the budget.
    await_spend(cluster.at(1), 3).await;
}

#[tokio::test]
async fn a_relayed_decision_reports_the_copy_of_the_deciding_region() {
    simulate!();
    let cluster = with_tenants().await;
    await_spend(cluster.at(2), 0).await;
    let batch = json!({"items": [{"resource": "us", "lane": "acme"}]});
    // The last two requests are rejected.
    for nth in 1..=12_u64 {
        let header = if nth % 2 == 0 {
            json!(request(cluster.at(1), "us").await.header("ratelimit"))
        } else {
            cluster.at(1).post("/v1/acquire:batch", batch.clone()).await.body["items"][0]["ratelimit"].take()
        };
        let left = 10_u64.saturating_sub(nth) * 1_000_000;
        let expected = format!("\"budget:tenant:acme:spend_per_month\";r={left};t=");
        assert!(header.as_str().is_some_and(|it| it.contains(&expected)), "{nth}: {header}");
    }
}

#[tokio::test]
async fn every_change_of_a_budget_names_an_unreachable_region() {
    simulate!();
    let mut cluster = with_tenants().await;
    let warns = async |cluster: &Cluster, command: &str| {
        let output = cli(cluster, 1, command).await;
        assert_success(&output);
        crate::cluster::stderr(&output).contains(&format!("Region {AP} is unreachable"))
    };
    assert!(!warns(&cluster, "resource pause tenant:acme --create").await);
    cluster.node_mut(3).kill().await;
    let is_noticed = async || warns(&cluster, "resource pause tenant:acme").await.then_some(());
    eventually("the pause warns", is_noticed).await;

    let file = cluster.file.with_file_name("plans.yaml");
    std::fs::write(&file, "resources: {'tenant:big': {spend: 99/month}}").unwrap();
    for command in [
        "resource resume tenant:acme",
        "resource set tenant:acme --spend 5/month",
        "resource set-usage tenant:acme spend_per_month=1M",
        "resource delete tenant:acme",
        "resource create tenant:new --spend 5/month",
        &format!("resource apply --dry-run {}", file.display()),
        &format!("resource apply {}", file.display()),
        "template set tenants --spend 5/month",
        "template delete tenants --discard-usage",
    ] {
        assert!(warns(&cluster, command).await, "{command}");
    }
    assert!(!warns(&cluster, "resource pause eu").await);
}
