//! A region without the global group reads a budget's usage from its copy.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::copies::{await_spend, cli, request, with_tenants};
use crate::cluster::{GLOBAL, assert_failure, assert_success};
use crate::harness::{Client, concurrency, eventually};

/// Returns the used units, the cap and the mark of a tenant's usage.
async fn usage(client: &Client, tenant: &str) -> Value {
    let response = client.get(&format!("/v1/resources/tenant:{tenant}/usage")).await;
    let (body, limit) = (&response.is(200).body, &response.body["limits"]["spend_per_month"]);
    let units = |field: &str| limit[field].as_u64().unwrap() / 1_000_000;
    assert!(body["resets_in_ms"]["spend_per_month"].as_u64() > Some(0), "{body}");
    json!([units("used"), units("quota"), body["stale"]])
}

#[tokio::test]
async fn an_isolated_region_reports_the_usage_that_it_enforces() {
    simulate!();
    let mut cluster = with_tenants().await;
    let ap = cluster.at(3).clone();
    cluster.at(1).create_in("plain", GLOBAL, concurrency(1)).await;
    // The copy of `acme` in AP misses the second request and the new cap. `globex` has no copy there.
    request(&ap, "ap").await.is(200);
    await_spend(&ap, 1).await;
    cluster.at(1).granted("eu", json!({"lane": "globex"})).await;
    request(cluster.at(1), "eu").await.is(200);
    await_spend(&ap, 2).await;
    assert_success(&cli(&cluster, 1, "resource set tenant:acme --spend 4/month").await);
    assert_eq!(usage(&ap, "acme").await, json!([2, 4, null]));

    for node in [1, 2] {
        cluster.node_mut(node).kill().await;
    }
    assert_eq!(usage(&ap, "acme").await, json!([2, 4, true]));
    assert_eq!(usage(&ap, "globex").await, json!([1, 10, true]));
    assert_eq!(usage(&ap, "newcomer").await, json!([0, 10, true]));
    for used in [3, 4] {
        request(&ap, "ap").await.is(200);
        assert_eq!(usage(&ap, "acme").await, json!([used, 4, true]));
    }
    request(&ap, "ap").await.is(429);

    for name in ["plain", "absent"] {
        ap.get(&format!("/v1/resources/{name}/usage")).await.problem(503, "no-quorum");
    }
    let shown = assert_success(&cli(&cluster, 3, "resource usage tenant:acme").await);
    assert!(shown.contains("4.00") && shown.contains("\nstale: "), "{shown}");
    let copied = cli(&cluster, 3, "resource copy-usage tenant:acme tenant:other").await;
    assert_failure(&copied, 1, &["is stale"]);

    for node in [1, 2] {
        cluster.node_mut(node).start().await;
    }
    let is_current = async || (usage(&ap, "acme").await == json!([4, 4, null])).then_some(());
    eventually("the read is linearizable again", is_current).await;
}
