//! Budgets and bills at feature level 9, and across the rise from it.

use serde_json::{Value, json};

use crate::cluster::{Cluster, assert_success};
use crate::harness::billing::{cap, stable_day};
use crate::harness::{Client, concurrency, eventually, run};
use crate::machine_lock::MachineLock;

const MODEL: &str = "/v1/resources/model";

/// A request costs 1,000, a unit of `input` 1, and one of `output` 10.
fn model(budget: &str) -> Value {
    let prices =
        json!({"one": 1_000_000_000, "input": 1_000_000, "output": 10_000_000, "cache_read": 0});
    json!({"limits": concurrency(9), "budgets": [budget], "prices": prices, "usage_days": 2})
}

/// The node that keeps the cluster at level 9, as one of the previous release would.
const OLD_NODE: u64 = 3;

/// Starts a mixed cluster, in which each tenant may spend 20,000. Node 1 leads.
async fn at_level_9() -> Cluster {
    stable_day().await;
    let mut cluster = Cluster::configured(3);
    cluster.node_mut(OLD_NODE).level_max = Some(9);
    cluster.start().await;
    cluster.init().await;
    assert_success(&cluster.cli(&["transfer-leader", "--to", "1"]).await);
    cluster
        .at(1)
        .define("tenants", json!({"match": "tenant:*", "limits": cap(20_000, "spend")}))
        .await;
    cluster.at(1).define("model", model("tenant:{lane}")).await;
    cluster
}

async fn raise(cluster: &mut Cluster) {
    cluster.node_mut(OLD_NODE).stop().await;
    cluster.node_mut(OLD_NODE).level_max = None;
    cluster.node_mut(OLD_NODE).start().await;
    eventually("the level rises", async || cluster.at(1).is_at_max_level().await.then_some(()))
        .await;
}

async fn assert_log_verifies(mut cluster: Cluster) {
    cluster.assert_converged(&[1, 2, OLD_NODE]).await;
    cluster.node_mut(OLD_NODE).kill().await;
    let data = cluster.node(OLD_NODE).data.to_str().unwrap();
    assert_success(&run(&["verify-log", "--data", data], &[]).await);
}

/// Returns `[leases, spend, estimated_spend, billed]` of a lane's row.
async fn row(client: &Client, lane: &str) -> Value {
    let query = format!("lane={lane}");
    let row = eventually("the row has its date", async || client.daily_usage(&query).await.pop());
    let row = row.await;
    json!(["leases", "spend", "estimated_spend", "billed"].map(|field| &row[field]))
}

#[tokio::test]
async fn the_fields_of_level_10_are_accepted_at_level_9() {
    let _machine = MachineLock::shared();
    let cluster = at_level_9().await;
    // A follower passes the requests on to the leader.
    let client = cluster.at(2);
    // At level 10, each of these fields would reject a request or spare its budget.
    let request = json!({
        "lane": "acme", "load": {"output": 50},
        "earmark": {"output": 9_000}, "priced_by": [], "paid": ["tenant:acme"], "try_in_outage": true,
    });
    let billed = json!({"input": 20, "output": 5});
    for (report, spend) in [
        (
            json!({"billed": billed, "spend": 7, "estimated_spend": 1, "paid": ["tenant:acme"]}),
            1_070,
        ),
        (json!({"billed": billed, "estimated_part": {"output": 4}}), 1_070),
        // The tier is billed at its fallback, and the search is dropped.
        (json!({"billed": {"flex_output": 5, "searches": 1}}), 1_050),
        (json!({}), 1_500),
    ] {
        let leases = [(); 2].map(|()| client.granted("model", request.clone()));
        for lease in futures::future::join_all(leases).await {
            assert_eq!(client.release_with(&lease, report.clone()).await.u64("spend"), spend);
        }
    }
    assert_eq!(client.cap_used("tenant:acme").await, 9_380);
    // Level 9 cannot split a bill, so one with a guess is an estimate as a whole.
    assert_eq!(row(client, "acme").await, json!([8, 9_380, 9_380, null]));

    let overload = json!({"outcome": "failed", "overloaded": true});
    for _ in 0..8 {
        let lease = client.granted("model", json!({"lane": "other", "load": {}})).await;
        client.post(&format!("/v1/leases/{}/extend", lease.id()), overload.clone()).await.is(200);
        client.release_with(&lease, overload.clone()).await.is(200);
    }
    assert!(client.stats("model").await["outage_ms"].is_null());
    assert_log_verifies(cluster).await;
}

#[tokio::test]
async fn a_stored_budget_keeps_its_fallback_until_it_is_applied_again() {
    let _machine = MachineLock::shared();
    let mut cluster = at_level_9().await;
    let client = cluster.at(1).clone();
    for entry in ["tenant:{lane=other}", "tenant:{lane}:{metadata.user}", "tenant:{lane}/day"] {
        client.put(MODEL, model(entry)).await.problem(503, "feature-not-enabled");
    }
    for entry in ["tenant:{lane=default}", "tenant:{lane}"] {
        assert_eq!(client.put(MODEL, model(entry)).await.body["budgets"], json!(["tenant:{lane}"]));
        client.granted("model", json!({"load": {}})).await;
    }
    client.granted("model", json!({"load": {}, "lane": "default"})).await;

    raise(&mut cluster).await;
    // Neither a patch of another setting nor a put of what was read removes the fallback.
    client.patch(MODEL, json!({"usage_days": 3})).await.is(200);
    let put_back = client.put(MODEL, client.get(MODEL).await.body).await;
    assert_eq!(put_back.is(200).body["budgets"], json!(["tenant:{lane=default}"]));
    client.granted("model", json!({"load": {}})).await;

    let applied = client.put(MODEL, model("tenant:{lane}")).await;
    assert_eq!(applied.is(200).body["budgets"], json!(["tenant:{lane}"]));
    let rejected = client.acquire("model", json!({"load": {}})).await;
    rejected.assert_budget_problem("tenant:{lane}", 400, "bad-request");
    client.granted("model", json!({"load": {}, "lane": "default"})).await;
    assert_eq!(client.cap_used("tenant:default").await, 5_000);
    assert_log_verifies(cluster).await;
}

#[tokio::test]
async fn a_lease_from_level_9_is_itemized_by_its_release_at_level_10() {
    let _machine = MachineLock::shared();
    let mut cluster = at_level_9().await;
    let client = cluster.at(1).clone();
    let request = |lane, ttl_ms| json!({"lane": lane, "load": {"output": 50}, "ttl_ms": ttl_ms});
    let held = client.granted("model", request("held", 600_000)).await;
    let expired = client.granted("model", request("expired", 50)).await;
    assert_eq!(row(&client, "expired").await, json!([1, 1_500, 1_500, null]));

    raise(&mut cluster).await;
    let report = json!({"billed": {"output": 5}, "estimated_part": {"output": 4}});
    for (lease, lane, status) in [(held, "held", 200), (expired, "expired", 410)] {
        client.release_with(&lease, report.clone()).await.is(status);
        assert_eq!(row(&client, lane).await, json!([1, 1_050, 40, {"one": 1, "output": 1}]));
        assert_eq!(client.cap_used(&format!("tenant:{lane}")).await, 1_050);
    }
    assert_log_verifies(cluster).await;
}
